//! The threads and the metrics on which a node runs, from one start to its end. `aspen-node` and programs
//! that embed a node both start it here.

use std::io;
use std::sync::Arc;

use aspen_store::runtime::threads::NodeThreads;
use tokio::runtime::{Builder, EnterGuard, Runtime};
use tokio::sync::watch;

use crate::config::Config;
use crate::metrics::{self, Metrics};
use crate::{HostContext, NodeError, Stage, stop_timeout};

/// On a machine with at most this many cores, all async tasks run on one thread by default. With so few
/// cores, waking tasks across threads costs more than parallelism gains. The second core is still used, by
/// the threads that sync the Raft log and checkpoint the state.
const ONE_THREAD_CORES_MAX_COUNT: usize = 2;

/// The Tokio runtime and the metrics of one start of a node.
pub struct NodeRuntime {
    tokio: Runtime,
    metrics: Metrics,
}

impl NodeRuntime {
    /// Creates the runtime. The calling thread then belongs to the node for the rest of its life, and so
    /// keeps the data directory locked.
    ///
    /// # Errors
    ///
    /// If the system has no more threads or file descriptors.
    pub fn on_this_thread(config: &Config) -> io::Result<Self> {
        let (metrics, recorder) = metrics::create();
        let threads = NodeThreads::new(recorder);
        // The reference is weak, because a handle of the runtime can outlive the runtime's threads.
        let of_pool = Arc::downgrade(&threads);
        threads.enter();
        let mut builder = builder(config.threads);
        builder.on_thread_start(move || of_pool.upgrade().into_iter().for_each(NodeThreads::enter));
        Ok(Self { tokio: builder.enable_all().thread_name("aspen").build()?, metrics })
    }

    /// Lets the host spawn tasks on the node's runtime, while the guard lives.
    pub fn enter(&self) -> EnterGuard<'_> {
        self.tokio.enter()
    }

    /// Runs the node until it is asked to stop, or a task fails permanently. Some of its threads may still
    /// run afterwards, for example if the disk hangs.
    ///
    /// # Errors
    ///
    /// [`NodeError`], whose message tells the operator what to do. After [`NodeError::Restart`] and
    /// [`NodeError::Examine`], the host must start the node again.
    pub fn run(self, context: HostContext) -> Result<(), NodeError> {
        let asked_to_stop = context.stop.asked.clone();
        let running = StoppingOnDrop(context.stage.clone());
        let ended = self.tokio.block_on(async { crate::run(context, self.metrics).await });
        drop(running);
        if ended.is_ok() {
            tracing::info!("the node has stopped");
        }
        // Wait only a limited time for the remaining tasks. The important ones have already stopped, and one
        // that hangs must not keep the process from exiting.
        self.tokio.shutdown_timeout(stop_timeout());
        match ended {
            Err(NodeError::Restart(_)) if asked_to_stop.is_cancelled() => Ok(()),
            Err(NodeError::Examine(failure)) if asked_to_stop.is_cancelled() => {
                Err(NodeError::TaskFailed(failure.to_string()))
            }
            Err(NodeError::Restart(reason)) => {
                tracing::info!("{reason}, so it starts again");
                Err(NodeError::Restart(reason))
            }
            ended => ended,
        }
    }
}

/// Tells the host that the node is stopping, also after a failed start or a panic. That must precede the end
/// of the runtime, which can hang on the disk.
struct StoppingOnDrop(watch::Sender<Stage>);

impl Drop for StoppingOnDrop {
    fn drop(&mut self) {
        self.0.send_replace(Stage::Stopping);
    }
}

fn builder(threads: Option<u16>) -> Builder {
    let has_few_cores =
        std::thread::available_parallelism().is_ok_and(|count| count.get() <= ONE_THREAD_CORES_MAX_COUNT);
    let mut builder = Builder::new_multi_thread();
    match threads.or(has_few_cores.then_some(1)) {
        Some(1) => builder = Builder::new_current_thread(),
        Some(count) => {
            builder.worker_threads(count.into());
        }
        None => {}
    }
    builder
}
