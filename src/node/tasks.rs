//! The parts of a node that run under its supervisor.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aspen_raft::RaftHandle;
use aspen_raft::backend::ClusterController;
use aspen_raft::consensus::{observe, snapshot_policy};
use aspen_raft::service::disk::{monitor, reclaim};
use aspen_raft::service::membership::{addresses, join, removal};
use aspen_raft::service::{KvService, compactor, leases};
use aspen_store::integrity::scrub::Scrubber;
use aspen_store::limits::SCRUB_STEP_MAX_BYTES;
use aspen_store::metadata::Metadata;
use aspen_store::state::StateReader;
use aspen_store::wal::DiskLogReader;
use futures::StreamExt;
use futures::future::pending;
use openraft::async_runtime::WatchReceiver;
use tokio::net::TcpListener;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::data_dir::{self, DataDirError, Presence};
use super::reload::Reload;
use super::supervisor::{Part, Supervision};
use crate::bootstrap::auto;
use crate::bootstrap::join::ComeIn;
use crate::bootstrap::static_cluster::StaticStart;
use crate::metrics::{Metrics, gauges};
use crate::os::systemd::Systemd;
use crate::supervisor::{PART_RESTART_PAUSE_MAX_MS, PART_RESTARTS_WINDOW_MS};
use aspen_cluster::connections::Connections;
use aspen_transport::Transport;
use aspen_transport::handlers::Handlers;
use aspen_transport::ticket::node::NodeTicket;
use aspen_transport::wire::members::Members;

/// Pause between two looks whether the data directory is still there: what a node acknowledges in between may be lost
/// on this member.
const PRESENCE_CHECK_INTERVAL_MS: u64 = 1_000;

/// Pause before a node's ticket is written again to a disk that had no room for it.
const ENDPOINT_FILE_RETRY_MS: u64 = 1_000;

/// Restarts of a part within [`PART_RESTARTS_WINDOW_MS`]. One more failure ends the node.
const PART_RESTARTS_MAX_COUNT: usize = 5;

/// Time from the start to the first scrub, which checks what the open has not checked. By then the node has
/// caught up.
const SCRUB_FIRST_AFTER_S: u64 = 60;

/// Bytes that a scrub reads in a second: a tenth of what the slowest disk in use reads, and a few percent of
/// one core. A store of 1 GiB takes about four minutes.
const SCRUB_MAX_BYTES_PER_SECOND: u64 = 4 * 1024 * 1024;

/// Bytes that the first scrub reads in a second. It is the first check of a state that was too large to be
/// checked at the start, and takes half a minute for 1 GiB.
const SCRUB_FIRST_MAX_BYTES_PER_SECOND: u64 = 32 * 1024 * 1024;

const _: () = assert!(SCRUB_STEP_MAX_BYTES as u64 <= SCRUB_MAX_BYTES_PER_SECOND);
const _: () = assert!(SCRUB_MAX_BYTES_PER_SECOND <= SCRUB_FIRST_MAX_BYTES_PER_SECOND);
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

    /// Learns the URLs that members advertise, and keeps them for the next start.
    pub fn client_urls(&self, api: aspen_api::ApiState, dir: PathBuf) {
        self.housekeeping("client-urls", move || {
            let (api, dir) = (api.clone(), dir.clone());
            async move { Ok(api.client_urls.keep_known(&*api.agents, &*api.cluster, dir).await?) }
        });
    }

    /// Lets local reads in once the state has caught up with the log.
    pub fn recovery(&self, service: KvService) {
        self.housekeeping("recovery", move || {
            let service = service.clone();
            async move {
                service.recover().await;
                pending().await
            }
        });
    }

    /// Revokes leases that have expired.
    pub fn leases(&self, service: KvService) {
        self.housekeeping("leases", move || {
            let service = service.clone();
            async move {
                leases::expire(service).await;
                Ok(())
            }
        });
    }

    /// Compacts the history.
    pub fn history(&self, service: KvService, keep_revisions: Option<u64>) {
        self.housekeeping("history", move || {
            let service = service.clone();
            async move {
                match keep_revisions {
                    Some(revisions) => compactor::keep_bounded(service, revisions).await,
                    None => compactor::keep_recent(service).await,
                }
                Ok(())
            }
        });
    }

    /// Watches the disk, and keeps the leadership away from one that is not well.
    pub fn disk(&self, service: KvService) {
        self.housekeeping("disk", move || {
            let service = service.clone();
            async move {
                monitor::watch(service).await;
                Ok(())
            }
        });
    }

    /// Gives disk space back while there is too little.
    pub fn room(&self, service: KvService) {
        self.housekeeping("room", move || {
            let service = service.clone();
            async move {
                reclaim::make(service).await;
                Ok(())
            }
        });
    }

    /// Makes snapshots when the log has grown by so many entries or bytes.
    pub fn log_bounds(&self, raft: RaftHandle, reader: StateReader, every_entries: u64, every_bytes: u64) {
        self.housekeeping("log-bounds", move || {
            let bounded =
                snapshot_policy::keep_bounded(raft.clone(), reader.clone(), every_entries, every_bytes);
            async move {
                // Raft has ended; its actor says why.
                bounded.await.ok();
                pending().await
            }
        });
    }

    /// Lets members in and cuts former members off.
    pub fn membership(&self, raft: RaftHandle, transport: Transport) {
        self.housekeeping("membership", move || follow_membership(raft.clone(), transport.clone()));
    }

    /// Logs who leads.
    pub fn leaders(&self, raft: RaftHandle) {
        self.housekeeping("leaders", move || {
            let logged = observe::log_leaders(raft.clone());
            async move {
                logged.await;
                pending().await
            }
        });
    }

    /// Warns who runs a node that would found a second cluster.
    pub fn founder(&self, raft: RaftHandle) {
        self.housekeeping("founder", move || {
            let warned = auto::warn_once_there_are_others(raft.clone());
            async move {
                // Either all is said, or Raft has ended; its actor says why.
                warned.await.ok();
                pending().await
            }
        });
    }

    /// Keeps an actor session with each member.
    pub fn sessions(&self, connections: Connections) {
        self.housekeeping("sessions", move || {
            let connections = connections.clone();
            async move {
                connections.run().await;
                Ok(())
            }
        });
    }

    /// Asks the members about nodes that are not known here.
    pub fn vouching(&self, transport: Transport) {
        self.housekeeping("vouching", move || {
            let transport = transport.clone();
            async move {
                transport.ask_members().await;
                Ok(())
            }
        });
    }

    /// Notices that this node was removed.
    pub fn removal(&self, service: KvService) {
        self.housekeeping("removal", move || {
            let service = service.clone();
            async move {
                removal::watch(service).await;
                Ok(())
            }
        });
    }

    /// Gives nodes that have come in and caught up their vote.
    pub fn promotion(&self, service: KvService) {
        self.housekeeping("promotion", move || {
            let service = service.clone();
            async move {
                join::promote(service).await;
                Ok(())
            }
        });
    }

    /// Asks to be made a member until this node is one.
    pub fn come_in(&self, come_in: ComeIn, transport: Transport, raft: RaftHandle, metadata: Metadata) {
        self.housekeeping("come-in", move || {
            let asked = come_in.clone().become_member(transport.clone(), raft.clone(), metadata.clone());
            async move {
                asked.await;
                pending().await
            }
        });
    }

    /// Founds a cluster with the nodes that the configuration names.
    pub fn static_start(&self, start: StaticStart) {
        self.housekeeping("static-start", move || {
            let start = start.clone();
            async move {
                start.run().await;
                pending().await
            }
        });
    }

    /// Writes known peers down, for the next start.
    pub fn peers(&self, transport: Transport, metadata: Metadata) {
        self.housekeeping("peers", move || save_peers(transport.clone(), metadata.clone()));
    }

    /// Tells all other nodes where this one is, and moves connections to them off the relay.
    pub fn whereabouts(&self, transport: Transport) {
        self.housekeeping("whereabouts", move || {
            let transport = transport.clone();
            async move {
                tokio::join!(transport.keep_in_touch(), transport.move_off_relay());
                Ok(())
            }
        });
    }

    /// Has the membership say where its nodes are, while this node leads.
    pub fn addresses_of_members(&self, service: KvService) {
        self.housekeeping("addresses-of-members", move || {
            let service = service.clone();
            async move {
                addresses::keep_noted(service).await;
                Ok(())
            }
        });
    }

    /// Keeps the ticket in the data directory up to date.
    pub fn endpoint_file(&self, transport: Transport, dir: PathBuf) {
        self.housekeeping("endpoint-file", move || {
            let (transport, dir) = (transport.clone(), dir.clone());
            async move {
                let mut moves = transport.own_moves();
                loop {
                    let (dir, ticket) = (dir.clone(), NodeTicket(transport.own_peer()).to_string());
                    let write = move || data_dir::write_endpoint_file(&dir, &ticket);
                    match tokio::task::spawn_blocking(write).await? {
                        // Nothing but this file depends on it.
                        Err(DataDirError::Full { .. }) => {
                            tokio::time::sleep(Duration::from_millis(ENDPOINT_FILE_RETRY_MS)).await;
                        }
                        written => {
                            written?;
                            moves.next().await;
                        }
                    }
                }
            }
        });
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
        self.supervision.run(Part::vital("the data directory", watch));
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
        self.supervision.run(Part::vital("the disk", watch));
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
        self.supervision.run(Part::vital("the progress on disk", watch));
    }

    /// Looks for damage, again and again.
    pub fn scrub(&self, scrubber: Scrubber, interval: Duration) {
        self.housekeeping("scrub", move || scrub(scrubber.clone(), interval));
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

async fn scrub(scrubber: Scrubber, interval: Duration) -> Result<(), anyhow::Error> {
    let mut pause = interval.min(Duration::from_secs(SCRUB_FIRST_AFTER_S));
    // A large state was not checked at the start: the first pass makes up for that.
    let mut bytes_per_second = SCRUB_FIRST_MAX_BYTES_PER_SECOND;
    loop {
        tokio::time::sleep(pause).await;
        pause = interval;
        let mut pass = scrubber.begin();
        loop {
            let scrubber = scrubber.clone();
            let stepped = tokio::task::spawn_blocking(move || {
                let read = scrubber.step(&mut pass);
                (pass, read)
            });
            let read;
            (pass, read) = stepped.await?;
            match read {
                Ok(Some(bytes)) => {
                    // Keeps the scrub within its budget.
                    tokio::time::sleep(Duration::from_micros(bytes * 1_000_000 / bytes_per_second)).await;
                }
                Ok(None) => break,
                // The part that waits for damage has the word.
                Err(_) => pending().await,
            }
        }
        bytes_per_second = SCRUB_MAX_BYTES_PER_SECOND;
        let (tally, took) = (pass.tally(), pass.duration());
        tracing::info!(records = tally.records, blocks = tally.blocks, ?took, "searched the disk for damage");
    }
}

async fn follow_membership(raft: RaftHandle, transport: Transport) -> Result<(), anyhow::Error> {
    // Not all metrics: those change with every entry.
    let mut metrics = raft.server_metrics();
    let mut last = None;
    // The entry of a membership that the state may not have yet.
    let mut awaited = None;
    loop {
        let membership = metrics.borrow_watched().membership_config.clone();
        if last.as_ref() != Some(&membership) {
            transport.cut_off(&transport.book().set_members(Members::of(&membership)));
            awaited = membership.log_id().map(|log_id| log_id.index);
            last = Some(membership);
        }
        tokio::select! {
            changed = metrics.changed() => {
                if changed.is_err() {
                    // Raft has ended; its actor says why.
                    pending::<()>().await;
                }
            }
            told = transport.learn_of_former_members(awaited.unwrap_or_default()), if awaited.is_some() => {
                told?;
                awaited = None;
            }
        }
    }
}

async fn save_peers(transport: Transport, metadata: Metadata) -> Result<(), anyhow::Error> {
    let mut changes = transport.book().changes();
    let mut saved = (metadata.peers(), metadata.once_members());
    loop {
        let known = (transport.book().to_keep(), transport.book().once_members());
        if known != saved {
            let (metadata, (peers, once_members)) = (metadata.clone(), known.clone());
            tokio::task::spawn_blocking(move || metadata.save_peers(&peers, &once_members)).await??;
            saved = known;
        }
        changes.changed().await?;
    }
}
