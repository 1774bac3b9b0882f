//! [`Lock`], the front of a lock's queue on a lease that renews itself.

use std::future::{pending, ready};

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{Compare, KeyValue, Reply, RequestOp, Revision};
use bytes::Bytes;

use super::held::Held;
use super::kept::Lease;
use super::owned::OwnedLease;
use super::{RETRY_PAUSE, created_at, is_lease_gone};
use crate::txn::{self, Txn};
use crate::{ClientError, KvClient};

/// A restore gives each key a `mod_revision` at least this far above every earlier revision, and keeps its
/// `create_revision`. It can thus bring back the key of a holder that has lost the lock. Nodes must keep this
/// gap (`RESTORE_REVISION_GAP`).
const RESTORE_GAP: i64 = 1_000_000_000;

/// A lock or leadership that this client holds. [`KvClient::lock`] and [`KvClient::campaign`] wait for one.
///
/// Its lease renews itself while this handle lives. Dropping the handle releases the lock in the background.
/// A program that is about to exit awaits [`Lock::release`] instead, because background work ends with the
/// runtime, and the lock would stay taken for its time to live.
///
/// # Fencing
///
/// A process can be paused at any point, lose the lock, and continue as if it still held it. So await
/// [`Lock::lost`] beside the work to stop it in time, and also have each write checked where it is applied.
/// In Aspen, use [`Lock::put`] or [`Lock::write`]. To another system, send [`Lock::token`].
///
/// A restore of a backup can bring back the key of an earlier holder. So it ends every lock that was held or
/// waited for at that time. Drop the handle, and acquire the lock again.
///
/// ```no_run
/// # use aspen_client::{ClientError, KvClient};
/// # async fn build_report() -> String { String::new() }
/// # async fn example(client: KvClient) -> Result<(), ClientError> {
/// let lock = client.lock("/app/locks/report", 10).await?;
/// let report = tokio::select! {
///     reason = lock.lost() => return Err(reason),
///     report = build_report() => report,
/// };
/// lock.put("/app/report", report).await?;
/// lock.release().await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    lease: Lease,
    key: Bytes,
    token: Revision,
}

impl KvClient {
    /// Acquires the lock `name`, and waits as long as that takes. Waiters get the lock in the order of their
    /// arrival. It is the same lock as that of `aspen lock` and etcd's clients.
    ///
    /// If the process dies, the lock passes on after `ttl_s` seconds. With 10 s or more, it survives the
    /// failure of a member. Store nothing else under the prefix `NAME/`, because any older key there blocks
    /// the lock.
    ///
    /// The wait continues through an outage. To limit it, cancel the call, for example with
    /// [`tokio::time::timeout`]. The client then leaves the queue.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. The wait fails after a disaster recovery of the cluster. An outage is an error
    /// only if the client has never reached the cluster, because its addresses may then be wrong. An empty
    /// name is refused with [`ClientError::EmptyName`].
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl_s: u64) -> Result<Lock, ClientError> {
        self.campaign(name, "", ttl_s).await
    }

    /// Waits until this client leads the election `name`. An election is a [lock](KvClient::lock) with a
    /// value that others read with [`KvClient::holder`], such as the leader's address.
    ///
    /// ```no_run
    /// # use aspen_client::{ClientError, KvClient, Lock};
    /// # async fn lead(_: &Lock) {}
    /// # async fn example(client: KvClient) -> Result<(), ClientError> {
    /// loop {
    ///     let leadership = client.campaign("/app/leader", "10.0.0.1:8080", 10).await?;
    ///     tokio::select! {
    ///         reason = leadership.lost() => eprintln!("no longer the leader: {reason}"),
    ///         () = lead(&leadership) => return leadership.release().await,
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`KvClient::lock`].
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl_s: u64,
    ) -> Result<Lock, ClientError> {
        let (name, value) = (checked_name(name.as_ref())?, value.as_ref());
        loop {
            let mut lease = OwnedLease::new(self, None);
            let held = loop {
                match self.hold_or_resume(name, value, ttl_s, &mut lease.id, pending()).await {
                    Ok(held) => break held.expect("the wait is never given up"),
                    Err(error) if self.tries_again_after(&error, lease.id) => {}
                    Err(error) => return Err(error),
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            };
            lease.disown();
            if let Some(lock) = self.keep_lock(held) {
                return Ok(lock);
            }
        }
    }

    /// Acquires the [lock](KvClient::lock) `name` if it is free. Returns `None` if another client holds it or
    /// is ahead in its queue.
    ///
    /// # Errors
    /// See [`ClientError`]. Unlike [`KvClient::lock`], this does not wait through an outage.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>, ttl_s: u64) -> Result<Option<Lock>, ClientError> {
        let name = checked_name(name.as_ref())?;
        loop {
            let mut lease = OwnedLease::new(self, None);
            let tried = self.hold_or_resume(name, b"", ttl_s, &mut lease.id, ready(()));
            // The calls that take a free lock wait through an outage. Any other fails first, with its reason.
            let limit = self.inner.timeout.saturating_mul(2);
            let late = |_| self.unanswered(limit, "the cluster did not confirm that the lock is free");
            let Ok(held) = tokio::time::timeout(limit, tried).await.map_err(late)?? else { return Ok(None) };
            lease.disown();
            if let Some(lock) = self.keep_lock(held) {
                return Ok(Some(lock));
            }
        }
    }

    /// Lets a task renew the lock. Returns `None` if the client must queue again, because a restore has
    /// brought back its key. That key may have a lower token than an earlier holder had, so dropping the
    /// lease deletes it.
    fn keep_lock(&self, Held { renewal, key, created, modified, .. }: Held) -> Option<Lock> {
        let is_same =
            move |kv: &KeyValue| created_at(created)(kv) && kv.mod_revision < restored_from(created);
        let lease = Lease::keep(renewal, self.clone().loss_of(key.clone(), is_same));
        (modified < restored_from(created)).then_some(Lock { lease, key, token: created })
    }
}

/// Refuses the empty name, whose queue would be all keys that begin with a slash.
pub(super) fn checked_name(name: &[u8]) -> Result<&[u8], ClientError> {
    if name.is_empty() { Err(ClientError::EmptyName) } else { Ok(name) }
}

/// The lowest `mod_revision` that a restore can give to a key that was created at `created`.
fn restored_from(created: Revision) -> i64 {
    i64::from(created).saturating_add(RESTORE_GAP)
}

impl Lock {
    /// The fencing token, which is higher for each later holder of the lock. Send it with each write to
    /// another system. That system must refuse a token that is lower than the highest that it has seen.
    pub fn token(&self) -> Revision {
        self.token
    }

    /// This client's key in the lock's queue: the lock's name, a slash, and the lease ID in hex.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Comparisons that are all true only while this client holds the lock, for a
    /// [transaction](KvClient::txn) that has other comparisons too.
    pub fn fence(&self) -> Vec<Compare> {
        vec![
            Compare::new(&self.key, CompareResult::Equal, TargetUnion::CreateRevision(self.token.into())),
            Compare::new(&self.key, CompareResult::Less, TargetUnion::ModRevision(restored_from(self.token))),
        ]
    }

    /// Sets a key, but only if this client still holds the lock when the cluster applies the write. The key
    /// outlives the lock.
    ///
    /// # Errors
    /// Those of [`Lock::write`].
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Reply, ClientError> {
        self.write([txn::put(key, value)]).await
    }

    /// Runs several operations at one revision, but only if this client still holds the lock at that
    /// revision.
    ///
    /// ```no_run
    /// # async fn example(lock: aspen_client::Lock) -> Result<(), aspen_client::ClientError> {
    /// use aspen_client::txn;
    ///
    /// lock.write([txn::delete("/app/queued/17"), txn::put("/app/done/17", "ok")]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`ClientError::OutOfQueue`] if the lock is lost, in which case nothing was written. That error is no
    /// [outage](ClientError::is_outage), because only acquiring the lock again helps. For the others, see
    /// [`ClientError`].
    pub async fn write(&self, operations: impl IntoIterator<Item = RequestOp>) -> Result<Reply, ClientError> {
        let reply = self.lease.client.txn(Txn::new().when(self.fence()).then(operations)).await?;
        if reply.succeeded() { Ok(reply) } else { Err(self.lease.lose(self.out_of_queue())) }
    }

    /// Replaces the value that was given to [`KvClient::campaign`]. A billion revisions after the campaign
    /// began, that looks like a restore, and ends the leadership.
    ///
    /// # Errors
    /// Those of [`Lock::write`].
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<Reply, ClientError> {
        self.write([txn::put_with_lease(&self.key, value, self.lease.id())]).await
    }

    /// Waits until the lock is lost or may soon be, and returns the reason. The lock is kept whether or not
    /// this is awaited, and the future can be dropped at any time.
    ///
    /// If renewals fail, this returns before another client can get the lock, as [`Lease::lost`] describes.
    /// If another client deletes the lock's key or revokes its lease, a watch reports that at once, as
    /// [`ClientError::OutOfQueue`]. Beside an unresponsive member, that can take about 10 s. A loss is final:
    /// stop the work, drop this handle, and acquire the lock again.
    pub async fn lost(&self) -> ClientError {
        self.explain(self.lease.lost().await)
    }

    /// Checks the lock without waiting, and without a request, like [`Lease::check`]. It does not replace
    /// [fencing](Lock#fencing).
    ///
    /// # Errors
    /// The reason that [`Lock::lost`] would return now.
    pub fn check(&self) -> Result<(), ClientError> {
        self.lease.check().map_err(|reason| self.explain(reason))
    }

    /// Releases the lock or leadership. It succeeds too if the lock was already lost.
    ///
    /// # Errors
    /// See [`ClientError`]. After an error, the lock still expires by itself.
    pub async fn release(self) -> Result<(), ClientError> {
        self.lease.revoke().await
    }

    /// Gives the end of the lease the same error, whether a renewal or the watch has noticed it first.
    fn explain(&self, reason: ClientError) -> ClientError {
        if is_lease_gone(&reason) { self.out_of_queue() } else { reason }
    }

    fn out_of_queue(&self) -> ClientError {
        ClientError::OutOfQueue { key: self.key.clone() }
    }
}
