//! Leases, and the locks and elections that are built on them.
//!
//! To compete for the lock or election `NAME`, a client puts a key with a lease under `NAME/`. These keys
//! form a queue, and the client with the oldest key holds the lock or is the leader. etcd's clients use the
//! same layout, so they can compete for a lock with this client.

use std::time::Duration;

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::json::{GrantForm, LeaseForm, LeaseLeftForm, LeasesForm, WriteReplyForm};
use aspen_model::{Compare, KeyRange, KeyValue, PutRequest, Revision, TxnRequest, next_key};
use bytes::Bytes;
use futures::future::OptionFuture;
use hyper::Method;
use tokio::time::Instant;

use super::request::{Call, Repeat};
use super::{ClientError, KvClient, to_json};

/// How many times a lease is renewed within one TTL.
const RENEWALS_PER_TTL: u32 = 3;

/// A lease renewal that gets no answer is sent to the same addresses again, until at least this many attempts
/// have started. A load balancer may send several attempts to the same failed member, so more may be needed
/// to reach a working one. Each renewal costs a node little.
const RENEWAL_ATTEMPTS_COUNT: usize = 5;

/// Pause before the client retries a failed lease renewal, or a failed step in acquiring or monitoring a
/// lock.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// While the client watches a key for its deletion, it also reads the key at this interval. The watch alone
/// could miss the deletion if the member that serves the watch lags behind.
const REREAD_INTERVAL: Duration = Duration::from_secs(10);

/// A guard for a lock or leadership that this client holds. It contains the client's lease, and the lock's
/// key that is attached to that lease.
pub struct Held {
    client: KvClient,
    lease: LeaseForm,
    /// This client's key in the lock's queue: the lock's name, a slash, and the lease ID in hex.
    pub key: Bytes,
    /// The revision at which `key` was created. It determines this client's position in the lock's queue.
    pub created: Revision,
    /// The earliest time at which the lease can expire, unless it is renewed.
    ends_at: Instant,
}

impl KvClient {
    /// Grants a lease. An attempt whose response is lost may leave an unused lease, which expires by itself.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn grant_lease(&self, ttl_s: u64, lease: Option<u64>) -> Result<LeaseForm, ClientError> {
        let body = to_json(&GrantForm { ttl_s, lease });
        self.send(self.call(Method::POST, "/leases", body, Repeat::Freely)).await
    }

    /// Renews a lease, which restarts its TTL.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn renew_lease(&self, lease: u64) -> Result<LeaseForm, ClientError> {
        let call =
            self.call(Method::POST, format!("/leases/{lease}/renew"), Bytes::new(), Repeat::Concurrently);
        self.send(Call { attempts_count: RENEWAL_ATTEMPTS_COUNT, ..call }).await
    }

    /// Returns a lease's remaining time and the keys attached to it. The keys are in base64.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn lease(&self, lease: u64) -> Result<LeaseLeftForm, ClientError> {
        self.get_json(format!("/leases/{lease}?encoding=base64")).await
    }

    /// The ids of all leases.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn leases(&self) -> Result<Vec<u64>, ClientError> {
        let LeasesForm { leases } = self.get_json("/leases").await?;
        Ok(leases)
    }

    /// Ends a lease, and deletes its keys.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_lease(&self, lease: u64) -> Result<WriteReplyForm, ClientError> {
        let call = self.call(Method::DELETE, format!("/leases/{lease}"), Bytes::new(), Repeat::Idempotently);
        self.send(call).await
    }

    /// Acquires the lock or leadership `name` with a new lease, and waits as long as that takes. `value` is
    /// stored in this client's key in the queue for `name`, where other clients can read it.
    ///
    /// The wait continues through an outage, but fails if the cluster goes through a disaster recovery. The
    /// client keeps its place in the queue if its lease survives the outage, and otherwise queues again.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. An outage is an error only if this call has no lease yet and the client has never
    /// seen a revision, because the client's addresses may then be wrong.
    pub async fn hold(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl_s: u64,
    ) -> Result<Held, ClientError> {
        let name = name.into();
        let value = value.into();
        let mut lease = None;
        loop {
            match self.hold_or_resume(&name, &value, ttl_s, &mut lease, std::future::pending()).await {
                Err(error) if error.code() == "lease_not_found" => {}
                Err(refused @ ClientError::NotUnderstood { status: ..500, .. }) => return Err(refused),
                Err(error) if error.is_outage() && (lease.is_some() || self.seen() > Revision(0)) => {}
                held => return Ok(held?.expect("the wait is never given up")),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Like [`KvClient::hold`], but stops waiting when `give_up` completes. If another client holds `name` at
    /// that time, this client leaves the queue and returns the holder's key as `Ok(Err(..))`. If `name` is
    /// free, this client takes it even if `give_up` is ready at once.
    ///
    /// # Errors
    /// See [`ClientError`]. A client that cannot renew its lease in time while it waits gets
    /// [`ClientError::OutOfQueue`], or the error of the renewal.
    pub async fn hold_unless(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl_s: u64,
        give_up: impl Future<Output = ()>,
    ) -> Result<Result<Held, KeyValue>, ClientError> {
        self.hold_or_resume(&name.into(), &value.into(), ttl_s, &mut None, give_up).await
    }

    /// Like [`KvClient::hold_unless`], but can be resumed after an error. The call stores its lease's ID in
    /// `lease`, and another call with that ID keeps the same position in the queue. Queuing again with a new
    /// lease would instead leave the old key blocking `name` until the old lease expired.
    ///
    /// # Errors
    ///
    /// Those of [`KvClient::hold_unless`].
    pub async fn hold_or_resume(
        &self,
        name: &[u8],
        value: &Bytes,
        ttl_s: u64,
        lease: &mut Option<u64>,
        give_up: impl Future<Output = ()>,
    ) -> Result<Result<Held, KeyValue>, ClientError> {
        let mut held = Box::pin(self.enqueue(name, value.clone(), ttl_s, lease)).await?;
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
        held.release().await.ok();
        Ok(Err(holder))
    }

    /// Returns the key of the client that holds the lock or leadership `name`, if any client does.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn holder(&self, name: &[u8]) -> Result<Option<KeyValue>, ClientError> {
        self.find_in_queue(name, |created| Some(-created)).await
    }

    /// Puts this client's key in the queue for the lock `name`, without waiting for the lock. If `id` names a
    /// lease that still exists, the client keeps that lease and its position in the queue. Otherwise it gets
    /// a new lease, and stores the lease's ID in `id`.
    async fn enqueue(
        &self,
        name: &[u8],
        value: Bytes,
        ttl_s: u64,
        id: &mut Option<u64>,
    ) -> Result<Held, ClientError> {
        let asked_at = Instant::now();
        let lease = match OptionFuture::from(id.map(|id| self.renew_lease(id))).await {
            Some(Ok(renewed)) => renewed,
            Some(Err(error)) if error.code() != "lease_not_found" => return Err(error),
            _ => self.grant_lease(ttl_s, None).await?,
        };
        let is_resumed = id.replace(lease.lease) == Some(lease.lease);
        let ends_at = asked_at + Duration::from_secs(lease.ttl_s);
        let key = Bytes::from([name, format!("/{:x}", lease.lease).as_bytes()].concat());
        let put = PutRequest { lease: lease.lease.cast_signed(), ..PutRequest::new(key.clone(), value) };
        let entered = self.txn(TxnRequest { success: vec![put.into()], ..TxnRequest::default() }).await?;
        let existing = if is_resumed { self.get(key.clone()).await? } else { None };
        let created = Revision::from(existing.map_or(entered.revision, |kv| kv.create_revision));
        Ok(Held { client: self.clone(), lease, key, created, ends_at })
    }

    async fn renew_until_turn(&self, name: &[u8], held: &mut Held) -> Result<(), ClientError> {
        let (key, created) = (held.key.clone(), held.created);
        let turn = async {
            loop {
                match self.await_turn(name, key.clone(), created).await {
                    Err(error @ ClientError::OutOfQueue { .. }) => return Err(error),
                    // Keep waiting during an outage. The wait ends if the lease renewals, which run
                    // concurrently, fail for too long.
                    Err(error) if error.is_unavailable() && !error.is_after_recovery() => {}
                    turn => return turn,
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            // Poll the lease renewal first. If it fails just as this client reaches the front of the queue,
            // the lease may have expired, so the client must not take the lock.
            biased;
            lost = held.renew(Duration::ZERO) => return Err(lost),
            turn = Box::pin(turn) => turn?,
        }
        // Renew now if a renewal is due, as it may be after an outage. Otherwise the caller would begin its
        // work with a lease that is about to expire.
        if Instant::now() >= held.renewal_due_at() {
            held.renew_once(Duration::ZERO).await?;
        }
        Ok(())
    }

    /// Waits until `own`, this client's key, is the oldest key in the queue for `name`.
    async fn await_turn(&self, name: &[u8], own: Bytes, created: Revision) -> Result<(), ClientError> {
        let newest_before = |other: i64| (other < i64::from(created)).then_some(other);
        while let Some(before) = self.find_in_queue(name, newest_before).await? {
            self.await_end_of(&before.key, before.create_revision.into()).await?;
        }
        // All older keys are gone and cannot come back. So this client holds the lock, provided that its own
        // key still exists.
        match self.get(own.clone()).await? {
            Some(kv) if kv.create_revision == i64::from(created) => Ok(()),
            _ => Err(ClientError::OutOfQueue { key: own }),
        }
    }

    /// Waits until `key`, which was created at the revision `created`, is deleted.
    async fn await_end_of(&self, key: &Bytes, created: Revision) -> Result<(), ClientError> {
        loop {
            let read = self.range(KeyRange::key(key.clone())).await?;
            if read.range.kvs.first().is_none_or(|kv| kv.create_revision != i64::from(created)) {
                return Ok(());
            }
            let mut watch = self.watch(&KeyRange::key(key.clone()), Some(read.revision.next()))?;
            match tokio::time::timeout(REREAD_INTERVAL, watch.next()).await {
                Ok(Err(error)) if error.code() != "compacted" => return Err(error),
                _ => {}
            }
        }
    }

    /// Calls `rank` with the create revision of each key in the queue for `name`, and returns the key with
    /// the highest result. Keys for which `rank` returns `None` are skipped.
    async fn find_in_queue(
        &self,
        name: &[u8],
        rank: impl Fn(i64) -> Option<i64>,
    ) -> Result<Option<KeyValue>, ClientError> {
        let mut range = KeyRange::prefix([name, b"/"].concat());
        let mut best = None::<KeyValue>;
        loop {
            let page = self.range(range.clone()).await?;
            let next = page.range.kvs.last().map(|kv| next_key(&kv.key));
            let ranked = page.range.kvs.into_iter().filter(|kv| rank(kv.create_revision).is_some());
            best = best.into_iter().chain(ranked).max_by_key(|kv| rank(kv.create_revision));
            match next {
                Some(next) if page.range.more => range.key = next,
                _ => return Ok(best),
            }
        }
    }
}

impl Held {
    /// The id of the lease.
    pub fn lease(&self) -> u64 {
        self.lease.lease
    }

    /// The earliest time at which the lease can expire, unless it is renewed.
    pub fn ends_at(&self) -> Instant {
        self.ends_at
    }

    /// Keeps renewing the lease, and returns only when the lock is lost: a renewal has failed, the lock's key
    /// was deleted, or the cluster went through a disaster recovery. The returned error says which. The
    /// future can be dropped at any time.
    pub async fn lost(&mut self) -> ClientError {
        self.lost_but_for(Duration::ZERO).await
    }

    /// Like [`Held::lost`], but gives advance warning: if renewals keep failing, it returns while the lease
    /// still has the time `left` to live. The caller can use that time to stop the work that needs the lease.
    ///
    /// There is no advance warning if the cluster reports that the lease or the key is gone. Nor is there one
    /// after a disaster recovery of the cluster, which may have lost the key.
    pub async fn lost_but_for(&mut self, left: Duration) -> ClientError {
        let client = self.client.clone();
        let key = self.key.clone();
        let created = self.created;
        let deleted = async {
            loop {
                match client.await_end_of(&key, created).await {
                    Ok(()) => return ClientError::OutOfQueue { key },
                    Err(error) if error.is_after_recovery() => return error,
                    // Keep waiting during an outage. The lock counts as lost if the lease renewals, which run
                    // concurrently, fail for too long.
                    Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        };
        tokio::select! {
            error = self.renew(left) => error,
            error = Box::pin(deleted) => {
                self.ends_at = Instant::now();
                error
            }
        }
    }

    fn renewal_due_at(&self) -> Instant {
        let ttl = Duration::from_secs(self.lease.ttl_s);
        self.ends_at - ttl + ttl / RENEWALS_PER_TTL
    }

    async fn renew(&mut self, left: Duration) -> ClientError {
        loop {
            tokio::time::sleep_until(self.renewal_due_at()).await;
            if let Err(error) = self.renew_once(left).await {
                return error;
            }
        }
    }

    /// Renews the lease once, retrying while the cluster is unavailable. Gives up when only the time `left`
    /// remains before the lease can expire.
    async fn renew_once(&mut self, left: Duration) -> Result<(), ClientError> {
        let ttl = Duration::from_secs(self.lease.ttl_s);
        let until = self.ends_at - left;
        loop {
            let asked_at = Instant::now();
            match tokio::time::timeout_at(until, self.client.renew_lease(self.lease.lease)).await {
                Ok(Ok(_)) => {
                    self.ends_at = asked_at + ttl;
                    return Ok(());
                }
                Err(_) => {
                    let waited_ms = u64::try_from(ttl.saturating_sub(left).as_millis()).unwrap_or(u64::MAX);
                    return Err(ClientError::Unreachable {
                        tried: self.client.inner.http.addresses(),
                        waited_ms,
                        reason: "the lease was not renewed in time".to_owned(),
                        outcome_unknown: None,
                    });
                }
                Ok(Err(error)) if error.code() == "lease_not_found" || error.is_after_recovery() => {
                    self.ends_at = asked_at;
                    return Err(error);
                }
                Ok(Err(error)) if !error.is_unavailable() || Instant::now() + RETRY_PAUSE >= until => {
                    return Err(error);
                }
                Ok(Err(_)) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Replaces the value of this client's key in the lock or election. Returns `false`, and changes nothing,
    /// if the client has lost that key.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<bool, ClientError> {
        let put =
            PutRequest { lease: self.lease.lease.cast_signed(), ..PutRequest::new(self.key.clone(), value) };
        let txn = TxnRequest {
            compare: vec![Compare::new(
                self.key.clone(),
                CompareResult::Equal,
                TargetUnion::CreateRevision(self.created.into()),
            )],
            success: vec![put.into()],
            failure: Vec::new(),
        };
        Ok(self.client.txn(txn).await?.succeeded())
    }

    /// Releases the lock or leadership by revoking its lease.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. After an error, the lease still expires by itself.
    pub async fn release(self) -> Result<(), ClientError> {
        self.client.revoke_lease(self.lease.lease).await.map(drop)
    }
}
