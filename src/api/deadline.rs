//! The timeout of a request, which starts again after each wait in a queue, and while its body arrives.
//!
//! A burst may take minutes on a narrow link. Each queue ends its own waits if it stalls, with an error that names it.

use std::pin::Pin;
use std::sync::{Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

/// Records when a request last waited in a queue. A request waits in one queue at a time.
#[derive(Debug, Default)]
pub(crate) struct Deadline(Mutex<Queued>);

#[derive(Clone, Copy, Debug, Default)]
enum Queued {
    #[default]
    Never,
    Now,
    Until(Instant),
}

/// Restarts the timeout when it is dropped.
struct Suspension<'a>(&'a Deadline);

impl Deadline {
    /// Runs `work`, and returns `None` if it times out. The timeout is suspended in a queue, and starts from zero after each such wait.
    pub(crate) async fn limit<F: Future>(
        &self,
        timeout: Duration,
        mut work: Pin<&mut F>,
    ) -> Option<F::Output> {
        let mut left = timeout;
        while !left.is_zero() {
            if let Ok(output) = tokio::time::timeout(left, work.as_mut()).await {
                return Some(output);
            }
            left = match *self.lock() {
                Queued::Never => Duration::ZERO,
                Queued::Now => timeout,
                Queued::Until(served_at) => timeout.saturating_sub(served_at.elapsed()),
            };
        }
        None
    }

    /// Awaits `wait` with the request's timeout suspended, so `wait` must have a timeout of its own.
    pub(crate) async fn suspend_for<F: Future + Unpin>(&self, mut wait: F) -> F::Output {
        if let Poll::Ready(output) = futures::poll!(&mut wait) {
            return output;
        }
        *self.lock() = Queued::Now;
        let _suspension = Suspension(self);
        wait.await
    }

    pub(crate) fn restart(&self) {
        *self.lock() = Queued::Until(Instant::now());
    }

    fn lock(&self) -> MutexGuard<'_, Queued> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        self.0.restart();
    }
}
