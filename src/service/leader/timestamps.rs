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

/// The last timestamp that this node has proposed and seen applied: a whole second, in milliseconds since
/// 1970.
#[derive(Default)]
pub(crate) struct Timestamps(AtomicU64);

impl Timestamps {
    /// The timestamp to add to a proposal, or `None` if this second is logged already or the cluster version is below 4. From
    /// version 5 on it comes with a random salt, so that a rolled-back leader cannot repeat an entry exactly.
    pub(crate) fn due(&self, reader: &StateReader) -> Option<Trailer> {
        let proposed_at_ms = whole_second_ms(reader.clock().now_ms());
        if proposed_at_ms == self.0.load(Ordering::Acquire) {
            return None;
        }
        let version = reader.cluster_version().ok().filter(|version| *version >= ClusterVersion::FOURTH)?;
        let salt = if version >= ClusterVersion::FIFTH { rand::random() } else { 0 };
        Some(Trailer { proposed_at_ms, salt, ..Trailer::default() })
    }

    pub(super) fn note_applied(&self, time_ms: u64) {
        self.0.store(time_ms, Ordering::Release);
    }
}

/// Adds a timestamp to a proposal that has none. A long proposal stays unchanged, and the result is a no-op
/// with the timestamp, which the caller must propose first.
pub(super) fn stamp(proposal: &mut Proposal, time: Trailer) -> Option<Proposal> {
    let time = time.encode_to_vec();
    // Protobuf merges concatenated messages.
    let stamped = |encoded: &[u8]| Proposal([encoded, &time].concat().into());
    if proposal.0.len() > COPIED_MAX_BYTES {
        return Some(stamped(&Request::new(Op::Noop(Noop {})).encode_to_vec()));
    }
    *proposal = stamped(&proposal.0);
    None
}
