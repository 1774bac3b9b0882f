//! Connects the peer port and the client port to the services.

use std::sync::Arc;

use aspen_access::tunneled::Tunneled;
use aspen_api::ApiState;
use aspen_cluster::connections::Connections;
use aspen_cluster::legacy::Forwarded;
use aspen_transport::bootstrap::static_cluster::StaticBootstrap;
use aspen_transport::handlers::Handlers;
use aspen_transport::relay::RelayServer;
use aspen_transport::server::Server;
use aspen_transport::split::watch::{SplitParts, SplitWatch};
use aspen_transport::ticket::node::NodeTicket;
use aspen_transport::tunnel::Tunnels;
use futures::FutureExt;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::bootstrap::by_name::member::{self, NamedMember};
use crate::bootstrap::static_cluster::StaticStart;
use crate::data_dir::DataDirError;
use crate::error::NodeError;
use crate::medium::Medium;
use crate::metrics::Metrics;
use crate::peer_api::Exchange;
use crate::startup::raft::StartedRaft;
use crate::startup::resources::Resources;
use crate::startup::services::StartedServices;
use crate::tasks::Tasks;

/// What background tasks need of the peer port.
pub(crate) struct PeerPort {
    pub sessions: Connections,
    pub static_start: Option<StaticStart>,
}

/// Begins to answer other nodes, and to relay for them if there is a listener for that.
pub(crate) fn serve_peers(
    tasks: &Tasks<'_>,
    Resources { data_dir, endpoint, founders, medium, metadata, members, .. }: &Resources,
    started: &StartedRaft,
    StartedServices { services, cluster, actors, progress, .. }: &StartedServices,
    connections: mpsc::Sender<Tunneled>,
    relay: Option<TcpListener>,
) -> Result<PeerPort, NodeError> {
    match data_dir.write_endpoint_file(&NodeTicket(endpoint.own_peer()).to_string()) {
        // A background task tries again.
        Err(full @ DataDirError::Full { .. }) => tracing::warn!("{full}"),
        written => written?,
    }
    let StartedRaft { raft, freshness, reader, inbox, disk, dialer, .. } = started.clone();
    let split = SplitWatch::new(SplitParts {
        dialer: dialer.clone(),
        raft: raft.clone(),
        replica: services.replica.clone(),
        freshness: freshness.clone(),
        timings: started.timings,
        dir: data_dir.path().to_owned(),
        is_on_disk: matches!(medium, Medium::DataDir),
        listed: crate::listed::machines(dialer.clone(), metadata.clone(), members.subscribe()),
    });
    tasks.serve("the check for a second cluster", split.clone().run(tasks.stop.clone()).map(Ok));
    let (sessions, control) = Connections::new(actors.clone());
    let handlers = Handlers {
        raft: raft.clone(),
        inbox,
        forward: Arc::new(Forwarded { requests: services.forwarded.clone(), own: actors.own.clone() }),
        tunnels: Some(Tunnels { service: services.clone(), connections, stopping: tasks.http_stop.clone() }),
        freshness,
        reader: reader.clone(),
        disk,
        control,
    };
    let bootstrap = StaticBootstrap::new(dialer.clone(), founders.clone());
    let named = {
        let parts = (
            members.subscribe(),
            metadata.clone(),
            raft.clone(),
            dialer.clone(),
            cluster.clone(),
            services.clone(),
        );
        move |names| {
            let (settings, metadata, raft, dialer, cluster, services) = parts.clone();
            NamedMember { names, settings, metadata, raft, dialer, cluster, services }
        }
    };
    let (names, name_server) = watch::channel(None);
    tasks.vital("the check of initial_cluster", member::keep(named, members.subscribe(), names));
    let server = Server::new(dialer.clone(), bootstrap.clone(), handlers)
        .with_names(name_server)
        .with_split_watch(split);
    tasks.serve("transport", server.run(tasks.stop.clone()).map(|ended| Ok(ended?)));
    if let Some(listener) = relay {
        let relay = RelayServer { endpoint: endpoint.clone(), reader: Some(reader), listener };
        tasks.serve("relay", relay.run(tasks.stop.clone()).map(Ok));
    }
    let static_start = founders.clone().zip(progress.clone()).map(|(founders, progress)| {
        let (metadata, cluster) = (metadata.clone(), cluster.clone());
        StaticStart {
            dialer,
            bootstrap,
            raft,
            metadata,
            cluster,
            founders,
            progress,
            replica: services.replica.clone(),
        }
    });
    Ok(PeerPort { sessions, static_start })
}

/// What the client port answers from.
pub(crate) fn api_state(
    Resources { config, metadata, endpoint, access, .. }: &Resources,
    started: &StartedRaft,
    StartedServices { services, cluster, agents, .. }: &StartedServices,
    metrics: &Metrics,
    stopping: CancellationToken,
) -> ApiState {
    let (of_node, of_transport, endpoint) = (metrics.clone(), metrics.clone(), endpoint.clone());
    ApiState {
        kv: services.kv.clone(),
        service: Some(services.clone()),
        stopping,
        cluster: cluster.clone(),
        peers: Arc::new(Exchange::new(started.dialer.clone(), metadata.clone())),
        agents: agents.clone(),
        load: metrics.load().clone(),
        render_metrics: Arc::new(move || of_node.render()),
        render_iroh_metrics: Arc::new(move || {
            of_transport.render_transport() + &endpoint.metrics_text().unwrap_or_default()
        }),
        access: access.clone(),
        host_names: config.host_names(),
        client_urls: Arc::default(),
    }
}
