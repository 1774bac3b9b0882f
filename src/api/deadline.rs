//! The timeout of a request. It is suspended while the request waits in a queue, and starts again from zero
//! afterwards. It also restarts while the request's body keeps arriving.
//!
//! Time in a queue does not count, because a burst of requests may take minutes on a slow link. If a queue
//! stalls, the queue itself fails its waiting requests, with an error that names the queue.

use std::pin::Pin;
use std::sync::Mutex;
use std::task::Poll;
use std::time::Duration;

use aspen_store::mutex::lock;
use tokio::task::coop;
use tokio::time::Instant;

/// The moment from which a request's timeout counts, or `None` while the request waits in a queue. A request
/// waits in only one queue at a time.
#[derive(Debug)]
pub(crate) struct Deadline(Mutex<Option<Instant>>);

/// A guard that is held while a request waits in a queue. Dropping it restarts the request's timeout from
/// zero.
struct Suspension<'a>(&'a Deadline);

impl Deadline {
    pub(crate) fn since(began: Instant) -> Self {
        Self(Mutex::new(Some(began)))
    }

    /// Runs `work`, and returns `None` if the request times out first. No timer is created if `work`
    /// completes at its first poll.
    pub(crate) async fn limit<F: Future>(&self, timeout: Duration, work: Pin<&mut F>) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = work => Some(output),
            // Exempt the timer from Tokio's cooperative budget. Otherwise it would never fire if `work` used
            // up that budget at each poll.
            () = coop::unconstrained(self.expiry(timeout)) => None,
        }
    }

    /// Returns once the request has timed out. The timeout is suspended in a queue, and starts from zero
    /// after each such wait.
    async fn expiry(&self, timeout: Duration) {
        loop {
            let began = *lock(&self.0);
            tokio::time::sleep_until(began.unwrap_or_else(Instant::now) + timeout).await;
            if began.is_some() && *lock(&self.0) == began {
                return;
            }
        }
    }

    /// Awaits `wait` with the request's timeout suspended, so `wait` must have a timeout of its own.
    pub(crate) async fn suspend_for<F: Future + Unpin>(&self, mut wait: F) -> F::Output {
        if let Poll::Ready(output) = futures::poll!(&mut wait) {
            return output;
        }
        *lock(&self.0) = None;
        let _suspension = Suspension(self);
        wait.await
    }

    pub(crate) fn restart(&self) {
        *lock(&self.0) = Some(Instant::now());
    }
}

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        self.0.restart();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;

    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn the_timeout_counts_from_the_arrival_of_the_request() {
        let began = Instant::now();
        let deadline = Deadline::since(began);
        sleep(TIMEOUT / 2).await;
        assert_eq!(deadline.limit(TIMEOUT, pin!(pending::<()>())).await, None);
        assert_eq!(began.elapsed().as_secs(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_starts_from_zero_after_a_wait_in_a_queue() {
        for queued_s in [3, 25] {
            let began = Instant::now();
            let deadline = Deadline::since(began);
            let work = pin!(async {
                deadline.suspend_for(Box::pin(sleep(Duration::from_secs(queued_s)))).await;
                pending::<()>().await;
            });
            assert_eq!(deadline.limit(TIMEOUT, work).await, None);
            assert_eq!(began.elapsed().as_secs(), queued_s + 10);
        }
    }
}
