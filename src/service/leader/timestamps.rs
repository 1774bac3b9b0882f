//! Adds the leader's clock time to log entries, so that each revision has a time (`store/mvcc/times.rs`).
//!
//! # Invariants
//!
//! An entry without a stamp inherits the last stamp in the log. From cluster version 4 on, the leader stamps
//! every proposal with the current second, until one proposal with that stamp has been applied. So the
//! inherited time stays current even if a stamped proposal is lost. A large proposal is not stamped itself,
//! but follows a stamped no-op. An idle cluster writes no timestamps.

use std::sync::atomic::{AtomicU64, Ordering};

use aspen_model::clock::whole_second_ms;
use aspen_model::request::Op;
use aspen_model::{ClusterVersion, Noop, Request};
use aspen_store::mvcc::logged::Trailer;
use aspen_store::state::StateReader;
use aspen_store::types::Proposal;
use prost::Message;

/// The largest proposal that gets a timestamp appended, which requires copying it. A larger proposal is left
/// unchanged, to avoid the copy and because the timestamp might push it over the size limit of a log entry.
const COPIED_MAX_BYTES: usize = 64 * 1024;

/// The last timestamp that this node has proposed and seen applied: a whole second, in milliseconds since
/// 1970.
#[derive(Default)]
pub(crate) struct Timestamps(AtomicU64);

impl Timestamps {
    /// Returns the timestamp to add to a proposal. Returns `None` if the current second is already in the
    /// log, or the cluster version is below 4.
    ///
    /// From version 5 on, the timestamp comes with a random salt. The salt keeps a leader whose disk was
    /// rolled back from writing an entry that is identical to one it has lost.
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

/// Appends the timestamp `time` to a proposal that has none, and returns `None`. A proposal larger than
/// `COPIED_MAX_BYTES` is left unchanged instead. In that case the function returns a no-op proposal with the
/// timestamp, which the caller must propose first.
pub(super) fn stamp(proposal: &mut Proposal, time: &Trailer) -> Option<Proposal> {
    let time = time.encode_to_vec();
    // Appending the encoded timestamp sets its fields in the request, because protobuf decodes concatenated
    // messages as one merged message.
    let stamped = |encoded: &[u8]| Proposal([encoded, &time].concat().into());
    if proposal.0.len() > COPIED_MAX_BYTES {
        return Some(stamped(&Request::new(Op::Noop(Noop {})).encode_to_vec()));
    }
    *proposal = stamped(&proposal.0);
    None
}
