//! The async runtime for Raft's tasks, timers and channels: Tokio in normal builds, or a simulated runtime in
//! simulation builds. It also has functions that run blocking work, and the alarm for panics.

mod panic_alarm;
pub mod threads;
#[cfg(not(madsim))]
mod watched;

pub use self::panic_alarm::{PanicAlarm, panic_message};
#[cfg(not(madsim))]
pub use self::watched::WatchedRuntime as Runtime;

#[cfg(madsim)]
pub use crate::testing::runtime::SimulatedRuntime as Runtime;

use std::io;
use std::pin::Pin;

/// The longest encoded request that is decoded directly in an async task. Decoding a request of this length
/// that consists of tiny operations takes about two milliseconds.
pub const DECODE_IN_TASK_MAX_BYTES: usize = 64 * 1024;

/// Constructs a future directly in its heap allocation. `Box::pin` would construct it on the stack, and then
/// copy all of it, including kilobytes that are not in use yet.
pub fn boxed_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// Runs `work` on a blocking thread, so that it stalls no async task, and returns its result.
///
/// # Errors
///
/// If the work panics, or the runtime is shutting down.
pub async fn blocking<F, T>(work: F) -> io::Result<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    // Tokio's pool is used directly, because openraft's runtime starts a thread for each call.
    #[cfg(not(madsim))]
    {
        // The work and its result are boxed, because Tokio's task code is compiled again for each type that
        // is spawned.
        let work: Box<dyn FnOnce() -> Box<dyn std::any::Any + Send> + Send> = Box::new(|| Box::new(work()));
        let result = tokio::task::spawn_blocking(work).await?;
        Ok(*result.downcast().expect("the work returns its own type"))
    }
    #[cfg(madsim)]
    return <Runtime as openraft::AsyncRuntime>::spawn_blocking(work).await;
}

/// Runs work on a blocking thread, without waiting for it. Outside a runtime and in the simulation, the work
/// runs at once on the calling thread.
pub fn hand_off(work: impl FnOnce() + Send + 'static) {
    #[cfg(not(madsim))]
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn_blocking(work);
        return;
    }
    work();
}
