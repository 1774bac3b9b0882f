//! Makes a body that has stopped arriving give its memory to the requests that wait for it.
//!
//! A body arrives in steps of [`STEP_BYTES`], and is stalled after three seconds without one. But HTTP/2 clients send their bodies in
//! turn, so on a narrow link a body may wait much longer. While its connection is busy and no later body has overtaken it, it
//! therefore gives way only to other connections.

use std::time::Duration;

use crate::Shared;
use crate::auth::authenticate::Credentials;
use crate::error::ApiError;

/// The bytes that a client must send or read to show progress: almost a full HTTP/2 frame. A body at 6 kB/s keeps its memory.
pub(super) const STEP_BYTES: usize = 16_000;

pub(super) const CHECK_INTERVAL_MS: u64 = 250;

/// Checks without a step after which a body is stalled. Checks are counted, so that a pause of this node counts only once.
pub(super) const STALLED_CHECKS_COUNT: u32 = 12;

/// Stall checks for which traffic of other bodies on its connection extends a body's deadline. They take two minutes, in which 900 bodies
/// can each send a frame at 1 Mbit/s.
const TURN_CHECKS_MAX_COUNT: u32 = 480;

/// Runs while a body's next `STEP_BYTES` are awaited, and extends its deadline while the connection is busy with other bodies.
///
/// Returns an error once the body holds memory (`has_memory`) that it must release to a waiting request. Otherwise it never returns.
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
        // HAProxy forwards frames in order, so an unread body that waits for memory may be blocking this one. Reading ahead unblocks it.
        if stalled_count >= STALLED_CHECKS_COUNT / 2 && pool.has_waiter_of(|flow| flow == sender.flow()) {
            sender.connection.needs_read_ahead.cancel();
        }
        let is_held_up = |flow| flow != sender.flow() || stalled_count >= STALLED_CHECKS_COUNT;
        if has_memory && checks_count >= STALLED_CHECKS_COUNT && pool.has_waiter_of(is_held_up) {
            return shared.input.large.refusal();
        }
    }
}
