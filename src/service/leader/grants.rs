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

use std::ops::RangeInclusive;
use std::sync::Arc;

use aspen_model::request::Op;
use aspen_store::mvcc::encoding::decode_request;
use aspen_store::mvcc::logged::Operation;
use aspen_store::runtime::DECODE_IN_TASK_MAX_BYTES;
use aspen_store::types::Proposal;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tokio::sync::{OwnedRwLockReadGuard, RwLock, RwLockWriteGuard};

/// The protobuf field numbers of `put`, `delete_range` and `txn` in a `Request`.
const WRITE_OF_KEYS_FIELDS: RangeInclusive<u32> = 3..=5;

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

/// Whether `proposal` may create a lease. A needless `true` only delays revocations, so that is the answer
/// for a proposal that is malformed, or too long to decode in this task.
fn may_create_lease(proposal: &Proposal) -> bool {
    if is_write_of_keys(&proposal.0) {
        return false;
    }
    proposal.0.len() > DECODE_IN_TASK_MAX_BYTES
        || decode_request(proposal).ok().is_none_or(|logged| creates_leases(logged.operation()))
}

/// Whether a write of this kind can create a lease. The match must name each kind, so that a new kind does
/// not compile until it is listed here.
fn creates_leases(operation: Operation<'_>) -> bool {
    match operation {
        Operation::Released(Op::LeaseGrant(_) | Op::Restore(_)) => true,
        Operation::Released(
            Op::Put(_)
            | Op::DeleteRange(_)
            | Op::Txn(_)
            | Op::Compaction(_)
            | Op::HistoryPurge(_)
            | Op::Admission(_)
            | Op::LeaseRevoke(_)
            | Op::Auth(_)
            | Op::Noop(_),
        )
        | Operation::RotateToken(_)
        | Operation::ChangeRights(_) => false,
    }
}

/// Whether an encoded request is a put, a delete or a transaction. These writes are frequent and may be
/// large, so they are recognized by their field number, without being decoded.
fn is_write_of_keys(mut encoded: &[u8]) -> bool {
    while let Ok((number, wire)) = decode_key(&mut encoded) {
        if WRITE_OF_KEYS_FIELDS.contains(&number) {
            return true;
        }
        if skip_field(wire, number, &mut encoded, DecodeContext::default()).is_err() {
            break;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use aspen_model::{
        Admission, AuthChange, CompactionRequest, HistoryPurge, KeyRange, LeaseGrantRequest,
        LeaseRevokeRequest, Noop, Request, RestoreStep, Session,
    };
    use aspen_store::mvcc::encoding::{encode_request, encode_with};
    use aspen_store::mvcc::logged::{LoggedRequest, TokenRotation};

    use super::*;

    /// Encodes a request with fields before and after its operation.
    fn encoded(request: Request) -> Proposal {
        let session = Some(Session::default());
        encode_request(&Request { session, accepted_at_ms: 7, nonce: 9, ..request }).unwrap()
    }

    #[test]
    fn only_grants_and_restores_may_create_leases() {
        let creates = |request| may_create_lease(&encoded(request));
        assert!(creates(Request::new(LeaseGrantRequest { id: 7, ttl: 60 })));
        assert!(creates(Request::new(RestoreStep::default())));
        assert!(!creates(Request::new(LeaseRevokeRequest { id: 7 })));
        assert!(!creates(Request::put("k", "v")));
        assert!(!creates(Request::put("k", vec![0; DECODE_IN_TASK_MAX_BYTES])));
        let rotation = LoggedRequest::from(TokenRotation::default());
        assert!(!may_create_lease(&encode_with(&rotation.request, &rotation.trailer).unwrap()));
    }

    #[test]
    fn a_write_of_an_unknown_kind_may_create_a_lease() {
        // Field 99, an empty message.
        assert!(may_create_lease(&Proposal(vec![0x9a, 6, 0].into())));
    }

    #[test]
    fn only_writes_of_keys_are_recognized_without_decoding() {
        for request in [Request::put("k", "v"), Request::delete(KeyRange::all()), Request::all(Vec::new())] {
            let proposal = encoded(request);
            assert!(is_write_of_keys(&proposal.0));
            assert!(!creates_leases(decode_request(&proposal).unwrap().operation()));
        }
        for op in [
            Op::Compaction(CompactionRequest::default()),
            Op::HistoryPurge(HistoryPurge::default()),
            Op::Restore(RestoreStep::default()),
            Op::Admission(Admission::default()),
            Op::LeaseGrant(LeaseGrantRequest::default()),
            Op::LeaseRevoke(LeaseRevokeRequest::default()),
            Op::Auth(AuthChange::default()),
            Op::Noop(Noop {}),
        ] {
            assert!(!is_write_of_keys(&encoded(Request::new(op.clone())).0), "{op:?}");
        }
    }
}
