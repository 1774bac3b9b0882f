//! Runs the short calls of an HTTP/2 connection in the connection's own task.
//!
//! With a task for each call, threads wake each other for every request and contend for the connection's
//! lock. Here the calls that are ready together cost one wake-up, and their responses leave in one write.
//! Busy streams and long replies move to tasks of their own, so they can use other cores.

use std::panic::AssertUnwindSafe;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tokio::sync::mpsc;
use tokio::task::coop;

/// How often a call is polled in its connection's task before it moves to a task of its own. A put or a get
/// takes two to five polls.
const SHARED_POLLS_MAX_COUNT: usize = 8;

type Call = BoxFuture<'static, ()>;

/// The executor to which hyper passes the calls of one HTTP/2 connection. It queues them for the connection's
/// own task. The queue needs no limit, because the connection's stream limit bounds it.
#[derive(Clone)]
pub(super) struct Calls(mpsc::UnboundedSender<Call>);

impl Calls {
    /// Returns the executor, and the future that runs its calls. That future never ends.
    pub(super) fn new() -> (Self, impl Future<Output = ()> + Send) {
        let (sender, mut queue) = mpsc::unbounded_channel();
        let calls = stream::poll_fn(move |context| queue.poll_recv(context)).chain(stream::pending());
        (Self(sender), calls.for_each_concurrent(None, run))
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Calls {
    fn execute(&self, call: F) {
        // Ignore a failure to send, which happens only after the connection has ended.
        self.0.send(Box::pin(call)).ok();
    }
}

async fn run(mut call: Call) {
    for _ in 0..SHARED_POLLS_MAX_COUNT {
        // Once this task has used up Tokio's cooperative budget, a poll makes no progress. The call then gets
        // a task of its own.
        if !coop::has_budget_remaining() {
            break;
        }
        // Catch a panic, so that it ends only this call and not the whole connection.
        if futures::poll!(AssertUnwindSafe(&mut call).catch_unwind()).is_ready() {
            return;
        }
        futures::pending!();
    }
    tokio::spawn(call);
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor;
    use tokio::sync::oneshot;
    use tokio::task;

    use super::*;

    /// The task in which a call ends.
    fn task_after(calls: &Calls, work: impl Future + Send + 'static) -> oneshot::Receiver<task::Id> {
        let (sender, ended) = oneshot::channel();
        calls.execute(work.map(|_| sender.send(task::id()).unwrap()));
        ended
    }

    #[tokio::test]
    async fn a_short_call_stays_in_the_shared_task_and_a_long_one_leaves_it() {
        let (calls, running) = Calls::new();
        let shared = tokio::spawn(running).id();
        let yields = |count| stream::iter(0..count).for_each(|_| task::yield_now());
        calls.execute(async { panic!("a call panics for a test") });
        calls.execute(std::future::pending());
        assert_eq!(task_after(&calls, yields(4)).await.unwrap(), shared);
        assert_ne!(task_after(&calls, yields(SHARED_POLLS_MAX_COUNT)).await.unwrap(), shared);
    }

    #[tokio::test]
    async fn calls_that_wake_beyond_the_budget_leave_the_shared_task() {
        let (calls, running) = Calls::new();
        let shared = tokio::spawn(running).id();
        let (wakers, waits): (Vec<_>, Vec<_>) = (0..300).map(|_| oneshot::channel::<()>()).unzip();
        let ends: Vec<_> = waits.into_iter().map(|wait| task_after(&calls, wait)).collect();
        task_after(&calls, async {}).await.unwrap();
        drop(wakers);
        let tasks = futures::future::try_join_all(ends).await.unwrap();
        assert_eq!(tasks[0], shared);
        assert_ne!(tasks[299], shared);
    }
}
