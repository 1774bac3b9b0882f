//! One running node: its parts are started in order, and stopped in reverse.
//!
//! Nothing opens before the configuration is valid, no port before the data directory is this node's
//! alone. A part that fails for good ends the node with the reason.

pub mod bootstrap;
pub mod config;
pub mod data_dir;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzz;
#[cfg(feature = "hiqlite")]
mod hiqlite;
mod host;
pub mod identity;
pub mod logging;
mod medium;
pub mod metrics;
pub mod offline;
pub mod os;
mod peer_api;
mod reload;
mod startup;
pub mod supervisor;
mod tasks;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_raft::RaftHandle;
use aspen_raft::consensus::start::RaftStartError;
use aspen_store::metadata::Metadata;
use futures::future::LocalBoxFuture;
use ractor::Actor;
use tokio_util::sync::CancellationToken;

use self::bootstrap::static_cluster::StaticStart;
use self::data_dir::{DataDir, DataDirError, Presence};
pub use self::error::NodeError;
use self::host::ProcessHost;
use self::logging::LogControl;
use self::medium::Medium;
pub use self::medium::MediumError;
use self::os::systemd::Systemd;
use self::peer_api::Exchange;
use self::reload::Reload;
pub use self::reload::SettingsSource;
pub use self::startup::banner::Banner;
use self::startup::resources::Ground;
pub use self::startup::resources::check_secrets;
use self::supervisor::Supervision;
use self::tasks::Parts;
use self::tasks::list::Member;
use crate::config::{Bootstrap, Config, Loaded, Storage};
use crate::metrics::Metrics;
use aspen_api::ApiState;
use aspen_cluster::agent::Agent;
use aspen_cluster::agents::Agents;
use aspen_cluster::connections::Connections;
use aspen_cluster::control_plane::ActorCluster;
use aspen_cluster::legacy::Forwarded;
use aspen_model::limits;
use aspen_raft::actor::RaftActor;
use aspen_raft::backend::ClusterController;
use aspen_raft::service::membership::RaftCluster;
use aspen_raft::service::membership::bootstrap_status::FoundingProgress;
use aspen_raft::service::{KvService, ServiceParts};
use aspen_store::disk::METADATA_FILE;
use aspen_transport::Transport;
use aspen_transport::handlers::Handlers;
use aspen_transport::ticket::node::NodeTicket;
use aspen_transport::tunnel::Tunnels;

/// What a node shares with the rest of its process.
pub struct Surroundings {
    /// The figures of the process.
    pub figures: Metrics,
    /// Its logs.
    pub logs: LogControl,
    /// The settings of the node.
    pub settings: Loaded,
    /// How they are read again.
    pub source: SettingsSource,
}

/// Runs a node until `stop` is cancelled or a part of it fails for good. `announce` is told once its
/// ports are open.
///
/// # Errors
/// [`NodeError`], which says what to do.
pub fn run(
    around: Surroundings,
    stop: CancellationToken,
    announce: fn(&Banner),
) -> LocalBoxFuture<'static, Result<(), NodeError>> {
    #[cfg(feature = "hiqlite")]
    if around.settings.config.control_backend == crate::config::ControlBackend::Hiqlite {
        return Box::pin(hiqlite::run(around, stop, announce));
    }
    // Behind a trait, it is compiled with this crate and not with each program.
    Box::pin(run_on_raft(around, stop, announce))
}

async fn run_on_raft(
    around: Surroundings,
    stop: CancellationToken,
    announce: fn(&Banner),
) -> Result<(), NodeError> {
    // The parts go on while this node, which was told to stop, hands the leadership over.
    let parts_stop = CancellationToken::new();
    let node = Node::start(around, &stop, parts_stop.clone()).await?;
    announce(&node.banner());
    os::systemd::ready(&node.cluster.status());
    tokio::select! {
        () = stop.cancelled() => {
            os::systemd::stopping();
            tokio::select! {
                () = node.service.leave() => {}
                () = parts_stop.cancelled() => {}
            }
        }
        () = parts_stop.cancelled() => os::systemd::stopping(),
    }
    node.stop(&parts_stop).await
}

/// The running parts.
struct Node {
    data_dir: DataDir,
    /// None for a node in memory, which loses no data with its directory.
    presence: Option<Presence>,
    supervision: Supervision,
    transport: Transport,
    cluster: Arc<RaftCluster>,
    service: KvService,
    http_addr: SocketAddr,
    /// Has the HTTP server answer what it has begun, and take nothing new.
    http_stop: CancellationToken,
    /// Cancelled once it has.
    drained: CancellationToken,
    config: Config,
    /// Whether it was given a ticket to join a cluster with.
    joins: bool,
}

impl Node {
    async fn start(
        around: Surroundings,
        asked_to_stop: &CancellationToken,
        stop: CancellationToken,
    ) -> Result<Self, NodeError> {
        let ground = Ground::prepare(around.settings.config.clone(), asked_to_stop).await?;
        let transport = ground.transport.clone();
        let node = Self::start_on(ground, around, stop).await;
        if node.is_err() {
            transport.close().await;
        }
        node
    }

    /// Starts what needs the ground below it.
    async fn start_on(
        ground: Ground,
        around: Surroundings,
        stop: CancellationToken,
    ) -> Result<Self, NodeError> {
        let Ground {
            config,
            data_dir,
            medium,
            metadata,
            transport,
            access,
            tls,
            come_in,
            listener,
            http_addr,
            metrics,
            relay,
        } = ground;
        let Surroundings { figures, logs, settings, source } = around;
        let timings = startup::raft::timings(&config);
        let started =
            startup::raft::start(&config, &medium, &data_dir, &metadata, &transport, timings).await?;
        let supervision = Supervision::start(stop.clone()).await?;
        let (actor, _) = Actor::spawn(None, RaftActor, started.raft.clone()).await?;
        supervision.adopt(actor.get_cell(), "raft");
        let (actors, handler) = ActorCluster::start(transport.clone()).await?;
        supervision.adopt(actors.own.cell(), "the control actor");
        supervision.adopt(actors.server.cell(), "the node server");

        let service = KvService::new(ServiceParts {
            raft: started.raft.clone(),
            operations: RaftActor::operations(actor),
            reader: started.reader.clone(),
            timings,
            forwarder: Arc::new(transport.clone()),
            control: Some(Arc::new(actors.clone())),
            freshness: started.freshness.clone(),
            voters: started.voters,
            disk: started.disk.clone(),
            limits: config.kv.limits(),
        });
        let own = transport.clone();
        let own_peer = Arc::new(move || own.own_peer());
        let cluster = RaftCluster::new(service.clone(), metadata.clone(), own_peer);
        let founding = transport.founders().map(|founders| {
            (
                founders.clone(),
                FoundingProgress::new(format!(
                    "contacting its peers to bootstrap a cluster of nodes {founders}"
                )),
            )
        });
        let cluster = Arc::new(match &founding {
            Some((_, progress)) => cluster.founding(progress.clone()),
            None if metadata.came_in() => cluster.founding(FoundingProgress::new(
                "it was admitted to a cluster with a ticket, and is waiting to be added as a member",
            )),
            None => cluster,
        });
        let settings = Arc::new(Mutex::new(settings));
        let host = ProcessHost {
            logs: logs.clone(),
            settings: settings.clone(),
            figures: figures.clone(),
            data_dir: data_dir.path().to_owned(),
            listing: Arc::default(),
        };
        handler.fill(Arc::new(Agent {
            raft: started.raft.clone(),
            service: service.clone(),
            reader: started.reader.clone(),
            cluster: cluster.clone(),
            transport: transport.clone(),
            host: Box::new(host),
            started: Instant::now(),
            client_urls: config.advertise_client_urls.iter().map(|url| url.as_str().to_owned()).collect(),
        }));
        let agents = Agents::new(actors.clone(), cluster.clone());
        let (sessions, control) = Connections::new(actors.clone());
        let exchange = Arc::new(Exchange::new(transport.clone(), metadata.clone()));

        match data_dir.write_endpoint_file(&NodeTicket(transport.own_peer()).to_string()) {
            // A part of the node tries again.
            Err(full @ DataDirError::Full { .. }) => tracing::warn!("{full}"),
            written => written?,
        }
        let (drained, joins) = (CancellationToken::new(), come_in.is_some());
        // Of its own: clients get their answers while the other parts, which answer them, still run.
        let http_stop = stop.child_token();
        let parts = Parts { supervision: &supervision, stop: &stop, http_stop: &http_stop };
        let (port, connections) = aspen_api::ClientPort::new(listener, tls.clone());
        let handlers = Handlers {
            raft: started.raft.clone(),
            inbox: started.inbox,
            forward: Arc::new(Forwarded { service: service.clone(), own: actors.own }),
            tunnels: Some(Tunnels { service: service.clone(), connections, stopping: http_stop.clone() }),
            freshness: started.freshness,
            reader: started.reader.clone(),
            disk: started.disk,
            control,
        };
        parts.transport(transport.clone(), handlers);
        if let Some(listener) = relay {
            parts.relay(transport.clone(), listener);
        }
        let (iroh, transports) = (transport.clone(), figures.clone());
        let state = ApiState {
            kv: Arc::new(service.clone()),
            service: Some(service.clone()),
            stopping: http_stop.clone(),
            cluster: cluster.clone(),
            peers: exchange,
            agents: Arc::new(agents),
            load: figures.load().clone(),
            render_metrics: {
                let figures = figures.clone();
                Arc::new(move || figures.render())
            },
            render_iroh_metrics: Arc::new(move || {
                transports.render_transport() + &iroh.metrics_text().unwrap_or_default()
            }),
            access: access.clone(),
            host_names: config.host_names(),
            client_urls: Arc::default(),
        };
        let member = Member {
            raft: started.raft.clone(),
            service: service.clone(),
            transport: transport.clone(),
            sessions,
            metadata: metadata.clone(),
            scrubber: started.scrubber.clone(),
            api: state.clone(),
            data_dir: data_dir.path().to_owned(),
        };
        tasks::list::start(&parts, &member, &config);
        if let Some(come_in) = come_in {
            parts.once("come-in", &member, move |Member { transport, raft, metadata, .. }| {
                come_in.clone().become_member(transport, raft, metadata)
            });
        }
        if let Some((founders, progress)) = founding {
            let (transport, raft) = (transport.clone(), started.raft.clone());
            let (metadata, cluster) = (metadata.clone(), cluster.clone());
            let start = StaticStart { transport, raft, metadata, cluster, founders, progress };
            parts.once("static-start", &start, |start| async move { start.run().await });
        }
        parts.rollback(transport.clone(), started.log);
        let presence = if let Medium::Memory(disk) = medium {
            let (raft, dir) = (started.raft.clone(), data_dir.path().to_owned());
            let watch = medium::watch(disk, raft, metadata.node_id(), dir, stop.clone());
            supervision.run(supervisor::Part::vital("in-memory storage", watch));
            None
        } else {
            let presence = Presence::of(data_dir.path(), METADATA_FILE)?;
            parts.presence(presence.clone());
            Some(presence)
        };
        parts.damage(started.scrubber);
        parts.activity(figures, Some(started.reader.clone()));
        parts.figures(started.raft.clone(), started.reader, cluster.clone());
        let book = transport.book().clone();
        parts.reload(Reload {
            source,
            access,
            tls,
            service: service.clone(),
            in_force: settings,
            logs: logs.clone(),
            book,
            cluster: cluster.clone(),
        });
        if let Some(systemd) = Systemd::find(Some(started.raft.clone()), cluster.clone(), logs) {
            parts.systemd(systemd);
        }

        if bootstrap::auto::founds_by_itself(&config, joins) {
            parts.once("founder", &started.raft, bootstrap::auto::warn_once_there_are_others);
            found_if_new(&started.raft, &metadata, &cluster).await?;
        }
        // Early clients wait in the listener's queue until here, so that none is refused by a node about to found a cluster.
        let api = aspen_api::Api::new(state);
        parts.metrics_port(metrics, api.clone());
        parts.http(port, api, drained.clone());

        Ok(Self {
            data_dir,
            presence,
            supervision,
            transport,
            cluster,
            service,
            http_addr,
            http_stop,
            drained,
            config,
            joins,
        })
    }

    fn banner(&self) -> Banner {
        Banner {
            peer: self.transport.own_peer(),
            http_addr: self.http_addr,
            has_tls: self.config.tls_cert.is_some(),
            token_file: self.config.http_token_file.clone(),
            data_dir: self.data_dir.path().to_owned(),
            status: self.cluster.status(),
            in_memory: self.config.storage == Storage::Memory,
            makes_no_cluster: self.config.bootstrap == Bootstrap::Static || self.joins,
            hiqlite: None,
        }
    }

    async fn stop(self, parts_stop: &CancellationToken) -> Result<(), NodeError> {
        let limit = stop_timeout();
        self.http_stop.cancel();
        if tokio::time::timeout(limit, self.drained.cancelled()).await.is_err() {
            tracing::warn!("requests were still in flight {} ms after shutdown began", limit.as_millis());
        }
        parts_stop.cancel();
        self.supervision.stop().await;
        self.transport.close().await;
        match self.supervision.failure() {
            Some(reason) => {
                // Whatever failed first.
                self.presence.as_ref().map_or(Ok(()), Presence::ensure)?;
                Err(NodeError::PartFailed(reason.to_owned()))
            }
            None => Ok(()),
        }
    }
}

/// How long each step of a stop may take.
fn stop_timeout() -> Duration {
    Duration::from_millis(limits::STOP_TIMEOUT_MS)
}

/// Founds a cluster of one, if this node belongs to none and knows no other node.
pub(crate) async fn found_if_new(
    raft: &RaftHandle,
    metadata: &Metadata,
    cluster: &RaftCluster,
) -> Result<(), NodeError> {
    // Raft's metrics do not tell this yet right after a start.
    let is_new = !raft.is_initialized().await.map_err(RaftStartError::from)?;
    if is_new && metadata.peers().is_empty() {
        cluster.init().await.map_err(NodeError::Bootstrap)?;
    }
    Ok(())
}
