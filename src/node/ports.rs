//! Connects the node's two network ports, one for peers and one for clients, to the services that answer
//! their requests.

use std::sync::Arc;

use aspen_access::tunneled::Tunneled;
use aspen_api::ApiState;
use aspen_cluster::connections::Connections;
use aspen_service::members::name_ticket::NameTickets;
use aspen_transport::network::relay::RelayServer;
use aspen_transport::peer::bootstrap::static_cluster::StaticBootstrap;
use aspen_transport::peer::handlers::Handlers;
use aspen_transport::peer::server::Server;
use aspen_transport::peer::split::watch::{RecoveryWatchInputs, SplitWatch};
use aspen_transport::peer::tunnel::Tunnels;
use aspen_transport::ticket::node::NodeTicket;
use futures::FutureExt;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::data_dir::DataDirError;
use crate::entry::{self, Running};
use crate::error::NodeError;
use crate::medium::Medium;
use crate::metrics::Metrics;
use crate::peer_api::Exchange;
use crate::restart::Restart;
use crate::startup::raft::StartedRaft;
use crate::startup::resources::Resources;
use crate::startup::services::StartedServices;
use crate::tasks::Tasks;

/// Starts the tasks that serve other nodes on the peer port, check this node's membership, and watch for a
/// second cluster. If `relay` is given, the node also relays traffic for other nodes on that listener.
/// Returns the `Connections` that link this node's actors to those of the other members.
pub(crate) fn serve_peers(
    tasks: &Tasks<'_>,
    Resources { data_dir, endpoint, founders, medium, metadata, members, ticket, .. }: &Resources,
    started: &StartedRaft,
    StartedServices { services, cluster, actors, progress, .. }: &StartedServices,
    connections: mpsc::Sender<Tunneled>,
    relay: Option<TcpListener>,
    restart: &Restart,
) -> Result<Connections, NodeError> {
    match data_dir.write_endpoint_file(&NodeTicket(endpoint.own_peer()).to_string()) {
        // If the disk is too full for the `endpoint` file, which holds this node's ticket, log a warning and
        // start anyway. A background task writes the file later.
        Err(full @ DataDirError::Full { .. }) => tracing::warn!("{full}"),
        written => written?,
    }
    let StartedRaft { raft, consensus, reader, inbox, disk, dialer, .. } = started.clone();
    let split = SplitWatch::new(RecoveryWatchInputs {
        dialer: dialer.clone(),
        raft: raft.clone(),
        replica: services.replica.clone(),
        consensus: consensus.clone(),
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
        forward: services.forwarded.clone(),
        tunnels: Some(Tunnels { service: services.clone(), connections, stopping: tasks.http_stop.clone() }),
        consensus,
        reader: reader.clone(),
        disk,
        control,
    };
    let bootstrap = StaticBootstrap::new(dialer.clone(), founders.clone());
    let (names, name_server) = watch::channel(None);
    let node = Running {
        dialer: dialer.clone(),
        raft,
        bootstrap: bootstrap.clone(),
        tickets: NameTickets {
            cluster: cluster.clone(),
            services: services.clone(),
            metadata: metadata.clone(),
        },
        progress: progress.clone(),
    };
    let ticket = ticket.clone();
    let founders = founders.clone();
    tasks.vital(
        "the check of the membership",
        entry::keep_member(node, members.subscribe(), names, ticket, founders, restart.clone()),
    );
    let server = Server::new(dialer, bootstrap, handlers).with_names(name_server).with_split_watch(split);
    tasks.serve("transport", server.run(tasks.stop.clone()).map(|ended| Ok(ended?)));
    if let Some(listener) = relay {
        let relay = RelayServer { endpoint: endpoint.clone(), reader: Some(reader), listener };
        tasks.serve("relay", relay.run(tasks.stop.clone()).map(Ok));
    }
    Ok(sessions)
}

/// Collects the services from which the client port answers requests.
pub(crate) fn api_state(
    Resources { config, metadata, endpoint, access, memory, .. }: &Resources,
    started: &StartedRaft,
    StartedServices { services, cluster, agents, .. }: &StartedServices,
    metrics: &Metrics,
    stopping: CancellationToken,
) -> ApiState {
    let of_node = metrics.clone();
    let of_transport = metrics.clone();
    let endpoint = endpoint.clone();
    ApiState {
        memory: *memory,
        kv: services.kv.clone(),
        service: Some(services.clone()),
        stopping,
        cluster: cluster.clone(),
        peers: Arc::new(Exchange { dialer: started.dialer.clone(), metadata: metadata.clone() }),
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
