//! A pause that gets longer when the node is busy. It is used between polls that each cost a handshake.
//!
//! A node without a leader polls the other members. On a slow machine, the handshakes could take all CPU
//! time, so that no election succeeds and the polling never ends. This pause therefore counts only the time
//! in which the node is idle.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

/// The length of each of the short sleeps that make up a pause. A busy runtime ends each sleep late, which
/// lengthens the pause.
const STEP: Duration = Duration::from_millis(20);

/// The longest that a pause may last on a busy node. Even a node that is always busy must poll eventually, to
/// find out whether it was removed or replaced.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// Sleeps for `pause` on an idle node, and up to `PAUSE_MAX` on a busy one.
pub fn idle_pause(pause: Duration) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let steps = async {
            for _ in 0..pause.as_millis() / STEP.as_millis() {
                sleep(STEP).await;
            }
        };
        timeout(PAUSE_MAX, steps).await.ok();
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::{Instant, advance};

    use super::*;

    /// The length of a pause of one second, if each turn of the runtime takes `turn`.
    async fn length_with(turn: Duration) -> Duration {
        let (began, mut pause) = (Instant::now(), idle_pause(Duration::from_secs(1)));
        while (&mut pause).now_or_never().is_none() {
            advance(turn).await;
        }
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_node_pauses_longer_up_to_the_limit() {
        assert_eq!(length_with(STEP).await, Duration::from_secs(1));
        assert_eq!(length_with(STEP * 5).await, Duration::from_secs(5));
        assert_eq!(length_with(STEP * 50).await, PAUSE_MAX);
    }
}
