//! Prepares what a node needs before any task runs: it resolves the configuration, locks the data directory,
//! and opens the ports.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use aspen_access::unix_socket::SocketFile;
use aspen_access::{AccessList, Configured, listener};
use aspen_api::{ClientListener, OwnCertificate, Tls, TlsSource};
use aspen_client::tls::CaFile;
use aspen_client::token::HttpToken;
use aspen_model::{Founders, Peer};
use aspen_service::members::stored_admission;
use aspen_store::files::disk::{METADATA_FILE, RealDisk};
use aspen_store::memory::MemorySizes;
use aspen_store::metadata::Metadata;
use aspen_store::state::store::STATE_FILE;
use aspen_store::wal::LOG_DIR;
use aspen_transport::NodeEndpoint;
use aspen_transport::ticket::join::JoinTicket;
use futures::future::LocalBoxFuture;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::peers::{book, check_id, founders, listed_id};
use crate::config::{Config, ExtraAddr};
use crate::data_dir::{DataDir, HIQLITE_DIR};
use crate::declaration::MemberSettings;
use crate::endpoint::{endpoint_settings, listen_for_relay, reach};
use crate::entry::{self, Starting};
use crate::error::NodeError;
use crate::identity::Identity;
use crate::medium::Medium;
use crate::stage::explain_wait;
use crate::{HostContext, auto_tls};

/// The resources that a node acquires before Raft or any task starts, such as its data directory and its
/// network endpoint for peers.
pub(crate) struct Resources {
    pub(crate) config: Config,
    pub(crate) data_dir: DataDir,
    pub(crate) medium: Medium,
    pub(crate) memory: MemorySizes,
    pub(crate) metadata: Metadata,
    pub(crate) endpoint: Arc<NodeEndpoint>,
    /// The initial members, if the node bootstraps its cluster together with other nodes. They come from
    /// `peers`, or were found by host name.
    pub(crate) founders: Option<Founders>,
    /// If the node has lost the data of a cluster, the message that says why it creates no other one.
    pub(crate) obstacle: Option<String>,
    /// Publishes the current membership settings, such as `peers` and `initial_cluster`. A reload replaces
    /// them.
    pub(crate) members: watch::Sender<MemberSettings>,
    /// A description of the corruption that was repaired during this startup, if any.
    pub(crate) repaired: Option<String>,
    pub(crate) access: AccessList,
    pub(crate) tls: Option<Tls>,
    /// The ticket to join a cluster with, if the node was given one.
    pub(crate) ticket: Option<JoinTicket>,
    /// The address of the client port, if the node has one.
    pub(crate) http_addr: Option<SocketAddr>,
}

/// The node's listening sockets. They are already open, but no task accepts their connections yet.
pub(crate) struct Listeners {
    pub(crate) client: Vec<ClientListener>,
    /// The listener for health probes and metrics, if `metrics_addr` is set.
    pub(crate) metrics: Option<TcpListener>,
    /// The listener of this node's relay server, if the node relays traffic for other nodes.
    pub(crate) relay: Option<TcpListener>,
}

impl Resources {
    /// Locks the data directory, loads the node's secret key and metadata, and opens the ports.
    ///
    /// Some steps may wait for the cluster. If `interrupted` completes during such a wait, this function
    /// fails with the error from `interrupted`.
    pub(crate) async fn prepare(
        HostContext { settings, failure, stop, stage, .. }: &HostContext,
        mut interrupted: LocalBoxFuture<'_, NodeError>,
    ) -> Result<(Self, Listeners), NodeError> {
        let mut config = settings.config.clone();
        let data_dir = DataDir::open(&config.data_dir)?;
        if data_dir.path().join(HIQLITE_DIR).exists() {
            let dir = data_dir.path().to_owned();
            let backend = "hiqlite";
            return Err(NodeError::OtherBackend { dir, holds: HIQLITE_DIR, backend });
        }
        let explain = |path| AbortOnDropHandle::new(tokio::spawn(explain_wait(path, stage.subscribe())));
        let _explaining = config.waiting_socket().map(explain);
        // Migrate or repair the data directory only if the node stores its data on disk. An in-memory node
        // must not change the data stored there.
        let medium = Medium::new(&config);
        let is_on_disk = matches!(medium, Medium::DataDir);
        if is_on_disk && failure.is_none() && !stored_admission::is_stored(&RealDisk, data_dir.path()) {
            super::migration::run(data_dir.path(), &stop.asked).await?;
        }
        let identity = Identity::resolve(
            data_dir.path(),
            config.secret_key_file.as_deref(),
            config.credentials_dir.as_deref(),
        )?;
        let members = MemberSettings::of(&config, config.listed_peers()?)?;
        let ticket = read_join_ticket(&config);
        let mut repaired = None;
        if is_on_disk {
            refuse_lone_peer_addr(&config, data_dir.path())?;
            entry::carry_out_admission(data_dir.path(), identity.public_key())?;
            let starting =
                Starting::new(&members, &identity, &medium, ticket.as_ref().ok().cloned().flatten(), stage);
            repaired = unless(&mut interrupted, starting.heal(failure.clone())).await?;
        }
        let ticket = match ticket {
            // Ignore an unreadable join ticket if the node has already joined. The ticket is a secret, so the
            // operator may have deleted its file since.
            Err(error) if has_joined(&medium, &data_dir, &identity)? => {
                tracing::info!("the node has already joined, so it starts without its join ticket: {error}");
                None
            }
            read => read?,
        };
        // Take the node's ID from `peers` only as a last resort. An ID that is stored, or that the cluster
        // assigns, takes precedence: the node may have joined again under a new ID since `peers` was written.
        if config.node_id.is_none() && ticket.is_none() && !medium.holds(&data_dir.path().join(METADATA_FILE))
        {
            config.node_id = listed_id(&config, identity.public_key())?;
        }
        // Load the token, password and TLS files now, so that a mistake shows before the node waits for its
        // cluster or uses up its join ticket.
        let access = AccessList::new(configured_access(&config)?);
        let mut tls = load_tls(&config)?;
        medium.claim(&config, data_dir.path(), ticket.is_some())?;
        refuse_missing_metadata(&medium, data_dir.path())?;
        let ticket =
            unless(&mut interrupted, Starting::new(&members, &identity, &medium, ticket, stage).settle())
                .await?;
        let reach = reach(&config, &identity, ticket.as_ref());
        let metadata = metadata(&config, &medium, &data_dir, &identity)?;
        let (book, ignored) = book(&config, &metadata)?;
        ignored.iter().for_each(|entry| tracing::warn!("{entry}"));

        let (client, http_addr) = listen_for_clients(&config).await?;
        let metrics = listen_for_metrics(&config)?;
        let relay = listen_for_relay(&config)?;
        let obstacle = members.obstacle.clone().filter(|_| metadata.cluster_id().is_none());
        let founders = founders(&config, &metadata)?.filter(|_| obstacle.is_none());
        let settings = endpoint_settings(&config, &identity, reach, http_addr, access.clone());
        let endpoint = Box::pin(NodeEndpoint::bind(settings, metadata.clone(), book)).await?;
        let members = watch::Sender::new(members);
        if config.auto_tls {
            tls = Some(auto_tls::start(members.subscribe(), metadata.clone(), endpoint.clone())?);
        }

        let resources = Self {
            memory: crate::memory::sizes(&config),
            config,
            data_dir,
            medium,
            metadata,
            endpoint,
            founders,
            obstacle,
            members,
            repaired,
            access,
            tls,
            ticket,
            http_addr,
        };
        Ok((resources, Listeners { client, metrics, relay }))
    }
}

/// Whether a cluster has assigned a node ID to this data directory. It is not enough that the metadata file
/// exists, because a node whose join was refused has that file too.
fn has_joined(medium: &Medium, data_dir: &DataDir, identity: &Identity) -> Result<bool, NodeError> {
    if !medium.holds(&data_dir.path().join(METADATA_FILE)) {
        return Ok(false);
    }
    let metadata = Metadata::open_unnamed(&RealDisk, data_dir.path(), identity.public_key())?;
    Ok(metadata.is_named() && metadata.cluster_id().is_some())
}

/// Refuses the default peer port of a lone embedded node, if `dir` is that of a member with peers on other
/// machines. Settings need not show that: a node that has joined with a ticket looks like a lone one.
fn refuse_lone_peer_addr(config: &Config, dir: &Path) -> Result<(), NodeError> {
    let is_remote = |peer: &Peer| !peer.info.addresses.iter().any(|addr| addr.ip().is_loopback());
    // A later step reports metadata that cannot be read.
    let has_remote_peer =
        || Metadata::read_only(dir).ok().flatten().is_some_and(|it| it.peers().iter().any(is_remote));
    if config.has_lone_peer_addr && has_remote_peer() {
        return Err(NodeError::PeerAddrUnset { dir: dir.to_owned() });
    }
    Ok(())
}

pub(crate) fn refuse_missing_metadata(medium: &Medium, dir: &Path) -> Result<(), NodeError> {
    let path = dir.join(METADATA_FILE);
    // Fail if the log or the state exists without the metadata file. A node creates its metadata first, so
    // that file must have been lost. New metadata would give the existing log a different node identity.
    let mut others = [LOG_DIR, STATE_FILE].into_iter();
    let left = others.find(|name| medium.holds(&dir.join(name)));
    if let Some(holds) = left.filter(|_| !medium.holds(&path)) {
        return Err(NodeError::MetadataMissing { path, holds });
    }
    Ok(())
}

/// Reads the token and password files that the settings name. Returns the tokens, clients and users that may
/// access the node. This function blocks.
pub(crate) fn configured_access(config: &Config) -> Result<Configured, NodeError> {
    let lines: Vec<String> = match config.read_http_token()? {
        Some(file) => file.expose().lines().map(str::to_owned).collect(),
        None if config.auto_tls => {
            config.read_cluster_secret()?.expect("auto_tls requires a secret").tokens()
        }
        None => Vec::new(),
    };
    let tokens: Result<Vec<_>, _> = lines.iter().map(String::as_str).map(HttpToken::new).collect();
    let invalid = |source| NodeError::Token { path: config.http_token_path().unwrap_or_default(), source };
    Ok(Configured {
        tokens: tokens.map_err(invalid)?,
        clients: config.client_keys.iter().map(|client| Arc::new(client.into())).collect(),
        declared: Arc::new(config.read_users()?),
        is_open_to_local_users: config.open_to_local_users,
    })
}

/// Loads the TLS certificate, key and client CA that the settings name. Returns `None` if they name no
/// certificate, but checks the client CA even then, for `auto_tls`. This function blocks.
pub(crate) fn load_tls(config: &Config) -> Result<Option<Tls>, NodeError> {
    let (Some(certificate), Some(key)) = (config.tls_cert.clone(), config.tls_key.clone()) else {
        config.client_ca.as_deref().map(CaFile::read).transpose()?;
        return Ok(None);
    };
    let own = OwnCertificate::Files { certificate, key };
    Ok(Some(Tls::load(TlsSource { own, client_authorities: config.client_ca.clone() })?))
}

pub(crate) fn read_join_ticket(config: &Config) -> Result<Option<JoinTicket>, NodeError> {
    let ticket = config.read_join_ticket()?;
    let parsed = ticket.map(|ticket| ticket.expose().parse::<JoinTicket>()).transpose();
    parsed.map_err(|source| match config.join_ticket_path() {
        Some(path) => NodeError::JoinTicketText { path, source },
        None => NodeError::JoinTicket(source),
    })
}

fn metadata(
    config: &Config,
    medium: &Medium,
    data_dir: &DataDir,
    identity: &Identity,
) -> Result<Metadata, NodeError> {
    let fresh_id = config.node_id.filter(|_| !medium.holds(&data_dir.path().join(METADATA_FILE)));
    let metadata = Metadata::open_on(&*medium.disk(), data_dir.path(), fresh_id, identity.public_key())?;
    check_id(config, &metadata)?;
    if metadata.recovery().is_some() {
        return Err(NodeError::RecoveryUnfinished { dir: data_dir.path().to_owned() });
    }
    metadata.count_start()?;
    Ok(metadata)
}

/// Opens all listening sockets for clients. Also returns the address to which the `http_addr` listener was
/// actually bound, which matters if the configured port is 0.
pub(crate) async fn listen_for_clients(
    config: &Config,
) -> Result<(Vec<ClientListener>, Option<SocketAddr>), NodeError> {
    let addr = config.http_addr;
    let failed = |source| NodeError::Listen { purpose: "HTTP", flag: "--http-addr", addr, source };
    let main = config.client_port().map(listener::listen).transpose().map_err(failed)?;
    let http_addr = main.as_ref().map(TcpListener::local_addr).transpose().map_err(failed)?;
    let mut listeners = Vec::from_iter(main.map(ClientListener::Tcp));
    for &ExtraAddr { addr, is_plain } in &config.extra_http_addrs {
        let failed = |source| NodeError::Listen { purpose: "HTTP", flag: "--extra-http-addrs", addr, source };
        let extra = listener::listen(addr).map_err(failed)?;
        listeners.push(if is_plain { ClientListener::PlainTcp(extra) } else { ClientListener::Tcp(extra) });
        tracing::info!("also listening for clients on {addr}");
    }
    if let Some(path) = &config.unix_socket {
        let mode = config.socket_mode();
        let socket = SocketFile::listen(path, mode, config.unix_socket_group.as_deref()).await;
        let socket = socket.map_err(|source| NodeError::UnixSocket { path: path.clone(), source })?;
        listeners.push(ClientListener::Unix(socket));
        tracing::info!("also listening for clients on unix://{}, with mode {mode:04o}", path.display());
    }
    if let Some(path) = config.command_socket() {
        let socket = SocketFile::listen(&path, 0o600, None).await;
        let socket = socket.map_err(|source| NodeError::CommandSocket { path, source })?;
        listeners.push(ClientListener::Private(socket));
    }
    Ok((listeners, http_addr))
}

pub(crate) fn listen_for_metrics(config: &Config) -> Result<Option<TcpListener>, NodeError> {
    let Some(addr) = config.metrics_addr else { return Ok(None) };
    let failed = |source| NodeError::Listen { purpose: "metrics", flag: "--metrics-addr", addr, source };
    listener::listen(addr).map(Some).map_err(failed)
}

/// Runs `step` and returns its result, unless `interrupted` completes first with an error. It is used for
/// startup steps that may wait for the cluster. `step` is boxed because its future is large: it holds an
/// entire network endpoint.
async fn unless<T>(
    interrupted: &mut LocalBoxFuture<'_, NodeError>,
    step: impl Future<Output = Result<T, NodeError>>,
) -> Result<T, NodeError> {
    tokio::select! {
        biased;
        done = Box::pin(step) => done,
        error = interrupted => Err(error),
    }
}
