//! Leases, and what is built on them. This file has the single calls.
//!
//! [`renewal`] is the one mechanism that keeps a lease alive. A [`Held`] drives it while its caller waits,
//! and a [`Lease`], a [`Lock`] and a [`Registration`] drive it in a task of their own.

mod clock;
mod held;
mod kept;
mod last_start;
mod lock;
mod owned;
mod queues;
mod registration;
mod renewal;

use std::time::Duration;

use aspen_model::json::{GrantForm, LeaseForm, LeaseLeftForm, LeasesForm, WriteReplyForm};
use aspen_model::{Compare, Event, EventType, KeyRange, KeyValue, Reply, Revision, code};
use bytes::Bytes;
use hyper::Method;

pub use self::held::Held;
pub use self::kept::Lease;
pub use self::last_start::{LastStart, NotStarted};
pub use self::lock::Lock;
pub use self::owned::Revocations;
pub use self::queues::{LockQueue, QueueLengths};
pub use self::registration::Registration;
use super::request::{Call, Repeat};
use super::txn::{self, Txn};
use super::{ClientError, KvClient, Watch, to_json};

/// A lease renewal that gets no answer is sent to the same addresses again, until at least this many attempts
/// have started. A load balancer may send several attempts to the same failed member, so more may be needed
/// to reach a working one. Each renewal costs a node little.
const RENEWAL_ATTEMPTS_COUNT: usize = 5;

/// Pause before the client retries a failed lease renewal, or a failed step in acquiring or monitoring a
/// lock.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// While the client watches a lock's key or queue, it also reads it at this interval. The watch alone could
/// miss a change if the member that serves the watch lags behind.
const REREAD_INTERVAL: Duration = Duration::from_secs(10);

impl KvClient {
    /// Grants a lease. An attempt whose response is lost may leave an unused lease, which expires by itself.
    /// For a lease that renews itself, call [`KvClient::keep_lease`].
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
        self.fetch(format!("/leases/{lease}?encoding=base64")).await
    }

    /// The ids of all leases.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn leases(&self) -> Result<Vec<u64>, ClientError> {
        let LeasesForm { leases } = self.fetch("/leases").await?;
        Ok(leases)
    }

    /// Ends a lease, and deletes its keys.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_lease(&self, lease: u64) -> Result<WriteReplyForm, ClientError> {
        self.send(self.revocation(lease)).await
    }

    /// Like [`Self::revoke_lease`], for a person. The audit log records it if this client is an
    /// administrator.
    ///
    /// # Errors
    /// See [`ClientError`].
    #[doc(hidden)]
    pub async fn revoke_lease_audited(&self, lease: u64) -> Result<WriteReplyForm, ClientError> {
        let path = format!("/leases/{lease}?audit=true");
        self.send(self.call(Method::DELETE, path, Bytes::new(), Repeat::Idempotently)).await
    }

    fn revocation(&self, lease: u64) -> Call {
        self.call(Method::DELETE, format!("/leases/{lease}"), Bytes::new(), Repeat::Idempotently)
    }

    /// Sets a key that the cluster deletes after `ttl_s` seconds, and returns the write's reply and the key's
    /// new lease. The cluster raises a time of less than 2 s to 2 s. The time counts from the grant of that
    /// lease, just before the put. A later [`KvClient::put`] makes the key permanent, whereas
    /// [`KvClient::update`] keeps its lease.
    ///
    /// Each call grants a lease, which lasts for its whole time even if the key is overwritten, and a cluster
    /// has a limit of leases. So to extend a key's life often, call [`KvClient::renew_lease`], or use
    /// [`KvClient::register`].
    ///
    /// ```no_run
    /// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
    /// client.put_with_ttl("/app/invitations/ann", "sent", 3600).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl_s: u64,
    ) -> Result<(Reply, LeaseForm), ClientError> {
        self.put_with_ttl_if([], key, value, ttl_s).await
    }

    /// Like [`KvClient::put_with_ttl`], but sets the key only if all comparisons are true.
    /// [`Reply::succeeded`] says whether they were. If not, the lease has been revoked.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put_with_ttl_if(
        &self,
        compare: impl IntoIterator<Item = Compare>,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl_s: u64,
    ) -> Result<(Reply, LeaseForm), ClientError> {
        let granted = self.grant_lease(ttl_s, None).await?;
        let result = self.txn(leased_put(key, value, granted.lease).when(compare)).await;
        // Revoke the lease only if the put was definitely refused. If its outcome is unknown, revoking might
        // delete the key. If the cluster is unavailable, revoking would only wait for it.
        let is_refused = match &result {
            Ok(reply) => !reply.succeeded(),
            Err(error) => !error.is_outcome_unknown() && !error.is_unavailable(),
        };
        if is_refused {
            self.revoke_lease(granted.lease).await.ok();
        }
        Ok((result?, granted))
    }

    /// Whether a call that waits through outages tries again after `error`. `lease` is the lease that the
    /// call has got so far. If the client has never reached the cluster, its addresses may be wrong, so it
    /// does not wait.
    fn tries_again_after(&self, error: &ClientError, lease: Option<u64>) -> bool {
        let must_begin_again = [code::LEASE_NOT_FOUND, code::OUT_OF_QUEUE].contains(&error.code());
        must_begin_again || error.is_passing() && (lease.is_some() || self.seen() > Revision(0))
    }

    /// Waits until `key` is deleted, or `is_same` no longer recognizes it. One watch stays open for the whole
    /// wait, even if reads fail, because a full node would refuse a new one.
    async fn await_end_of(
        &self,
        key: &Bytes,
        is_same: impl Fn(&KeyValue) -> bool,
    ) -> Result<(), ClientError> {
        while let Some(revision) = self.read_if_same(key, &is_same).await? {
            let watch = self.watch(&KeyRange::key(key), Some(revision.next()))?;
            let ended = tokio::select! {
                ended = watch_until_end(watch, &is_same) => ended,
                ended = self.reread_until_end(key, &is_same) => ended,
            };
            match ended {
                Err(error) if error.code() == code::COMPACTED => {}
                ended => return ended,
            }
        }
        Ok(())
    }

    /// Reads `key`. Returns the revision of the read if the key exists, and `is_same` recognizes it.
    async fn read_if_same(
        &self,
        key: &Bytes,
        is_same: impl Fn(&KeyValue) -> bool,
    ) -> Result<Option<Revision>, ClientError> {
        let read = self.range(KeyRange::key(key)).await?;
        Ok(read.range.kvs.first().is_some_and(is_same).then_some(read.revision))
    }

    /// Reads `key` every [`REREAD_INTERVAL`], until it is gone. An outage only makes it read again sooner.
    async fn reread_until_end(
        &self,
        key: &Bytes,
        is_same: impl Fn(&KeyValue) -> bool,
    ) -> Result<(), ClientError> {
        let mut pause = REREAD_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            pause = match self.read_if_same(key, &is_same).await {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => REREAD_INTERVAL,
                Err(error) if error.is_passing() => RETRY_PAUSE,
                Err(error) => return Err(error),
            };
        }
    }

    /// Like [`Self::await_end_of`], but waits through outages, and returns the loss of the key as an error.
    /// It also returns after a disaster recovery, which may have lost the key, and if the client's own node
    /// was removed.
    async fn loss_of(self, key: Bytes, is_same: impl Fn(&KeyValue) -> bool + Copy) -> ClientError {
        loop {
            match Box::pin(self.await_end_of(&key, is_same)).await {
                Ok(()) => return ClientError::OutOfQueue { key },
                Err(error) if error.is_permanent() => return error,
                // The key also counts as lost if the renewals of its lease, which run concurrently, fail for
                // too long.
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Returns the error for a wait that has ended without an answer from the cluster.
    fn unanswered(&self, waited: Duration, reason: &str) -> ClientError {
        ClientError::Unreachable {
            tried: self.inner.http.addresses(),
            waited_ms: u64::try_from(waited.as_millis()).unwrap_or(u64::MAX),
            cause: crate::Unreached::Absent,
            reason: reason.to_owned(),
            outcome_unknown: None,
        }
    }
}

/// Waits until the watch of a key reports its deletion, or a value that `is_same` does not recognize.
async fn watch_until_end(mut watch: Watch, is_same: impl Fn(&KeyValue) -> bool) -> Result<(), ClientError> {
    loop {
        let events = watch.next().await?.events;
        let keeps_key =
            |event: &Event| event.r#type() == EventType::Put && event.kv.as_ref().is_some_and(&is_same);
        if !events.iter().all(keeps_key) {
            return Ok(());
        }
    }
}

/// Returns a transaction that sets `key`, and attaches it to `lease`.
fn leased_put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: u64) -> Txn {
    Txn::new().then([txn::put_with_lease(key, value, lease)])
}

/// Returns a check that a key is still the one that was created at the revision `created`.
fn created_at(created: Revision) -> impl Fn(&KeyValue) -> bool + Copy {
    move |kv| kv.create_revision == i64::from(created)
}

fn is_lease_gone(error: &ClientError) -> bool {
    error.code() == code::LEASE_NOT_FOUND
}
