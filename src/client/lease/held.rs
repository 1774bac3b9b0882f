//! The queue of a lock or election, and [`Held`], a place at its front.
//!
//! To compete for the lock or election `NAME`, a client puts a key with a lease under `NAME/`. These keys
//! form a queue, and the client with the oldest key holds the lock or is the leader. etcd's clients use the
//! same layout, so they can compete for a lock with this client.

use std::time::Duration;

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{Compare, KeyRange, KeyValue, Revision, code};
use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::renewal::Renewal;
use super::{REREAD_INTERVAL, RETRY_PAUSE, created_at, leased_put};
use crate::{ClientError, KvClient};

/// The front of a lock's queue. Its lease is renewed only while [`Held::lost`] is awaited, and dropping it
/// releases nothing.
///
/// A [`Lock`](crate::Lock) is made from it. It is public only for `aspen lock`, which chooses how early a
/// loss is reported, and reports each outage while it waits.
#[doc(hidden)]
pub struct Held {
    pub(super) renewal: Renewal,
    /// This client's key in the lock's queue: the lock's name, a slash, and the lease ID in hex.
    pub key: Bytes,
    /// The revision at which `key` was created. It determines this client's position in the lock's queue.
    pub created: Revision,
    /// The `mod_revision` that `key` had when this client's turn came.
    pub(super) modified: i64,
    /// The task that waits for the deletion of `key`. It outlives a cancelled call of `lost`.
    deletion: JoinSet<ClientError>,
}

impl KvClient {
    /// Queues for the lock or leadership `name`, and waits for its turn. If another client holds `name` when
    /// `give_up` completes, this client leaves the queue and returns the holder's key as `Ok(Err(..))`. If
    /// `name` is free, this client takes it even if `give_up` is ready at once.
    ///
    /// The call stores its lease's ID in `lease`. After an error or a cancellation, another call with that ID
    /// keeps the same position in the queue. Queuing again with a new lease would instead leave the old key
    /// blocking `name` until the old lease expired.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. A client that cannot renew its lease in time while it waits gets
    /// [`ClientError::OutOfQueue`], or the error of the renewal.
    #[doc(hidden)]
    pub async fn hold_or_resume(
        &self,
        name: &[u8],
        value: &[u8],
        ttl_s: u64,
        lease: &mut Option<u64>,
        give_up: impl Future<Output = ()>,
    ) -> Result<Result<Held, KeyValue>, ClientError> {
        let mut held = Box::pin(self.enqueue(name, value, ttl_s, lease)).await?;
        let own = held.key.clone();
        let other_holder = async {
            give_up.await;
            self.holder(name).await.map(|holder| holder.filter(|holder| holder.key != own)).transpose()
        };
        let holder = tokio::select! {
            turn = Box::pin(self.renew_until_turn(name, &mut held)) => return turn.map(|()| Ok(held)),
            Some(holder) = Box::pin(other_holder) => holder?,
        };
        // Ignore a failed release: this client's key still leaves the queue when its lease expires.
        if held.release().await.is_ok() {
            *lease = None;
        }
        Ok(Err(holder))
    }

    /// Returns the key of the client that holds the lock or leadership `name`, if any client does.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn holder(&self, name: impl AsRef<[u8]>) -> Result<Option<KeyValue>, ClientError> {
        Ok(self.find_in_queue(name.as_ref(), oldest).await?.0)
    }

    /// Waits until the [holder](Self::holder) of the lock or leadership `name` differs from `known`, and
    /// returns it. That is the case if another client or no client holds `name`, or if the holder has
    /// [proclaimed](crate::Lock::proclaim) a value. Several changes may be reported as one. The wait has no
    /// time limit, and the future can be dropped at any time.
    ///
    /// ```no_run
    /// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
    /// let mut leader = None;
    /// loop {
    ///     leader = client.holder_after("/app/leader", leader.as_ref()).await?;
    ///     println!("the leader is {:?}", leader.as_ref().map(|leader| &leader.value));
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. After an [outage](ClientError::is_outage), `known` may be out of date. Call again
    /// to continue.
    pub async fn holder_after(
        &self,
        name: impl AsRef<[u8]>,
        known: Option<&KeyValue>,
    ) -> Result<Option<KeyValue>, ClientError> {
        let name = name.as_ref();
        loop {
            let (holder, revision) = self.find_in_queue(name, oldest).await?;
            if holder.as_ref() != known {
                return Ok(holder);
            }
            let mut watch = self.watch_after(&KeyRange::prefix(queue_prefix(name)), revision)?;
            match timeout(REREAD_INTERVAL, watch.next()).await {
                Ok(Err(error)) if error.code() != code::COMPACTED => return Err(error),
                _ => {}
            }
        }
    }

    /// Puts this client's key in the queue for the lock `name`, without waiting for the lock. If `id` names a
    /// lease that still exists, the client keeps that lease and its position in the queue. Otherwise it gets
    /// a new lease, and stores the lease's ID in `id`.
    async fn enqueue(
        &self,
        name: &[u8],
        value: &[u8],
        ttl_s: u64,
        id: &mut Option<u64>,
    ) -> Result<Held, ClientError> {
        let earlier = *id;
        let renewal = Renewal::resume_or_grant(self, ttl_s, id).await?;
        let key = Bytes::from([name, format!("/{:x}", renewal.id).as_bytes()].concat());
        let entered = self.txn(leased_put(&key, value, renewal.id)).await?;
        let existing = if earlier == *id { self.get(&key).await? } else { None };
        let created = Revision::from(existing.map_or(entered.revision, |kv| kv.create_revision));
        Ok(Held { renewal, key, created, modified: entered.revision, deletion: JoinSet::new() })
    }

    async fn renew_until_turn(&self, name: &[u8], held: &mut Held) -> Result<(), ClientError> {
        let (key, created) = (held.key.clone(), held.created);
        let turn = async {
            loop {
                match self.await_turn(name, key.clone(), created).await {
                    Err(error @ ClientError::OutOfQueue { .. }) => return Err(error),
                    // Keep waiting during an outage. The wait ends if the lease renewals, which run
                    // concurrently, fail for too long.
                    Err(error) if error.is_unavailable() && !error.is_permanent() => {}
                    turn => return turn,
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        held.modified = tokio::select! {
            // Poll the lease renewal first. If it fails just as this client reaches the front of the queue,
            // the lease may have expired, so the client must not take the lock.
            biased;
            lost = held.renewal.keep_alive(Duration::ZERO) => return Err(lost),
            turn = Box::pin(turn) => turn?.mod_revision,
        };
        // Renew now if a renewal is due, as it may be after an outage. Otherwise the caller would begin its
        // work with a lease that is about to expire.
        if held.renewal.is_due() {
            held.renewal.renew(Duration::ZERO).await?;
        }
        Ok(())
    }

    /// Waits until `own`, this client's key, is the oldest key in the queue for `name`, and returns it.
    async fn await_turn(&self, name: &[u8], own: Bytes, created: Revision) -> Result<KeyValue, ClientError> {
        let newest_before = |other: i64| (other < i64::from(created)).then_some(other);
        while let (Some(before), _) = self.find_in_queue(name, newest_before).await? {
            self.await_end_of(&before.key, created_at(before.create_revision.into())).await?;
        }
        // All older keys are gone, and only a restore can bring one back. So this client holds the lock,
        // provided that its own key still exists.
        match self.get(&own).await? {
            Some(kv) if kv.create_revision == i64::from(created) => Ok(kv),
            _ => Err(ClientError::OutOfQueue { key: own }),
        }
    }

    /// Calls `rank` with the create revision of each key in the queue for `name`, and returns the key with
    /// the highest result, and the revision of the read. Keys for which `rank` returns `None` are skipped.
    async fn find_in_queue(
        &self,
        name: &[u8],
        rank: impl Fn(i64) -> Option<i64>,
    ) -> Result<(Option<KeyValue>, Revision), ClientError> {
        let keep_best = |best: &mut Option<KeyValue>, kv: KeyValue| {
            let ranked = rank(kv.create_revision).map(|_| kv);
            *best = best.take().into_iter().chain(ranked).max_by_key(|kv| rank(kv.create_revision));
        };
        self.pages(queue_prefix(name)).fold(None, keep_best).await
    }
}

fn queue_prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Ranks the keys of a queue so that the oldest one, which is the holder's, ranks highest.
fn oldest(created: i64) -> Option<i64> {
    Some(-created)
}

impl Held {
    /// Comparisons that are true only while this client's key is in the queue.
    pub fn fence(&self) -> Vec<Compare> {
        vec![Compare::new(&self.key, CompareResult::Equal, TargetUnion::CreateRevision(self.created.into()))]
    }

    /// The earliest time at which the lease can expire, unless it is renewed.
    pub fn ends_at(&self) -> Instant {
        self.renewal.ends.instant()
    }

    /// Keeps renewing the lease, and returns only when the lock is lost: a renewal has failed, the lock's key
    /// was deleted, or the cluster went through a disaster recovery. The returned error says which.
    ///
    /// The future can be dropped at any time. A renewal that is in flight then continues, and the next call
    /// takes its result.
    pub async fn lost(&mut self) -> ClientError {
        self.lost_but_for(Duration::ZERO).await
    }

    /// Like [`Held::lost`], but gives advance warning: if renewals keep failing, it returns while the lease
    /// still has the time `left` to live. The caller can use that time to stop the work that needs the lease.
    ///
    /// There is no advance warning if the cluster reports that the lease or the key is gone. Nor is there one
    /// after a disaster recovery of the cluster, which may have lost the key.
    pub async fn lost_but_for(&mut self, left: Duration) -> ClientError {
        loop {
            if self.deletion.is_empty() {
                self.deletion
                    .spawn(self.renewal.client.clone().loss_of(self.key.clone(), created_at(self.created)));
            }
            let ended = tokio::select! {
                error = self.renewal.keep_alive(left) => return error,
                ended = self.deletion.join_next() => ended,
            };
            // The task has no result if an earlier call has started it on a runtime that is gone.
            if let Some(Ok(error)) = ended {
                self.renewal.end();
                return error;
            }
        }
    }

    /// Releases the lock or leadership by revoking its lease.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. After an error, the lease still expires by itself.
    pub async fn release(self) -> Result<(), ClientError> {
        self.renewal.client.revoke_lease(self.renewal.id).await.map(drop)
    }
}
