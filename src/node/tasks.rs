//! Runs the tasks of a node under its supervisor. The submodule `list` starts the background tasks of a Raft
//! member.

mod certificate_check;
pub(crate) mod list;
mod peers;
mod presence;
mod scrub_schedule;
mod self_check;

use std::sync::Arc;

use aspen_api::{Api, ClientPort};
use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::supervisor::{Supervision, Task, TaskResult};
use crate::supervisor::{TASK_RESTART_PAUSE_MAX_MS, TASK_RESTARTS_WINDOW_MS};

/// The most restarts of a task within [`TASK_RESTARTS_WINDOW_MS`]. After one more failure, the node exits.
const TASK_RESTARTS_MAX_COUNT: usize = 5;

const _: () = assert!(TASK_RESTART_PAUSE_MAX_MS * (TASK_RESTARTS_MAX_COUNT as u64) < TASK_RESTARTS_WINDOW_MS);

/// Starts tasks under a supervisor.
pub(super) struct Tasks<'a> {
    pub supervision: &'a Supervision,
    pub stop: &'a CancellationToken,
    /// Cancelled to stop the HTTP server. It is separate from `stop`, so that the server can end before the
    /// other tasks.
    pub http_stop: &'a CancellationToken,
}

impl Tasks<'_> {
    /// Runs a task whose failure makes the node exit. The task must end by itself when the node stops.
    pub fn serve(&self, name: &'static str, task: impl Future<Output = TaskResult> + Send + 'static) {
        self.supervision.run(Task::vital(name, task));
    }

    /// Runs a task whose failure makes the node exit. Unlike with [`Self::serve`], the task need not end by
    /// itself: it is dropped when the node stops.
    pub fn vital(&self, name: &'static str, task: impl Future<Output = TaskResult> + Send + 'static) {
        let stop = self.stop.clone();
        self.serve(name, async move { stop.run_until_cancelled(task).await.unwrap_or(Ok(())) });
    }

    /// Starts the task that serves the client port. If `metrics` is given, a second task serves health probes
    /// and metrics on that listener. During shutdown, `drained` is cancelled once the last reply to a client
    /// has been sent.
    pub fn http(&self, port: ClientPort, metrics: Option<TcpListener>, api: Api, drained: CancellationToken) {
        if let Some(listener) = metrics {
            self.vital("metrics-port", aspen_api::serve_metrics(listener, api.clone()).map(|_| Ok(())));
        }
        let http_stop = self.http_stop.clone();
        let stop = self.stop.clone();
        let serve = async move {
            // The guard cancels `drained` even if the server panics.
            let drained = drained.drop_guard();
            aspen_api::serve(port, api, http_stop).await;
            drop(drained);
            // Keep this task alive until the node stops, because the supervisor treats a task that ends
            // earlier as failed.
            stop.cancelled().await;
            Ok(())
        };
        self.serve("http", serve);
    }

    /// Runs `run` with a clone of `handle`, as a background task that should loop until the node stops. If
    /// the task returns or panics, the supervisor restarts it. After too many restarts, the node exits.
    pub fn keep<H, R>(&self, name: &'static str, handle: &H, run: impl Fn(H) -> R + Send + Sync + 'static)
    where
        H: Clone + Send + Sync + 'static,
        R: Future<Output = ()> + Send + 'static,
    {
        self.keep_fallible(name, handle, move |handle| run(handle).boxed().map(Ok));
    }

    /// Runs a background loop that may return an error. As with [`Self::keep`], the supervisor restarts the
    /// loop if it ends, and the node exits after too many restarts.
    pub fn keep_fallible<H, R>(
        &self,
        name: &'static str,
        handle: &H,
        run: impl Fn(H) -> R + Send + Sync + 'static,
    ) where
        H: Clone + Send + Sync + 'static,
        R: Future<Output = Result<(), anyhow::Error>> + Send + 'static,
    {
        let handle = handle.clone();
        self.housekeeping(name, Arc::new(move || run(handle.clone()).boxed()));
    }

    /// Runs a task that is restarted only if it panics, not when it returns. Such a task returns either
    /// because its work is done, or because Raft has stopped, which the Raft actor reports.
    pub fn once<H, R>(&self, name: &'static str, handle: &H, run: impl Fn(H) -> R + Send + Sync + 'static)
    where
        H: Clone + Send + Sync + 'static,
        R: Future + Send + 'static,
    {
        self.keep_fallible(name, handle, move |handle| run(handle).boxed().map(drop).then(|()| pending()));
    }

    fn housekeeping(
        &self,
        name: &'static str,
        run: Arc<dyn Fn() -> BoxFuture<'static, TaskResult> + Send + Sync>,
    ) {
        let stop = self.stop.clone();
        self.supervision.run(Task::restarted(name, TASK_RESTARTS_MAX_COUNT, move || {
            let stop = stop.clone();
            let run = run.clone();
            async move { stop.run_until_cancelled(run()).await.unwrap_or(Ok(())) }
        }));
    }
}
