//! The parts of a node that run under its supervisor.

pub(crate) mod list;
mod peers;
mod scrub_schedule;

use std::sync::Arc;
use std::time::Duration;

use aspen_raft::RaftHandle;
use aspen_raft::backend::ClusterController;
use aspen_store::integrity::scrub::Scrubber;
use aspen_store::state::StateReader;
use aspen_store::wal::DiskLogReader;
use futures::FutureExt;
use futures::future::pending;
use tokio::net::TcpListener;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::data_dir::Presence;
use super::reload::Reload;
use super::supervisor::{Part, Supervision};
use crate::metrics::{Metrics, gauges};
use crate::os::systemd::Systemd;
use crate::supervisor::{PART_RESTART_PAUSE_MAX_MS, PART_RESTARTS_WINDOW_MS};
use aspen_transport::Transport;
use aspen_transport::handlers::Handlers;

/// Pause between two looks whether the data directory is still there: what a node acknowledges in between may be lost
/// on this member.
const PRESENCE_CHECK_INTERVAL_MS: u64 = 1_000;

/// Restarts of a part within [`PART_RESTARTS_WINDOW_MS`]. One more failure ends the node.
const PART_RESTARTS_MAX_COUNT: usize = 5;

const _: () = assert!(PART_RESTART_PAUSE_MAX_MS * (PART_RESTARTS_MAX_COUNT as u64) < PART_RESTARTS_WINDOW_MS);

/// Starts parts under a supervisor.
pub(super) struct Parts<'a> {
    pub supervision: &'a Supervision,
    pub stop: &'a CancellationToken,
    /// Ends the HTTP server before the rest.
    pub http_stop: &'a CancellationToken,
}

impl Parts<'_> {
    /// Answers other nodes.
    pub fn transport(&self, transport: Transport, handlers: Handlers) {
        let stop = self.stop.clone();
        let serve = async move { Ok(transport.serve(handlers, stop).await?) };
        self.supervision.run(Part::vital("transport", serve));
    }

    /// Carries what others say to each other.
    pub fn relay(&self, transport: Transport, listener: TcpListener) {
        let stop = self.stop.clone();
        let serve = async move {
            transport.serve_relay(listener, stop).await;
            Ok(())
        };
        self.supervision.run(Part::vital("relay", serve));
    }

    /// Answers clients; `drained` is cancelled when the last answer is out.
    pub fn http(&self, port: aspen_api::ClientPort, api: aspen_api::Api, drained: CancellationToken) {
        let (http_stop, stop) = (self.http_stop.clone(), self.stop.clone());
        let serve = async move {
            // Also when the server panics.
            let drained = drained.drop_guard();
            aspen_api::serve(port, api, http_stop).await;
            drop(drained);
            // A part that ends before the others would be taken for one that failed.
            stop.cancelled().await;
            Ok(())
        };
        self.supervision.run(Part::vital("http", serve));
    }

    /// Answers probes and scrapers on their own port, if there is one.
    pub fn metrics_port(&self, listener: Option<TcpListener>, api: aspen_api::Api) {
        let Some(listener) = listener else { return };
        let stop = self.stop.clone();
        let serve = async move {
            stop.run_until_cancelled(aspen_api::serve_metrics(listener, api)).await;
            Ok(())
        };
        self.supervision.run(Part::vital("metrics-port", serve));
    }

    /// Ends the node when its data directory is gone: nothing that it acknowledges would be kept.
    pub fn presence(&self, presence: Presence) {
        let stop = self.stop.clone();
        let watch = async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(PRESENCE_CHECK_INTERVAL_MS));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while stop.run_until_cancelled(ticks.tick()).await.is_some() {
                let presence = presence.clone();
                let found = tokio::task::spawn_blocking(move || presence.ensure());
                // A hanging file system must not keep the node from its end.
                let Some(found) = stop.run_until_cancelled(found).await else { break };
                found??;
            }
            Ok(())
        };
        self.supervision.run(Part::vital("the data directory check", watch));
    }

    /// Ends the node when its log or its state is damaged on disk.
    pub fn damage(&self, scrubber: Scrubber) {
        let stop = self.stop.clone();
        let watch = async move {
            tokio::select! {
                () = stop.cancelled() => Ok(()),
                damage = scrubber.damage() => Err(damage.into()),
            }
        };
        self.supervision.run(Part::vital("storage", watch));
    }

    /// Has members recognized whose data directory was rolled back, and ends the node if it is this one.
    pub fn rollback(&self, transport: Transport, log: DiskLogReader) {
        let stop = self.stop.clone();
        let watch = async move {
            tokio::select! {
                () = stop.cancelled() => Ok(()),
                Err(set_back) = transport.keep_progress_known(log) => Err(set_back.into()),
                diverged = transport.diverged() => Err(diverged.into()),
            }
        };
        self.supervision.run(Part::vital("the rollback check", watch));
    }

    /// Reads the settings again when it is asked to.
    pub fn reload(&self, reload: Reload) {
        self.housekeeping("reload", move || {
            let reload = reload.clone();
            async move {
                reload.run().await;
                Ok(())
            }
        });
    }

    /// Keeps systemd told.
    pub fn systemd(&self, systemd: Systemd) {
        self.housekeeping("systemd", move || {
            let systemd = systemd.clone();
            async move {
                systemd.keep_told().await;
                Ok(())
            }
        });
    }

    /// Samples the load from clients. The backend hiqlite has no reader, and no watches.
    pub fn activity(&self, figures: Metrics, reader: Option<StateReader>) {
        self.housekeeping("activity", move || {
            let (figures, reader) = (figures.clone(), reader.clone());
            async move { figures.keep_sampling(|| reader.as_ref().map_or(0, StateReader::watch_count)).await }
        });
    }

    /// Keeps the gauges of Raft and of the store up to date.
    pub fn figures(&self, raft: RaftHandle, reader: StateReader, cluster: Arc<dyn ClusterController>) {
        self.housekeeping("figures", move || {
            let (raft, reader, cluster) = (raft.clone(), reader.clone(), cluster.clone());
            async move {
                loop {
                    gauges::publish(&raft, &reader, &cluster.status());
                    tokio::time::sleep(Duration::from_millis(gauges::PUBLISH_INTERVAL_MS)).await;
                }
            }
        });
    }

    /// Runs a loop that never ends by itself, and starts it again if it does.
    pub fn keep<H, R>(&self, name: &'static str, handle: &H, run: impl Fn(H) -> R + Send + Sync + 'static)
    where
        H: Clone + Send + Sync + 'static,
        R: Future<Output = ()> + Send + 'static,
    {
        self.keep_fallible(name, handle, move |handle| run(handle).map(Ok));
    }

    /// The same for a loop that can fail.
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
        self.housekeeping(name, move || run(handle.clone()));
    }

    /// Runs a task that may end: its work is done, or Raft has stopped, which the Raft actor reports.
    pub fn once<H, R>(&self, name: &'static str, handle: &H, run: impl Fn(H) -> R + Send + Sync + 'static)
    where
        H: Clone + Send + Sync + 'static,
        R: Future + Send + 'static,
    {
        self.keep_fallible(name, handle, move |handle| run(handle).map(drop).then(|()| pending()));
    }

    fn housekeeping<F, R>(&self, name: &'static str, run: F)
    where
        F: Fn() -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), anyhow::Error>> + Send + 'static,
    {
        let (stop, run) = (self.stop.clone(), std::sync::Arc::new(run));
        self.supervision.run(Part::restarted(name, PART_RESTARTS_MAX_COUNT, move || {
            let (stop, run) = (stop.clone(), run.clone());
            async move {
                tokio::select! {
                    () = stop.cancelled() => Ok(()),
                    ended = run() => ended,
                }
            }
        }));
    }
}
