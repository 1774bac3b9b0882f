//! Runs CPU-heavy futures on blocking threads, so that they do not delay the runtime's tasks.
//!
//! Decoding, checking and answering a transaction with many operations takes hundreds of milliseconds of CPU
//! time, spread over several polls. A node may have only one thread for all of its tasks, including the task
//! that sends heartbeats.
//!
//! # Invariants
//! A future occupies a thread only while it is polled. Its timers and the tasks that it spawns stay on the
//! node's runtime.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use aspen_model::KvError;
use aspen_store::memory::fair_queue::Flow;
use aspen_store::runtime;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{Notify, Semaphore};

/// The most futures of one `Offload` queue that are polled at a time. With more, a small machine would have
/// no core left for the runtime's tasks.
const POLLS_MAX_COUNT: usize = 2;

/// A queue of futures that take turns on blocking threads.
#[derive(Debug)]
pub struct Offload {
    turns: Arc<Semaphore>,
}

impl Default for Offload {
    fn default() -> Self {
        Self { turns: Arc::new(Semaphore::new(POLLS_MAX_COUNT)) }
    }
}

impl Offload {
    /// Polls `future` on blocking threads. A panic in `future` reaches the caller. Dropping the returned
    /// future drops `future` too.
    ///
    /// The returned future is boxed. Otherwise it would enlarge the caller's own future, even for requests
    /// that never call this method.
    ///
    /// # Errors
    /// [`KvError::Stopping`] if the runtime is shutting down.
    pub fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, KvError>> {
        let turns = self.turns.clone();
        let woken = Arc::new(Woken::default());
        let mut future = AssertUnwindSafe(future).catch_unwind().boxed();
        let flow = Flow::current();
        Box::pin(async move {
            loop {
                let turn = turns.clone().acquire_owned().await.expect("the semaphore is never closed");
                let waker = Waker::from(woken.clone());
                let polled = runtime::blocking(move || {
                    let _turn = turn;
                    (flow.enter(|| future.poll_unpin(&mut Context::from_waker(&waker))), future)
                });
                match polled.await.map_err(|ended| KvError::Stopping { reason: ended.to_string() })? {
                    (Poll::Ready(ended), _) => return Ok(ended.unwrap_or_else(|panic| resume_unwind(panic))),
                    (Poll::Pending, unfinished) => future = unfinished,
                }
                woken.0.notified().await;
            }
        })
    }
}

/// A waker that remembers that it was woken, even if that happens while the future is being polled.
#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::future::try_join_all;
    use tokio::sync::Barrier;

    use super::*;

    #[tokio::test]
    async fn futures_run_on_other_threads_and_hold_no_turn_while_they_wait() {
        let (offload, barrier) = (Offload::default(), Arc::new(Barrier::new(POLLS_MAX_COUNT + 1)));
        let meet = |barrier: Arc<Barrier>| async move {
            barrier.wait().await;
            std::thread::current().id()
        };
        let runs = (0..=POLLS_MAX_COUNT).map(|_| offload.run(meet(barrier.clone())));
        assert!(!try_join_all(runs).await.unwrap().contains(&std::thread::current().id()));
    }

    #[tokio::test]
    #[should_panic = "a broken invariant"]
    async fn panic_reaches_the_caller() {
        Offload::default().run::<()>(async { panic!("a broken invariant") }).await.ok();
    }
}
