//! What Raft's tasks, timers and channels run on: Tokio, or the simulation.

#[cfg(not(madsim))]
mod on_tokio;

#[cfg(not(madsim))]
pub use self::on_tokio::Runtime;
#[cfg(madsim)]
pub use crate::testing::runtime::SimulatedRuntime as Runtime;

use std::any::type_name;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use openraft::errors::RPCError;
use openraft::raft::VoteResponse;

use crate::durability::fsync_monitor::SYNC_STALLED_MS;
use crate::types::TypeConfig;

/// Time for a voter to finish the sync in progress, and then that of its vote.
const VOTE_SYNC_TIMEOUT: Duration = Duration::from_millis(2 * SYNC_STALLED_MS);

/// The timeout for a future of openraft whose output is `R`.
///
/// openraft 0.10.0-alpha.37 drops a vote request after `election_timeout_min`. It has no setting that lengthens this
/// without delaying every failover, so the runtime recognizes the request by its output. The router's test
/// `a_vote_that_takes_longer_than_the_election_timeout_counts` fails if that stops working.
pub(crate) fn timeout_for<R>(asked: Duration) -> Duration {
    // `TypeId` would need `R: 'static`, which openraft's trait does not promise.
    let is_vote = type_name::<R>() == type_name::<Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>>>();
    if is_vote { asked + VOTE_SYNC_TIMEOUT } else { asked }
}

/// Longest proposal that a task decodes itself. If it consists of tiny operations, that takes about two milliseconds.
pub const DECODE_IN_TASK_MAX_BYTES: usize = 64 * 1024;

/// Makes a future in its box. `Box::pin` makes it on the stack, and then copies kilobytes that are not in use yet.
pub fn boxed_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// A timeout for work that seldom waits. The clock is read and a timer made only if it does. None if the time ran out.
pub async fn lazy_timeout<F: Future>(timeout: Duration, mut work: Pin<&mut F>) -> Option<F::Output> {
    match futures::poll!(&mut work) {
        std::task::Poll::Ready(output) => Some(output),
        std::task::Poll::Pending => tokio::time::timeout(timeout, work).await.ok(),
    }
}

/// Runs work that may block on a thread where it holds up no task.
///
/// # Errors
/// If the work panics, or the runtime is shutting down.
pub async fn blocking<F, T>(work: F) -> io::Result<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    // Raft's own runtime starts a thread for each call.
    #[cfg(not(madsim))]
    {
        let result = on_tokio::spawn_blocking(Box::new(|| Box::new(work()))).await?;
        Ok(*result.downcast().expect("the work returns its own type"))
    }
    #[cfg(madsim)]
    return <Runtime as openraft::AsyncRuntime>::spawn_blocking(work).await;
}

/// Has such a thread do the work, and does not wait for it. Outside of a runtime it is done at once, and so it is
/// in the simulation.
pub fn hand_off(work: impl FnOnce() + Send + 'static) {
    #[cfg(not(madsim))]
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn_blocking(work);
        return;
    }
    work();
}
