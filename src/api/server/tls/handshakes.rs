//! Runs TLS handshakes on blocking threads, a few at a time.
//!
//! A handshake takes milliseconds of CPU time. On the runtime, a thousand of them would delay Raft's
//! heartbeats and the renewals of leases for seconds.
//!
//! # Invariants
//! - A handshake that has begun goes before the queue of new ones. Otherwise a crowd's handshakes would all
//!   advance together, and could all time out after their work was done.
//! - A handshake that waits for its client delays no other.
//! - The time in the queue does not count against the client's timeout.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aspen_service::offload::Offload;
use futures::future::join;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The most new handshakes that compete for a thread with those that have begun. It is enough to keep the
/// threads busy.
const STARTING_MAX_COUNT: usize = 2;

/// How long a handshake may wait to begin. gRPC clients give up after 20 s, so a later handshake would be
/// wasted.
const HANDSHAKE_QUEUE_TIMEOUT_MS: u64 = 15_000;

/// The queue of handshakes. The connection limit bounds its length.
pub(super) struct Handshakes {
    starting: Arc<Semaphore>,
    threads: Offload,
}

impl Handshakes {
    pub(super) fn new() -> Self {
        Self { starting: Arc::new(Semaphore::new(STARTING_MAX_COUNT)), threads: Offload::default() }
    }

    /// Runs `handshake` when its turn has come. From then on, it must end within `allowed`.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        allowed: Duration,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let queued = self.starting.clone().acquire_owned();
        let turn = timeout(Duration::from_millis(HANDSHAKE_QUEUE_TIMEOUT_MS), queued).await?;
        let turn = turn.expect("the semaphore is never closed");
        // The turn ends with the first poll of the handshake.
        let running = self.threads.run(join(handshake, async move { drop(turn) }));
        let (outcome, ()) = timeout(allowed, running).await?.map_err(io::Error::other)?;
        outcome
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::{join_all, pending, ready};

    use super::*;

    #[tokio::test]
    async fn stalled_handshakes_delay_no_other() {
        let handshakes = Handshakes::new();
        let allowed = Duration::from_secs(600);
        let stalled = (0..=STARTING_MAX_COUNT).map(|_| handshakes.run::<()>(allowed, pending()));
        tokio::select! {
            biased;
            _ = join_all(stalled) => panic!("the stalled handshakes ended first"),
            outcome = handshakes.run(allowed, ready(Ok(()))) => outcome.unwrap(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_begins_after_the_time_in_the_queue() {
        let handshakes = Handshakes::new();
        let allowed = Duration::from_secs(1);
        let began = tokio::time::Instant::now();
        let turns = [(); STARTING_MAX_COUNT].map(|()| handshakes.starting.try_acquire().unwrap());
        let others = tokio::time::sleep(2 * allowed).map(|()| drop(turns));
        let (outcome, ()) = join(handshakes.run::<()>(allowed, pending()), others).await;
        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(began.elapsed() >= 3 * allowed);
    }
}
