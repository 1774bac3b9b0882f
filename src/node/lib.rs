//! Runs one Aspen node: starts its components in order, and stops them in reverse order.
//!
//! Nothing is opened until the configuration has been validated, and no port is opened until the data
//! directory is locked. If a task fails permanently, the node exits with the reason.

mod auto_tls;
mod check;
pub mod config;
pub mod data_dir;
mod declaration;
mod endpoint;
mod entry;
mod error;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzz;
#[cfg(feature = "hiqlite")]
mod hiqlite;
mod host;
mod listed;
pub mod logging;
mod medium;
mod member_record;
mod memory;
pub mod metrics;
#[cfg(feature = "offline-commands")]
pub mod offline;
pub mod os;
mod peer_api;
mod ports;
mod readiness;
mod reload;
mod restart;
mod runtime;
mod secret_check;
mod stage;
mod startup;
pub mod supervisor;
mod tasks;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_api::{Api, ApiState, ClientListener, ClientPort};
use aspen_cluster::comparison::Comparison;
use aspen_cluster::turns;
use aspen_model::{RestartTurn, limits};
use aspen_raft::RaftHandle;
use aspen_raft::backend::ClusterController;
use aspen_raft::consensus::start::RaftStartError;
use aspen_service::members::RaftCluster;
use aspen_store::files::disk::METADATA_FILE;
use aspen_store::integrity::scrub::Scrubber;
use aspen_store::metadata::Metadata;
pub use aspen_transport::network::identity;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

pub use self::check::check_start;
use self::data_dir::Presence;
pub use self::error::NodeError;
use self::host::ProcessHost;
use self::logging::LogControl;
use self::medium::Medium;
pub use self::medium::MediumError;
use self::os::signals::Stop;
use self::os::systemd::Systemd;
use self::readiness::Readiness;
use self::reload::Reload;
pub use self::reload::{ProgramReloads, SettingsSource};
use self::restart::Restart;
pub use self::runtime::NodeRuntime;
pub use self::stage::{Ports, Stage};
pub use self::startup::banner::Banner;
use self::startup::resources::{Listeners, Resources};
use self::startup::services::StartedServices;
use self::supervisor::Supervision;
use self::tasks::Tasks;
use self::tasks::list::Member;
use crate::config::{Loaded, Storage};
use crate::metrics::Metrics;
pub use aspen_service::replica::standing::Standing;

/// What runs a node. Advice to the operator depends on it, because each host has its own commands.
#[derive(Clone, Copy)]
pub enum Host {
    /// The process `aspen-node`.
    AspenNode,
    /// A user's program that embeds the node.
    Program,
}

/// What the [`Host`] of a node passes to each start.
pub struct HostContext {
    /// Controls the process's log filter, and keeps its recent warnings and errors.
    pub logs: LogControl,
    /// Called with the startup banner once the node's ports are open, if it has a client port.
    pub announce: fn(&Banner),
    /// Where the node publishes its stage.
    pub stage: watch::Sender<Stage>,
    /// By this the host asks the node to stop.
    pub stop: Stop,
    /// The settings of the node.
    pub settings: Loaded,
    /// Reads the settings again when a reload is requested.
    pub source: SettingsSource,
    /// The error that ended the previous run, if that was a [`NodeError::Examine`]: a failure that corrupt
    /// data may have caused. This start then examines the data directory.
    pub failure: Option<String>,
}

/// Runs a node until a stop is requested or a task fails permanently.
fn run(context: HostContext, metrics: Metrics) -> LocalBoxFuture<'static, Result<(), NodeError>> {
    aspen_raft::ticks::align();
    // Report the initial settings as applied, as if a reload had succeeded. This creates the gauge
    // `aspen_reload_is_refused` and the reload result file, so that both exist before the first reload.
    context.source.finish();
    let readiness = Readiness::start(context.stop.asked.clone(), context.source.unapplied.subscribe());
    #[cfg(feature = "hiqlite")]
    if context.settings.config.control_backend == crate::config::ControlBackend::Hiqlite {
        return Box::pin(hiqlite::run(context, metrics, readiness));
    }
    let config = context.settings.config.clone();
    Box::pin(run_on_raft(context, metrics, readiness).map(move |ended| match ended {
        Err(NodeError::Stopped) => Ok(()),
        Err(error) if config.heals() && error.may_be_corruption(&config.data_dir) => {
            Err(NodeError::Examine(Box::new(error)))
        }
        ended => ended,
    }))
}

async fn run_on_raft(context: HostContext, metrics: Metrics, readiness: Readiness) -> Result<(), NodeError> {
    let stop = context.stop.clone();
    let stage = context.stage.clone();
    let announce = context.announce;
    // Give the background tasks a cancellation token separate from `stop`. They must keep running after a
    // stop request, while the node transfers leadership.
    let tasks_stop = CancellationToken::new();
    let tls_settings = Banner::tls_settings(&context.settings);
    let node = match (
        context.failure.is_some(),
        Box::pin(Node::start(context, metrics, tasks_stop.clone())).await,
    ) {
        (_, Err(error @ (NodeError::Stopped | NodeError::Restart(_)))) | (false, Err(error)) => {
            return Err(error);
        }
        // The node has already restarted once to examine its data directory, and the start still
        // failed. Return `Examined`, so that it does not restart and examine the directory again.
        (true, Err(error)) => return Err(NodeError::Examined(Box::new(error))),
        (_, Ok(node)) => node,
    };
    readiness.started(&node.api);
    node.banner(tls_settings).iter().for_each(announce);
    stage.send_replace(Stage::Up(Box::new(Ports {
        peer: node.resources.endpoint.own_peer(),
        in_process: node.in_process.clone(),
        readiness,
        runtime: tokio::runtime::Handle::current(),
    })));
    os::systemd::ready(&node.running.cluster.status());
    tokio::select! {
        () = node.await_stop(&stop) => {
            os::systemd::stopping();
            tokio::select! {
                biased;
                () = stop.with_cluster.cancelled() => {}
                () = node.running.services.transfer.transfer_before_stop() => {}
                () = tasks_stop.cancelled() => {}
            }
        }
        // If a task has failed or the node wants to restart, do not tell systemd that the node is stopping.
        // The process may re-execute its binary and keep running, but after that notification systemd would
        // end the unit.
        () = tasks_stop.cancelled() => {}
        _ = node.restart.0.wait() => {}
    }
    stage.send_replace(Stage::Stopping);
    node.stop(&tasks_stop).await
}

/// The components of a running node.
struct Node {
    resources: Resources,
    running: StartedServices,
    api: Arc<ApiState>,
    /// Takes the connections of the program that embeds the node.
    in_process: mpsc::Sender<DuplexStream>,
    turn: watch::Sender<Option<RestartTurn>>,
    /// Checks that the data directory still exists. It is `None` for an in-memory node, which loses no data
    /// if the directory is removed.
    presence: Option<Presence>,
    supervision: Supervision,
    scrubber: Scrubber,
    restart: Restart,
    /// Cancelling this makes the client port stop accepting requests and finish those in flight.
    http_stop: CancellationToken,
    /// Cancelled once the client port has finished its requests in flight, after `http_stop` was cancelled.
    drained: CancellationToken,
    #[cfg(test)]
    started: startup::raft::StartedRaft,
}

impl Node {
    async fn start(
        context: HostContext,
        metrics: Metrics,
        stop: CancellationToken,
    ) -> Result<Self, NodeError> {
        let interrupted = Box::pin(async {
            let reloaded =
                context.stop.asked.run_until_cancelled(context.source.asked_with_valid_settings()).await;
            reloaded.map_or(NodeError::Stopped, |()| NodeError::Restart(reload::RELOADED))
        });
        let (resources, listeners) = Box::pin(Resources::prepare(&context, interrupted)).await?;
        let endpoint = resources.endpoint.clone();
        let node = Self::start_on(resources, listeners, context, metrics, stop).await;
        if node.is_err() {
            endpoint.close().await;
        }
        node
    }

    /// Starts Raft, the services, the peer port, the background tasks and the client port, in this order.
    async fn start_on(
        resources: Resources,
        mut listeners: Listeners,
        HostContext { logs, settings, source, stop: asked_to_stop, .. }: HostContext,
        metrics: Metrics,
        stop: CancellationToken,
    ) -> Result<Self, NodeError> {
        let Resources { config, data_dir, metadata, .. } = &resources;
        let started = startup::raft::start(&resources).await?;
        let supervision = Supervision::start(stop.clone()).await?;
        let settings_at_start = Arc::new(settings.clone());
        let settings = Arc::new(Mutex::new(settings));
        let turn = watch::Sender::new(None);
        let host = ProcessHost {
            logs: logs.clone(),
            settings: settings.clone(),
            metrics: metrics.clone(),
            data_dir: data_dir.path().to_owned(),
            members: resources.members.subscribe(),
            access: resources.access.clone(),
            auto_tls: config.auto_tls,
            tls: resources.tls.clone(),
            listing: Arc::default(),
            asked_to_stop: asked_to_stop.now,
            turn: turn.subscribe(),
        };
        let running = startup::services::start(&resources, &started, &supervision, host).await?;
        let StartedServices { services, cluster, .. } = &running;

        // Give the client port its own stop token, so that it can stop first, while the tasks that answer its
        // requests still run.
        let http_stop = stop.child_token();
        let drained = CancellationToken::new();
        let tasks = Tasks { supervision: &supervision, stop: &stop, http_stop: &http_stop };
        let (in_process, opened) = mpsc::channel(1);
        listeners.client.push(ClientListener::InProcess(opened));
        let (port, tunnels) = ClientPort::new(listeners.client, resources.tls.clone());
        let restart = Restart::default();
        let sessions =
            ports::serve_peers(&tasks, &resources, &started, &running, tunnels, listeners.relay, &restart)?;
        let api = ports::api_state(&resources, &started, &running, &metrics, http_stop.clone());

        let is_on_disk = matches!(resources.medium, Medium::DataDir);
        let presence = is_on_disk.then(|| Presence::of(data_dir.path(), METADATA_FILE)).transpose()?;
        let scrubber = started.scrubber.clone();
        let reload = Reload {
            metadata: metadata.clone(),
            members: resources.members.clone(),
            ticket: resources.ticket.clone(),
            restart: restart.clone(),
            source,
            access: resources.access.clone(),
            tls: resources.tls.clone(),
            service: services.clone(),
            at_start: settings_at_start,
            in_force: settings,
            logs: logs.clone(),
            dialer: started.dialer.clone(),
            cluster: cluster.clone(),
        };
        let client_api = Api::new(api.clone());
        let member = Member {
            resources: &resources,
            started: &started,
            services,
            cluster,
            api: &api,
            client_api: &client_api,
            agents: running.agents.clone(),
            comparison: Comparison {
                actors: running.actors.clone(),
                cluster: cluster.clone(),
                raft: started.raft.clone(),
            },
            sessions,
            metrics,
            reload,
            presence: presence.clone(),
            systemd: Systemd::find(Some(started.raft.clone()), cluster.clone(), logs),
        };
        tasks::list::start(&tasks, &member);
        if is_on_disk && !config.is_disposable {
            let handles = (config.clone(), started.raft.clone(), started.consensus.clone());
            tasks.once("member-record", &handles, member_record::maintain);
        }
        if let Some(obstacle) = &resources.obstacle {
            tracing::warn!("{obstacle}");
        } else if config.starts_alone() && resources.ticket.is_none() {
            bootstrap_if_new(&started.raft, metadata, cluster).await?;
        }
        // Start serving clients last, so that no request is refused just because the cluster was not
        // bootstrapped yet. Clients that connected earlier have been waiting in the listen backlog.
        tasks.http(port, listeners.metrics, client_api, drained.clone());
        let api = Arc::new(api);
        Ok(Self {
            resources,
            running,
            api,
            in_process,
            turn,
            presence,
            supervision,
            scrubber,
            restart,
            http_stop,
            drained,
            #[cfg(test)]
            started,
        })
    }

    /// Waits until the node should begin to shut down, and then cancels `stop.now`. If a restart was
    /// requested rather than a plain stop, this first waits for the node's turn, so that voters restart one
    /// at a time.
    async fn await_stop(&self, stop: &Stop) {
        stop.asked.cancelled().await;
        let findings = &self.running.services.replica.findings;
        let turn = turns::wait(&*self.api.cluster, &*self.api.agents, findings, &self.turn);
        stop.now.run_until_cancelled(turn).await;
        stop.now.cancel();
    }

    fn banner(&self, tls_settings: Option<PathBuf>) -> Option<Banner> {
        let Resources { config, data_dir, endpoint, http_addr, ticket, founders, obstacle, .. } =
            &self.resources;
        Some(Banner {
            peer: endpoint.own_peer(),
            name: Some(self.running.services.replica.declarations.own().name),
            http_addr: (*http_addr)?,
            token_file: config.http_token_path(),
            login: Banner::login_flags(config),
            tls_flags: Banner::tls_flags(config),
            tls_settings,
            auto_tls_secret: config.cluster_secret_path().filter(|_| config.auto_tls),
            data_dir: data_dir.path().to_owned(),
            status: self.running.cluster.status(),
            in_memory: config.storage == Storage::Memory,
            makes_no_cluster: founders.is_some() || ticket.is_some() || obstacle.is_some(),
            hiqlite: None,
        })
    }

    async fn stop(self, tasks_stop: &CancellationToken) -> Result<(), NodeError> {
        let limit = stop_timeout();
        self.http_stop.cancel();
        if tokio::time::timeout(limit, self.drained.cancelled()).await.is_err() {
            tracing::warn!("requests were still in flight {} ms after shutdown began", limit.as_millis());
        }
        tasks_stop.cancel();
        self.supervision.stop().await;
        self.resources.endpoint.close().await;
        match self.supervision.failure() {
            Some(reason) => {
                // If the data directory has disappeared, report that as the cause, whichever task failed
                // first.
                self.presence.as_ref().map_or(Ok(()), Presence::ensure)?;
                match self.scrubber.damage().now_or_never() {
                    Some(found) if found.is_corruption() => Err(NodeError::Corrupt(reason.to_owned())),
                    _ => Err(NodeError::TaskFailed(reason.to_owned())),
                }
            }
            None => self.restart.0.get().map_or(Ok(()), |reason| Err(NodeError::Restart(reason))),
        }
    }
}

/// The timeout for one step of the node's shutdown, such as finishing the requests in flight.
fn stop_timeout() -> Duration {
    Duration::from_millis(limits::STOP_TIMEOUT_MS)
}

/// Bootstraps a single-node cluster, but only if this node belongs to no cluster yet and knows no peers.
pub(crate) async fn bootstrap_if_new(
    raft: &RaftHandle,
    metadata: &Metadata,
    cluster: &RaftCluster,
) -> Result<(), NodeError> {
    // Ask Raft itself whether it is initialized, because right after a start its metrics do not show that
    // yet.
    let is_new = !raft.is_initialized().await.map_err(RaftStartError::from)?;
    if is_new && metadata.peers().is_empty() {
        cluster.init().await.map_err(NodeError::Bootstrap)?;
    }
    Ok(())
}
