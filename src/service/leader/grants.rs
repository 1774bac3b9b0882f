//! Keeps the leader from revoking an expired lease while a request that may create a lease is in flight.
//!
//! A revocation names its lease only by ID, and IDs can be reused. Suppose that a lease grant or a restore is
//! in the log, but not applied yet. A revocation logged after it could then end the new lease instead of the
//! expired one.
//!
//! # Invariants
//!
//! While `Grants::pause` is in effect, every request of this term that may create a lease is either applied
//! or not proposed yet.

use std::sync::Arc;

use aspen_store::types::Proposal;
use bytes::Bytes;
use prost::Message;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, RwLockWriteGuard};

/// A read-write lock that keeps lease creation and the revocation of expired leases apart. A request that may
/// create a lease holds it shared while in flight. Revocations of expired leases hold it exclusively. The
/// lock is fair, so a stream of grants cannot keep leases from expiring.
#[derive(Default)]
pub(crate) struct Grants(Arc<RwLock<()>>);

impl Grants {
    /// If `proposal` may create a lease, returns a guard that holds back the revocation of expired leases.
    /// Otherwise returns `None`. Keep the guard until Raft has answered the proposal.
    pub(super) async fn register(&self, proposal: &Proposal) -> Option<OwnedRwLockReadGuard<()>> {
        if may_create_lease(proposal) { Some(self.0.clone().read_owned().await) } else { None }
    }

    /// Waits until no request that may create a lease is in flight. New such requests then wait until the
    /// returned guard is dropped.
    pub(crate) async fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.0.write().await
    }
}

/// The two fields of a `Request` that can create a lease. Decoding only these takes no longer for a large
/// write than for a small one.
#[derive(Message)]
struct CreatingOps {
    #[prost(bytes = "bytes", optional, tag = "8")]
    restore: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "10")]
    lease_grant: Option<Bytes>,
}

fn may_create_lease(proposal: &Proposal) -> bool {
    !matches!(CreatingOps::decode(proposal.0.clone()), Ok(CreatingOps { restore: None, lease_grant: None }))
}

#[cfg(test)]
mod tests {
    use aspen_model::{LeaseGrantRequest, LeaseRevokeRequest, Request, RestoreStep};
    use aspen_store::mvcc::encoding::encode_request;

    use super::*;

    #[test]
    fn only_grants_and_restores_may_create_leases() {
        let creates = |request: Request| may_create_lease(&encode_request(&request).unwrap());
        assert!(creates(Request::new(LeaseGrantRequest { id: 7, ttl: 60 })));
        assert!(creates(Request::new(RestoreStep::default())));
        assert!(!creates(Request::new(LeaseRevokeRequest { id: 7 })));
        assert!(!creates(Request::put("k", "v")));
    }
}
