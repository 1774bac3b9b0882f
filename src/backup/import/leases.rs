//! Tracks and renews the leases that an import has copied from the source etcd to the destination cluster.
//!
//! # Invariants
//!
//! While the import runs, it keeps a copied lease alive at least until the original ends in the source. The
//! import renews the copy, because applications do not until they switch to the destination cluster. If the
//! copy expires anyway, it is recorded as lost, and its keys are copied again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::code;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::Error;

/// Maximum number of concurrent lease grants, renewals or revocations. They run concurrently because
/// thousands of renewals may be due within a second.
const RENEWALS_MAX_COUNT: usize = 64;

/// How many times a lease is renewed within one time to live.
const RENEWALS_PER_TTL: u32 = 3;

/// Minimum time to live of a copied lease, in seconds. A shorter one is raised to this.
pub(super) const TTL_MIN_S: u64 = 2;

/// Pause between two checks for leases that are due for renewal.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const _: () = assert!(POLL_INTERVAL.as_millis() * 4 < TTL_MIN_S as u128 * 1_000 / RENEWALS_PER_TTL as u128);

#[derive(Default)]
pub(super) struct Leases {
    state: RefCell<State>,
    some_lost: Notify,
}

#[derive(Default)]
struct State {
    leases: BTreeMap<u64, Lease>,
    /// Leases that have ended in the destination cluster, although the import did not revoke them.
    lost: BTreeSet<u64>,
}

struct Lease {
    ttl: Duration,
    renew_at: Instant,
}

impl Leases {
    pub(super) fn has(&self, lease: u64) -> bool {
        self.state.borrow().leases.contains_key(&lease)
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.state.borrow().leases.keys().copied().collect()
    }

    /// Schedules the renewals of a lease that was just granted in the destination cluster.
    pub(super) fn adopt(&self, lease: u64, ttl_s: u64) {
        let ttl = Duration::from_secs(ttl_s.max(TTL_MIN_S));
        let renew_at = Instant::now() + ttl / RENEWALS_PER_TTL;
        self.state.borrow_mut().leases.insert(lease, Lease { ttl, renew_at });
    }

    /// Grants each lease with its time to live in seconds. Concurrent grants share their commits.
    pub(super) async fn grant_each(
        &self,
        client: &KvClient,
        ttls_s: impl IntoIterator<Item = (u64, u64)>,
    ) -> Result<(), ClientError> {
        let grant = |(lease, ttl_s)| self.grant(client, lease, ttl_s);
        stream::iter(ttls_s).map(Ok).try_for_each_concurrent(RENEWALS_MAX_COUNT, grant).await
    }

    /// Grants `lease` in the destination cluster under its ID from the source, and schedules its renewals.
    /// The lease starts with its full time to live, as it would after a leader change.
    async fn grant(&self, client: &KvClient, lease: u64, ttl_s: u64) -> Result<(), ClientError> {
        let existed = match client.grant_lease(ttl_s.max(TTL_MIN_S), Some(lease)).await {
            Ok(_) => false,
            Err(error) if error.code() == code::LEASE_EXISTS => true,
            Err(error) => return Err(error),
        };
        self.adopt(lease, ttl_s);
        // Renew a lease that already existed, because it may be about to expire.
        if existed { self.renew(client, lease).await } else { Ok(()) }
    }

    /// Revokes each of `leases` that has no keys in the destination cluster.
    pub(super) async fn revoke_unused(&self, client: &KvClient, leases: &[u64]) -> Result<(), ClientError> {
        let revoke = async |lease: u64| {
            if client.lease(lease).await?.keys.is_empty() {
                self.state.borrow_mut().leases.remove(&lease);
                client.revoke_lease(lease).await?;
            }
            Ok::<_, ClientError>(())
        };
        let revoke_if_there = async |lease| match revoke(lease).await {
            Err(error) if error.code() == code::LEASE_NOT_FOUND => Ok(()),
            revoked => revoked,
        };
        let leases = stream::iter(leases.iter().copied()).map(Ok);
        leases.try_for_each_concurrent(RENEWALS_MAX_COUNT, revoke_if_there).await
    }

    /// Runs `work`, and renews all leases meanwhile.
    ///
    /// # Errors
    /// If `work` fails, or if a renewal fails, which also cancels `work`. Finding that a lease has already
    /// ended does not count as a failed renewal.
    pub(super) async fn renew_during<T>(
        &self,
        client: &KvClient,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            done = work => done,
            error = self.keep(client) => Err(error.into()),
        }
    }

    /// Renews each lease when it is due. Returns only if a renewal fails, with that error.
    async fn keep(&self, client: &KvClient) -> ClientError {
        let polls = stream::repeat(()).then(|()| tokio::time::sleep(POLL_INTERVAL));
        let due = polls.flat_map(|()| stream::iter(self.due())).map(Ok);
        let renewals = due.try_for_each_concurrent(RENEWALS_MAX_COUNT, |lease| self.renew(client, lease));
        renewals.await.expect_err("the polls never end")
    }

    fn due(&self) -> Vec<u64> {
        let now = Instant::now();
        let leases = &mut self.state.borrow_mut().leases;
        let due = leases.iter_mut().filter(|(_, lease)| lease.renew_at <= now);
        due.map(|(id, lease)| {
            lease.renew_at = now + lease.ttl / RENEWALS_PER_TTL;
            *id
        })
        .collect()
    }

    /// Renews all leases now. Afterwards, each lease either has its full time to live, or was found to have
    /// ended and is recorded as lost.
    pub(super) async fn renew_all(&self, client: &KvClient) -> Result<(), ClientError> {
        self.renew_each(client, self.ids()).await
    }

    pub(super) async fn renew_each(
        &self,
        client: &KvClient,
        leases: impl IntoIterator<Item = u64>,
    ) -> Result<(), ClientError> {
        let leases = stream::iter(leases).map(Ok);
        leases.try_for_each_concurrent(RENEWALS_MAX_COUNT, |lease| self.renew(client, lease)).await
    }

    async fn renew(&self, client: &KvClient, lease: u64) -> Result<(), ClientError> {
        match client.renew_lease(lease).await {
            Err(error) if error.code() == code::LEASE_NOT_FOUND => {
                let State { leases, lost } = &mut *self.state.borrow_mut();
                if leases.remove(&lease).is_some() {
                    lost.insert(lease);
                    self.some_lost.notify_one();
                }
                Ok(())
            }
            renewed => renewed.map(drop),
        }
    }

    /// Waits until a renewal finds a lease lost: it has ended in the destination cluster, although the import
    /// did not revoke it.
    pub(super) async fn some_lost(&self) {
        self.some_lost.notified().await;
    }

    /// Returns and clears the set of lost leases. These have ended in the destination cluster, although the
    /// import did not revoke them.
    pub(super) fn take_lost(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.state.borrow_mut().lost)
    }
}
