//! Detects request bodies that have stopped arriving, and frees their memory for the requests that wait for
//! it.
//!
//! A body is stalled if its next [`STEP_BYTES`] take more than three seconds to arrive. But an HTTP/2 client
//! interleaves its bodies, so on a slow link a body may wait much longer for its turn. A body is assumed to
//! be waiting for its turn while its connection keeps receiving data and no later body has finished first.
//! Such a body loses its memory only to requests of other connections.

use std::time::Duration;

use crate::Shared;
use crate::auth::authenticate::Credentials;
use crate::error::ApiError;

/// The bytes of a body or reply that a client must send or read within three seconds, or else the transfer
/// counts as stalled. This is almost a full HTTP/2 frame. A body or reply that moves at 6 kB/s does not count
/// as stalled.
pub(super) const STEP_BYTES: usize = 16_000;

pub(super) const CHECK_INTERVAL_MS: u64 = 250;

/// Number of checks after which a body is stalled, if its next `STEP_BYTES` have not arrived. Checks are
/// counted instead of elapsed time, so that a long pause of this node counts as only one check.
pub(super) const STALLED_CHECKS_COUNT: u32 = 12;

/// While other bodies arrive on the same connection, a waiting body's deadline is extended, for at most this
/// many stall checks (two minutes). That is long enough for 900 bodies to send one frame each at 1 Mbit/s.
const TURN_CHECKS_MAX_COUNT: u32 = 480;

/// Detects a stalled request body. The caller runs this future while it waits for the body's next
/// `STEP_BYTES`. While other bodies arrive on the same connection, the future extends the request's deadline.
///
/// Returns an error once the body has stalled while it holds memory (`has_memory`) that another request waits
/// for. Otherwise it never returns.
pub(super) async fn must_give_way(shared: &Shared, sender: &Credentials, has_memory: bool) -> ApiError {
    let pool = &shared.input.large.turns;
    let inflow = &sender.connection.inflow;
    let interval = Duration::from_millis(CHECK_INTERVAL_MS);
    let start = inflow.bytes();
    let mut checks_count = 0;
    let mut excused_count = 0;
    let mut seen_bytes = start;
    loop {
        tokio::time::sleep(interval).await;
        checks_count += 1;
        let is_overtaken = inflow.has_completed_body_after(start);
        if inflow.bytes() >= seen_bytes + STEP_BYTES as u64
            && !is_overtaken
            && checks_count < TURN_CHECKS_MAX_COUNT
        {
            (excused_count, seen_bytes) = (checks_count, inflow.bytes());
            sender.deadline().restart();
            pool.note_progress();
        }
        let stalled_count = checks_count - excused_count;
        // HAProxy forwards frames in order, so this body may be stuck behind another body of the same
        // connection, which is unread because it waits for memory. Make the connection read its waiting
        // bodies early, which unblocks this one.
        if stalled_count >= STALLED_CHECKS_COUNT / 2 && pool.has_waiter_of(|flow| flow == sender.flow()) {
            sender.connection.needs_read_ahead.cancel();
        }
        let is_held_up = |flow| flow != sender.flow() || stalled_count >= STALLED_CHECKS_COUNT;
        if has_memory && checks_count >= STALLED_CHECKS_COUNT && pool.has_waiter_of(is_held_up) {
            return shared.input.large.refusal();
        }
    }
}
