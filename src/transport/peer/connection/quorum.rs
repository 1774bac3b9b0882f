//! Tells the transport whether this node has a quorum. Only with one does it pause its dials to a dead
//! member.

use std::time::Duration;

use futures::future::BoxFuture;

use super::dialer::Dialer;

/// Pause between two checks. A node that has lost its quorum waits at most this long before it dials again.
const CHECK_INTERVAL_MS: u64 = 500;

/// Keeps passing on the result of `has_quorum`. The future never completes.
pub fn follow(dialer: Dialer, has_quorum: Box<dyn Fn() -> bool + Send>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            dialer.endpoint.gate.backoff.set_has_quorum(has_quorum());
            aspen_raft::ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
        }
    })
}
