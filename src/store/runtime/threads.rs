//! The threads of one start of a node. A process may run several nodes, and may start a node again, so what
//! would otherwise belong to the process belongs to these threads: the recorder of metrics, and the lock of
//! the data directory.
//!
//! # Invariants
//!
//! - Each thread that records a node's metrics or writes its files is started by [`spawn`], or has called
//!   [`NodeThreads::enter`].
//! - A value that was given to [`keep_until_ended`] is dropped only once all of these threads have ended.

use std::cell::OnceCell;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, NoopRecorder, Recorder, SharedString, Unit,
};

use crate::mutex::lock_anyway;

thread_local! {
    static CURRENT: OnceCell<Arc<NodeThreads>> = const { OnceCell::new() };
}

/// What the threads of one start of a node share. The last of them to end drops it.
pub struct NodeThreads {
    recorder: Box<dyn Recorder + Send + Sync>,
    kept: Mutex<Vec<Box<dyn Send>>>,
}

impl NodeThreads {
    /// Creates a group that has no threads yet. Its threads will record their metrics in `recorder`.
    pub fn new(recorder: impl Recorder + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { recorder: Box::new(recorder), kept: Mutex::default() })
    }

    /// Makes the calling thread one of these threads for the rest of its life.
    ///
    /// # Panics
    ///
    /// If the thread belongs to a node already.
    pub fn enter(self: Arc<Self>) {
        assert!(CURRENT.with(|current| current.set(self)).is_ok(), "a thread belongs to only one node");
        // The guard would give the thread back to the process's recorder.
        std::mem::forget(metrics::set_default_local_recorder(&RecorderOfThread));
    }
}

impl Drop for NodeThreads {
    fn drop(&mut self) {
        let kept = std::mem::take(self.kept.get_mut().unwrap_or_else(PoisonError::into_inner));
        kept.into_iter().rev().for_each(drop);
    }
}

/// Starts a thread that belongs to the same node as the calling thread, if that belongs to one.
///
/// # Errors
///
/// If the system cannot start a thread.
pub fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let threads = CURRENT.with(|current| current.get().cloned());
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        if let Some(threads) = threads {
            threads.enter();
        }
        work()
    })
}

/// Keeps `value` until all threads of the calling thread's node have ended. The value that was kept first is
/// dropped last. On a thread that belongs to no node, `value` is dropped at once.
pub fn keep_until_ended(value: impl Send + 'static) {
    CURRENT.with(|current| {
        if let Some(threads) = current.get() {
            lock_anyway(&threads.kept).push(Box::new(value));
        }
    });
}

/// Passes each call to the recorder of the calling thread's node. The crate `metrics` only borrows a thread's
/// recorder, so it cannot be given one that the thread owns.
struct RecorderOfThread;

fn with_recorder<T>(call: impl FnOnce(&dyn Recorder) -> T) -> T {
    // The thread's variable is gone while the thread ends.
    match CURRENT.try_with(|current| current.get().cloned()) {
        Ok(Some(threads)) => call(&*threads.recorder),
        _ => call(&NoopRecorder),
    }
}

impl Recorder for RecorderOfThread {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        with_recorder(|recorder| recorder.describe_counter(name, unit, help));
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        with_recorder(|recorder| recorder.describe_gauge(name, unit, help));
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        with_recorder(|recorder| recorder.describe_histogram(name, unit, help));
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        with_recorder(|recorder| recorder.register_counter(key, metadata))
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        with_recorder(|recorder| recorder.register_gauge(key, metadata))
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        with_recorder(|recorder| recorder.register_histogram(key, metadata))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_kept_value_outlives_the_last_thread_and_no_more() {
        let (kept, is_kept) = mpsc::channel::<()>();
        let (release, released) = mpsc::channel::<()>();
        let first = std::thread::spawn(move || {
            NodeThreads::new(NoopRecorder).enter();
            keep_until_ended(kept);
            spawn("stuck", move || released.recv().ok()).unwrap()
        });
        let stuck = first.join().unwrap();
        assert_eq!(is_kept.try_recv(), Err(mpsc::TryRecvError::Empty));
        drop(release);
        stuck.join().unwrap();
        assert_eq!(is_kept.try_recv(), Err(mpsc::TryRecvError::Disconnected));
    }
}
