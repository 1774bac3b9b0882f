//! Puts the leader's time into the log, so that revisions have times (`store/mvcc/times.rs`).
//!
//! # Invariants
//! From cluster version 4 on, a proposal carries the current second unless one that carried it has been applied. So a lost
//! proposal never leaves later ones with an old time, and an idle cluster writes nothing.

use std::sync::atomic::{AtomicU64, Ordering};

use aspen_model::clock::whole_second_ms;
use aspen_model::request::Op;
use aspen_model::{ClusterVersion, Noop, Request};
use aspen_store::mvcc::logged::Trailer;
use aspen_store::state::StateReader;
use aspen_store::types::Proposal;
use prost::Message;

/// Longest proposal that is copied to add the time. A longer one may also have no space left within an entry's limit.
const COPIED_MAX_BYTES: usize = 64 * 1024;

/// The last second that this node has seen applied as the leader.
#[derive(Default)]
pub(crate) struct Timestamps(AtomicU64);

impl Timestamps {
    /// The time that a proposal must carry now, if any.
    pub(crate) fn due_ms(&self, reader: &StateReader) -> Option<u64> {
        let now_ms = whole_second_ms(reader.clock().now_ms());
        let is_due = now_ms != self.0.load(Ordering::Acquire)
            && reader.cluster_version().is_ok_and(|version| version >= ClusterVersion::FOURTH);
        is_due.then_some(now_ms)
    }

    pub(super) fn note_applied(&self, time_ms: u64) {
        self.0.store(time_ms, Ordering::Release);
    }
}

/// Adds a time to a proposal that has none. For a long one, it returns an entry that must precede it instead.
pub(super) fn stamp(proposal: &mut Proposal, proposed_at_ms: u64) -> Option<Proposal> {
    let time = Trailer { proposed_at_ms, ..Trailer::default() }.encode_to_vec();
    // Protobuf merges concatenated messages.
    let stamped = |encoded: &[u8]| Proposal([encoded, &time].concat().into());
    if proposal.0.len() > COPIED_MAX_BYTES {
        return Some(stamped(&Request::new(Op::Noop(Noop {})).encode_to_vec()));
    }
    *proposal = stamped(&proposal.0);
    None
}
