//! Runs a node that uses Hiqlite, a replicated SQLite database, as its backend. The node serves the usual
//! HTTP API, but uses neither iroh nor Aspen's Raft.
//!
//! # Invariants
//!
//! Hiqlite runs in tasks of its own. If it fails permanently, the node exits with the reason.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aspen_access::AccessList;
use aspen_api::{ApiState, ClientPort, PeerError, PeerExchange};
use aspen_hiqlite::ticket::Ticket;
use aspen_hiqlite::{
    BACKEND, BootstrapPolicy, CallError, HiqliteCluster, HiqliteStore, Link, Management, Membership,
    PING_TIMEOUT_MS, QUORUM_LOST_AFTER_MS, REFRESH_TIMEOUT_MS, Stage, View,
};
use aspen_model::json::KnownPeer;
use aspen_model::status::{AgentReply, MemberView};
use aspen_model::{AgentError, AgentRequest, NodeId, NodeInfo, Peer, SecretHash, limits};
use aspen_raft::backend::{ClusterController, NodeAgents};
use aspen_store::files::disk::METADATA_FILE;
use aspen_store::state::store::STATE_FILE;
use aspen_store::wal::LOG_DIR;
use futures::future::BoxFuture;
use hiqlite::{Client, LogSync, Node, NodeConfig, RaftConfig};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::data_dir::{DataDir, HIQLITE_DIR};
use super::error::NodeError;
use super::supervisor::{Supervision, TaskResult};
use super::{Banner, HostContext, stop_timeout};
use crate::config::{Bootstrap, Config, HiqliteConfig, HiqliteMode, HiqliteTls, NetworkProfile};
use crate::metrics::Metrics;
use crate::os::systemd;
use crate::os::systemd::Systemd;
use crate::readiness::Readiness;
use crate::reload;
use crate::startup::resources::{configured_access, listen_for_clients, listen_for_metrics, load_tls};
use crate::tasks::Tasks;

/// The size of one file of Hiqlite's log. An entry must fit into one file, and consists of a request and the
/// SQL statement that wraps it.
const WAL_BYTES: u32 = 8 * 1024 * 1024;

/// Applied entries after which Hiqlite makes a snapshot.
const SNAPSHOT_EVERY_ENTRIES: u64 = 10_000;

/// The Raft heartbeat interval of a Hiqlite node that is embedded in this process. It is also Hiqlite's
/// timeout for an append request, however large the request is.
const HEARTBEAT_INTERVAL_MS: u64 = 500;

/// The minimum and maximum election timeout of an embedded Hiqlite node on a local network. Before a follower
/// starts an election, it waits for the maximum plus its own timeout from this range. That wait is longer
/// than three heartbeat intervals.
const ELECTION_LAN_TIMEOUT_MS: (u64, u64) = (600, 1_200);

/// The minimum and maximum election timeout of embedded nodes at different sites. These are Hiqlite's
/// defaults.
const ELECTION_WAN_TIMEOUT_MS: (u64, u64) = (1_500, 3_000);

/// The interval at which this process refreshes its cached status of the Hiqlite cluster.
const POLL_INTERVAL_MS: u64 = 500;

/// The timeout for shutting down an embedded Hiqlite node. It is long because Hiqlite deliberately waits ten
/// seconds during shutdown, so that clients switch to other nodes.
const SHUTDOWN_TIMEOUT_MS: u64 = 21_000;

const _: () = assert!(limits::REQUEST_MAX_BYTES * 2 < WAL_BYTES as usize);
const _: () = assert!(REFRESH_TIMEOUT_MS <= POLL_INTERVAL_MS);
const _: () = assert!(HEARTBEAT_INTERVAL_MS < ELECTION_LAN_TIMEOUT_MS.0);
const _: () = assert!(ELECTION_LAN_TIMEOUT_MS.0 < ELECTION_LAN_TIMEOUT_MS.1);
const _: () = assert!(ELECTION_LAN_TIMEOUT_MS.1 < ELECTION_WAN_TIMEOUT_MS.0);
const _: () = assert!(ELECTION_WAN_TIMEOUT_MS.1 <= QUORUM_LOST_AFTER_MS);

/// A placeholder node ID that no real node has. While a node waits to be added to a cluster, its Hiqlite
/// configuration lists its own address a second time under this ID. Hiqlite's join loop pauses only if
/// another node is listed, and would otherwise spin. See [`node_config`].
const ECHO_ID: u64 = u64::MAX;

/// The text that the API returns as this node's ticket if the process is only a client of a Hiqlite cluster.
/// A real ticket holds the ID and addresses needed to add a node as a member.
const CLIENT_TICKET: &str = "this process is a client of a Hiqlite cluster and cannot be added as a member";

/// Runs a node on Hiqlite until a stop is asked for or a task fails permanently.
pub(super) async fn run(
    context: HostContext,
    metrics: Metrics,
    readiness: Readiness,
) -> Result<(), NodeError> {
    let HostContext { stop, announce, logs, settings, source, .. } = context;
    let config = settings.config;
    let data_dir = DataDir::open(&config.data_dir)?;
    let home = data_dir.path().join(HIQLITE_DIR);
    check(&config)?;
    let access = AccessList::new(configured_access(&config)?);
    let port_tls = load_tls(&config)?;
    let secret_api = config.read_hiqlite_secret_api()?.expose().to_owned();
    let tls = config.hiqlite.tls;
    let is_verified = tls == HiqliteTls::Verified;
    let management = Management::new(secret_api.clone(), tls != HiqliteTls::Off, is_verified);
    let management = management.map_err(NodeError::Hiqlite)?;

    let (listeners, http_addr) = listen_for_clients(&config).await?;
    let http_addr = http_addr.expect("only an embedded node lacks a client port, and it runs on Raft");
    let metrics_listener = listen_for_metrics(&config)?;

    let tasks_stop = CancellationToken::new();
    let supervision = Supervision::start(tasks_stop.clone()).await?;
    let drained = CancellationToken::new();
    let http_stop = tasks_stop.child_token();
    let tasks = Tasks { supervision: &supervision, stop: &tasks_stop, http_stop: &http_stop };
    let node_id = config.node_id.unwrap_or(NodeId(1));
    let (link, policy, ticket) = match config.hiqlite.mode {
        HiqliteMode::Embedded => {
            let HiqliteConfig { raft_addr, api_addr, .. } = config.hiqlite;
            let ticket = Ticket { node_id, raft_addr, api_addr };
            let membership =
                Membership::open(&home, ticket).map_err(|error| NodeError::Hiqlite(error.to_string()))?;
            let (policy, may_bootstrap) = bootstrap_policy(&config, node_id, &membership);
            let link = Arc::new(Link::new(node_id, true, first_stage(&config, node_id, &membership)));
            let secret_raft = config.read_hiqlite_secret_raft()?.expose().to_owned();
            let raft = raft_config(config.network_profile);
            let settings = node_config(&ticket, &home, &membership, tls, raft, (secret_raft, secret_api));
            tasks.vital("hiqlite", embedded(settings, link.clone(), membership, ticket, may_bootstrap));
            (link, policy, ticket.to_string())
        }
        HiqliteMode::Remote => {
            let reason = "the Hiqlite cluster has not been reached yet".to_owned();
            let link = Arc::new(Link::new(node_id, false, Stage::Connecting { reason }));
            let nodes = config.hiqlite.nodes.clone();
            let client = RemoteClient { nodes, tls, secret_api, management: management.clone() };
            tasks.vital("hiqlite", client.follow(link.clone()));
            let waits_for =
                "it is only a client of a Hiqlite cluster, which that cluster's own nodes bootstrap"
                    .to_owned();
            (link, BootstrapPolicy::Never(waits_for), CLIENT_TICKET.to_owned())
        }
    };
    data_dir.write_endpoint_file(&ticket)?;

    let cluster = Arc::new(HiqliteCluster::new(link.clone(), management, policy));
    tasks.keep_fallible("activity", &metrics, |metrics| async move { metrics.keep_sampling(|| 0).await });
    let state = ApiState {
        kv: Arc::new(HiqliteStore::new(link.clone())),
        memory: Default::default(),
        service: None,
        stopping: http_stop.clone(),
        cluster: cluster.clone(),
        agents: Arc::new(NoAgents),
        peers: Arc::new(Tickets { own: ticket }),
        load: metrics.load().clone(),
        render_metrics: Arc::new(move || metrics.render()),
        // Render no iroh metrics, because the Hiqlite backend does not use iroh.
        render_iroh_metrics: Arc::new(String::new),
        access,
        host_names: config.host_names(),
        client_urls: Arc::default(),
    };
    let state = Arc::new(state);
    tasks.keep("reload", &(source, state.access.clone(), port_tls.clone()), |(source, access, tls)| {
        reload::tokens(source, access, tls)
    });
    let api = aspen_api::Api::new(ApiState::clone(&state));
    tasks.http(ClientPort::new(listeners, port_tls).0, metrics_listener, api, drained.clone());
    readiness.started(&state);
    announce(&banner(&config, node_id, http_addr, data_dir.path(), &cluster));
    systemd::ready(&cluster.status());
    if let Some(systemd) = Systemd::find(None, cluster.clone(), logs) {
        tasks.keep("systemd", &systemd, |systemd| async move { systemd.keep_notifying().await });
    }

    tokio::select! {
        () = stop.asked.cancelled() => stop.now.cancel(),
        () = tasks_stop.cancelled() => {}
    }
    systemd::stopping();
    http_stop.cancel();
    // Drain the in-flight client requests while Hiqlite shuts down. Both can run at once, because Hiqlite
    // keeps serving during most of its shutdown.
    let drain = tokio::time::timeout(stop_timeout(), drained.cancelled());
    let (in_flight, ()) = tokio::join!(drain, shut_down(&link));
    if in_flight.is_err() {
        tracing::warn!("requests were still in flight {} ms after shutdown began", limits::STOP_TIMEOUT_MS);
    }
    tasks_stop.cancel();
    supervision.stop().await;
    match supervision.failure() {
        Some(reason) => Err(NodeError::TaskFailed(reason.to_owned())),
        None => Ok(()),
    }
}

/// Checks that a Hiqlite node can start, without changing anything. It fails if the data directory is
/// unsuitable, or if Hiqlite needs the system's CA certificates and they cannot be loaded.
pub(crate) fn check(config: &Config) -> Result<(), NodeError> {
    let home = config.data_dir.join(HIQLITE_DIR);
    refuse_other_backend(&config.data_dir, &home, config.hiqlite.mode)?;
    aspen_transport::network::crypto_provider::choose_provider();
    let HiqliteConfig { mode, tls, raft_addr, api_addr, .. } = config.hiqlite;
    let node_id = config.node_id.unwrap_or(NodeId(1));
    let joins = mode == HiqliteMode::Embedded && {
        let membership = Membership::open(&home, Ticket { node_id, raft_addr, api_addr });
        !membership.map_err(|error| NodeError::Hiqlite(error.to_string()))?.is_still_member()
            && node_id != NodeId(1)
    };
    let (purpose, alternative) = match tls {
        HiqliteTls::Verified => ("hiqlite.tls = \"verified\" needs them", ""),
        // To join a cluster, Hiqlite uses an HTTP client that loads the system's CA certificates even without
        // TLS, and panics if there are none.
        HiqliteTls::Off if joins => (
            "Hiqlite needs them to join a cluster with hiqlite.tls = \"off\"",
            ", or set hiqlite.tls = \"self-signed\" on all nodes",
        ),
        _ => return Ok(()),
    };
    // Test that the CA certificates can be loaded, by building the same kind of HTTP client as Hiqlite does.
    Management::new(String::new(), true, true).map(drop).map_err(|reason| {
        let (source, unset) = match std::env::var_os("SSL_CERT_FILE") {
            Some(file) => (format!("{}, which SSL_CERT_FILE names", file.display()), "unset it and "),
            None => ("this machine's store".to_owned(), ""),
        };
        NodeError::Hiqlite(format!(
            "cannot load CA certificates from {source} ({reason}), and {purpose}. Set SSL_CERT_FILE to a PEM file with a CA certificate, or {unset}install the package ca-certificates{alternative}"
        ))
    })
}

/// Refuses a data directory that holds another backend's data. Otherwise the two backends would keep separate
/// data in it, and each would acknowledge writes that the other never saw.
fn refuse_other_backend(dir: &Path, home: &Path, mode: HiqliteMode) -> Result<(), NodeError> {
    let other = [LOG_DIR, STATE_FILE, METADATA_FILE].into_iter().find(|name| dir.join(name).exists());
    if let Some(holds) = other {
        return Err(NodeError::OtherBackend { dir: dir.to_owned(), holds, backend: "raft" });
    }
    if mode == HiqliteMode::Remote && home.exists() {
        return Err(NodeError::OtherBackend {
            dir: dir.to_owned(),
            holds: HIQLITE_DIR,
            backend: "hiqlite with hiqlite.mode = \"embedded\"",
        });
    }
    Ok(())
}

/// Returns whether and when this node may bootstrap a cluster. Only node 1 may.
///
/// For node 1, this also returns a `Notify` that the caller must wait on before it starts Hiqlite. The
/// `Notify` fires at once if `bootstraps_now` is true, and otherwise when an operator runs `aspen init`.
fn bootstrap_policy(
    config: &Config,
    node_id: NodeId,
    membership: &Membership,
) -> (BootstrapPolicy, Option<Arc<Notify>>) {
    if node_id != NodeId(1) {
        let waits_for = "Hiqlite bootstraps a cluster on node 1; run `aspen --addr NODE_1_ADDRESS init`, then add this node with its ticket";
        return (BootstrapPolicy::Never(waits_for.to_owned()), None);
    }
    let may_bootstrap = Arc::new(Notify::new());
    if bootstraps_now(config, membership) {
        may_bootstrap.notify_one();
    }
    (BootstrapPolicy::OnInit(may_bootstrap.clone()), Some(may_bootstrap))
}

/// Whether node 1 starts Hiqlite without waiting for `aspen init`. It does if the `bootstrap` setting is
/// `auto`, or if Hiqlite has been started in this data directory before.
fn bootstraps_now(config: &Config, membership: &Membership) -> bool {
    config.bootstrap == Bootstrap::Auto || membership.is_known
}

fn first_stage(config: &Config, node_id: NodeId, membership: &Membership) -> Stage {
    if membership.is_still_member() {
        return Stage::Connecting { reason: "the node is replaying its log after startup".to_owned() };
    }
    let reason = match node_id {
        NodeId(1) if bootstraps_now(config, membership) => {
            format!("node {node_id} is bootstrapping a new cluster")
        }
        NodeId(1) => {
            format!("node {node_id} does not belong to a cluster yet: run `aspen init` here to bootstrap one")
        }
        _ => format!(
            "node {node_id} does not belong to a cluster yet: run `aspen member add-learner TICKET` on a member, with this node's ticket"
        ),
    };
    Stage::Waiting { reason }
}

fn node_config(
    ticket: &Ticket,
    home: &Path,
    membership: &Membership,
    tls: HiqliteTls,
    raft_config: RaftConfig,
    (secret_raft, secret_api): (String, String),
) -> NodeConfig {
    let own =
        |id: u64| Node { id, addr_raft: ticket.raft_addr.to_string(), addr_api: ticket.api_addr.to_string() };
    let mut nodes = vec![own(ticket.node_id.0)];
    if ticket.node_id != NodeId(1) && !membership.is_still_member() {
        // Keep Hiqlite's join loop from spinning while this node waits to be added. The loop polls the other
        // entries of `nodes`, and pauses only if there are any. So list this node's own address again under a
        // second ID. The leader is not listed, because the node must not add itself: only the leader decides
        // who joins.
        nodes.push(own(ECHO_ID));
    }
    let tls = (tls != HiqliteTls::Off).then_some(hiqlite::tls::ServerTlsConfig::TlsAutoCertificates);
    NodeConfig {
        node_id: ticket.node_id.0,
        nodes,
        listen_addr_api: listen_ip(ticket.api_addr.ip()).into(),
        listen_addr_raft: listen_ip(ticket.raft_addr.ip()).into(),
        data_dir: home.to_string_lossy().into_owned().into(),
        // Sync each write to disk before it is acknowledged.
        wal_sync: LogSync::Immediate,
        wal_size: WAL_BYTES,
        raft_config,
        tls_raft: tls.clone(),
        tls_api: tls,
        secret_raft,
        secret_api,
        // A node joins as a learner, and becomes a voter only on request.
        learner_only: true,
        ..NodeConfig::default()
    }
}

/// Returns Hiqlite's Raft configuration, with the election timeouts for this network profile.
///
/// A failover takes the sum of these delays:
///
/// - A follower waits for the maximum election timeout, and then for its own timeout.
/// - The follower checks its timer only once every 1.5 heartbeat intervals.
/// - Clients of the old leader must find the new one. They try five times, a second apart, and then every
///   five seconds.
fn raft_config(profile: NetworkProfile) -> RaftConfig {
    let (election_timeout_min, election_timeout_max) = match profile {
        NetworkProfile::Lan => ELECTION_LAN_TIMEOUT_MS,
        NetworkProfile::Wan => ELECTION_WAN_TIMEOUT_MS,
    };
    RaftConfig {
        heartbeat_interval: HEARTBEAT_INTERVAL_MS,
        election_timeout_min,
        election_timeout_max,
        ..NodeConfig::default_raft_config(SNAPSHOT_EVERY_ENTRIES)
    }
}

/// Formats an IP address so that Hiqlite can append `:port` to it. An IPv6 address gets square brackets.
fn listen_ip(ip: std::net::IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

/// Starts a Hiqlite node in this process, and then refreshes the cluster status in `link`. If
/// `may_bootstrap` is given, the start waits until it is notified.
async fn embedded(
    settings: NodeConfig,
    link: Arc<Link>,
    membership: Membership,
    ticket: Ticket,
    may_bootstrap: Option<Arc<Notify>>,
) -> TaskResult {
    if let Some(may_bootstrap) = may_bootstrap {
        may_bootstrap.notified().await;
    }
    if !membership.is_known {
        membership.claim(ticket)?;
    }
    // Start Hiqlite in a task of its own. Hiqlite panics on unexpected conditions, and the task turns such a
    // panic into an error.
    let started = AbortOnDropHandle::new(tokio::spawn(hiqlite::start_node(settings))).await;
    let client = started?.map_err(|error| anyhow::anyhow!("Hiqlite did not start: {error}"))?;
    membership.note_member()?;
    tracing::info!("the Hiqlite node has started");
    link.enter(Stage::Up(client));
    let mut ticks = ticks();
    loop {
        ticks.tick().await;
        link.refresh().await;
    }
}

/// Returns a timer that ticks every `POLL_INTERVAL_MS`, for refreshing the cluster status.
fn ticks() -> tokio::time::Interval {
    let mut ticks = tokio::time::interval(Duration::from_millis(POLL_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Stops an embedded node gracefully, so that its next start need not rebuild the database.
async fn shut_down(link: &Link) {
    let Some(client) = link.embedded_client() else { return };
    let limit = Duration::from_millis(SHUTDOWN_TIMEOUT_MS);
    match tokio::time::timeout(limit, client.shutdown()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!("the Hiqlite node did not shut down cleanly: {error}"),
        Err(_) => tracing::warn!("the Hiqlite node did not stop within {} ms", limit.as_millis()),
    }
}

/// The settings with which this process connects, as a client only, to a Hiqlite cluster that runs elsewhere.
struct RemoteClient {
    nodes: Vec<String>,
    tls: HiqliteTls,
    secret_api: String,
    management: Management,
}

impl RemoteClient {
    /// Polls the remote cluster's status and stores it in `link`. Once the cluster has a leader, this also
    /// connects a Hiqlite client to it.
    async fn follow(self, link: Arc<Link>) -> TaskResult {
        let mut ticks = ticks();
        let mut connecting = None;
        loop {
            ticks.tick().await;
            let (view, ()) = futures::future::join(self.newest_view(), link.refresh()).await;
            let is_there = view.as_ref().is_ok_and(|view| view.leader().is_some());
            if let Err(reason) = &view {
                tracing::debug!("the Hiqlite cluster does not respond: {reason}");
            }
            link.saw(view);
            // Connect only if the cluster has a leader. Without one, Hiqlite's client would wait forever and
            // report nothing.
            if is_there && connecting.is_none() {
                connecting = Some(tokio::spawn(self.connect(link.clone())));
            }
            if connecting.as_ref().is_some_and(|task| task.is_finished() && !link.is_up()) {
                connecting = None;
            }
        }
    }

    /// Asks every configured node for its view of the cluster, and returns the most current one. A view that
    /// has a leader is preferred, and then the higher term. Fails if no node answers.
    async fn newest_view(&self) -> Result<View, String> {
        let limit = Duration::from_millis(PING_TIMEOUT_MS);
        let asked = self.nodes.iter().map(|addr| self.management.view(addr, limit));
        let mut newest: Option<View> = None;
        let mut reasons = Vec::new();
        for answer in futures::future::join_all(asked).await {
            match answer {
                Ok(view) => {
                    let rank = |view: &View| {
                        (view.leader().is_some(), view.term(), view.since_quorum_ms().is_some())
                    };
                    if newest.as_ref().is_none_or(|newest| rank(&view) > rank(newest)) {
                        newest = Some(view);
                    }
                }
                Err(reason) => reasons.push(reason),
            }
        }
        newest.ok_or_else(|| CallError::told(&reasons))
    }

    fn connect(&self, link: Arc<Link>) -> impl Future<Output = ()> + Send + 'static {
        let nodes = self.nodes.clone();
        let secret = self.secret_api.clone();
        let (tls, no_verify) = (self.tls != HiqliteTls::Off, self.tls != HiqliteTls::Verified);
        async move {
            match Client::remote(nodes, tls, no_verify, secret, false, None).await {
                Ok(client) => link.enter(Stage::Up(client)),
                Err(error) => tracing::warn!("cannot connect to the Hiqlite cluster: {error}"),
            }
        }
    }
}

fn banner(
    config: &Config,
    node_id: NodeId,
    http_addr: std::net::SocketAddr,
    data_dir: &Path,
    cluster: &HiqliteCluster,
) -> Banner {
    let HiqliteConfig { mode, raft_addr, api_addr, nodes, .. } = &config.hiqlite;
    let backend = match mode {
        HiqliteMode::Embedded => format!("embedded, raft on {raft_addr}, API on {api_addr}"),
        HiqliteMode::Remote => format!("client of {}", nodes.join(", ")),
    };
    Banner {
        peer: Peer { node_id, info: NodeInfo::default() },
        name: None,
        http_addr,
        tls_flags: Banner::tls_flags(config),
        tls_settings: None,
        auto_tls_secret: None,
        token_file: config.http_token_path(),
        login: None,
        data_dir: data_dir.to_owned(),
        in_memory: false,
        status: cluster.status(),
        makes_no_cluster: node_id != NodeId(1) || *mode == HiqliteMode::Remote,
        hiqlite: Some(backend),
    }
}

/// A stub `NodeAgents` for the Hiqlite backend: it lists no nodes and refuses all requests. Agents answer
/// requests to inspect or operate a node, and exist only with the Raft backend.
struct NoAgents;

impl NodeAgents for NoAgents {
    fn overview(&self) -> BoxFuture<'_, Vec<MemberView>> {
        Box::pin(async move { Vec::new() })
    }

    fn diagnose(&self, _: Duration) -> BoxFuture<'_, Result<aspen_model::status::Diagnosis, AgentError>> {
        Box::pin(async move { Err(AgentError::UnsupportedByBackend { backend: BACKEND.to_owned() }) })
    }

    fn ask(&self, _: NodeId, _: AgentRequest) -> BoxFuture<'_, Result<AgentReply, AgentError>> {
        Box::pin(async move { Err(AgentError::UnsupportedByBackend { backend: BACKEND.to_owned() }) })
    }
}

/// The `PeerExchange` of the Hiqlite backend. It returns this node's ticket and parses those of other nodes.
/// A ticket is a string with an embedded Hiqlite node's ID and addresses.
struct Tickets {
    own: String,
}

impl PeerExchange for Tickets {
    fn ticket(&self) -> String {
        self.own.clone()
    }

    fn known_peers(&self) -> Vec<KnownPeer> {
        Vec::new()
    }

    fn parse_ticket(&self, ticket: &str) -> Result<Peer, PeerError> {
        let parsed: Ticket = ticket.parse().map_err(|error: aspen_hiqlite::ticket::ParseTicketError| {
            PeerError::BadTicket { reason: error.to_string() }
        })?;
        Ok(parsed.into())
    }

    fn draw_join_ticket(&self) -> Option<(String, SecretHash)> {
        // The Hiqlite backend has no join tickets. Return a placeholder anyway, so that the request for one
        // reaches `HiqliteCluster`, which refuses it with an explanation.
        Some((String::new(), SecretHash([0; 32])))
    }

    fn add_peers(&self, _: Vec<Peer>) -> BoxFuture<'_, Result<(), PeerError>> {
        Box::pin(async move { Err(PeerError::UnsupportedByBackend { backend: BACKEND.to_owned() }) })
    }
}
