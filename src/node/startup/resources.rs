//! What stands before anything of a node runs: its configuration is resolved, its data directory is its own,
//! and its ports are open.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use aspen_access::listener;
use aspen_access::{AccessList, Configured};
use aspen_api::{Tls, TlsPaths};
use aspen_client::token::HttpToken;
use aspen_model::{Founders, NodeId, Peer, PublicKey};
use aspen_raft::service::membership::bootstrap_status::BootstrapStatus;
use aspen_store::disk::METADATA_FILE;
use aspen_store::metadata::Metadata;
use aspen_store::state::store::STATE_FILE;
use aspen_store::wal::LOG_DIR;
use aspen_transport::address_book::configured::{AppliedPeers, IgnoredPeer};
use aspen_transport::address_book::{AddressBook, DeclareError};
use aspen_transport::endpoint::reach::Reach;
use aspen_transport::ticket::node::NodeTicket;
use aspen_transport::{EndpointSettings, LinkTimeouts, NodeEndpoint};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::bootstrap::by_name::InitialCluster;
use crate::bootstrap::by_name::member::declare_initial_members;
use crate::bootstrap::by_name::newcomer::Newcomer;
use crate::bootstrap::join::{ComeIn, ComeInError};
use crate::config::{Bootstrap, Config, NetworkProfile, PeerSetting};
use crate::data_dir::{DataDir, HIQLITE_DIR};
use crate::error::NodeError;
use crate::identity::Identity;
use crate::medium::Medium;
use crate::os::systemd;

/// What a node starts from.
pub(crate) struct Resources {
    pub(crate) config: Config,
    pub(crate) data_dir: DataDir,
    pub(crate) medium: Medium,
    pub(crate) metadata: Metadata,
    pub(crate) endpoint: Arc<NodeEndpoint>,
    /// The initial members, if the settings ask for a static bootstrap.
    pub(crate) founders: Option<Founders>,
    /// The names and the secret by which nodes find each other, if the settings have them.
    pub(crate) initial_cluster: Option<InitialCluster>,
    pub(crate) access: AccessList,
    pub(crate) tls: Option<Tls>,
    /// The ticket to join a cluster with, if the node was given one.
    pub(crate) come_in: Option<ComeIn>,
    pub(crate) http_addr: SocketAddr,
}

/// The TCP ports, which are open and not served yet.
pub(crate) struct Listeners {
    pub(crate) client: TcpListener,
    /// The port for probes and metrics, if there is one.
    pub(crate) metrics: Option<TcpListener>,
    /// Where the relay that this node serves listens, if it serves one.
    pub(crate) relay: Option<TcpListener>,
}

impl Resources {
    /// Prepares it, unless the node is asked to stop while it waits to be let into a cluster.
    pub(crate) async fn prepare(
        mut config: Config,
        asked_to_stop: &CancellationToken,
    ) -> Result<(Self, Listeners), NodeError> {
        let data_dir = DataDir::open(&config.data_dir)?;
        if data_dir.path().join(HIQLITE_DIR).exists() {
            let (dir, backend) = (data_dir.path().to_owned(), "hiqlite");
            return Err(NodeError::OtherBackend { dir, holds: HIQLITE_DIR, backend });
        }
        // Only a node on `Medium::DataDir` may migrate or otherwise change the data that the directory holds.
        let medium = Medium::new(config.storage);
        if matches!(medium, Medium::DataDir) {
            super::migration::run(data_dir.path(), asked_to_stop).await?;
        }
        let identity = Identity::resolve(
            data_dir.path(),
            config.secret_key_file.as_deref(),
            config.credentials_dir.as_deref(),
        )?;
        let mut come_in = match read_join_ticket(&config) {
            // The ticket is a secret, which is deleted once it was used.
            Err(error) if has_joined(&medium, &data_dir, &identity)? => {
                tracing::info!("the node has already joined, so it starts without its join ticket: {error}");
                None
            }
            read => read?,
        };
        // A stored ID, or one that the cluster assigns, takes precedence: the entry may be from before the key joined again.
        if config.node_id.is_none()
            && come_in.is_none()
            && !medium.holds(&data_dir.path().join(METADATA_FILE))
        {
            config.node_id = listed_id(&config, identity.public_key())?;
        }
        let initial_cluster = InitialCluster::of(&config)?;
        // Before the node waits for its cluster, or uses its ticket.
        let (access, tls) = (AccessList::new(configured_access(&config)?), load_tls(&config)?);
        medium.claim(&config, data_dir.path(), come_in.is_some())?;
        let mut waiting = None;
        if let Some(cluster) = initial_cluster.as_ref().filter(|_| come_in.is_none()) {
            // On the heap: it holds a whole endpoint.
            let found = Box::pin(find_by_name(cluster, &config, &data_dir, &identity, asked_to_stop));
            (come_in, waiting) = found.await?;
        }
        let pass = come_in.as_ref().map(|come_in| come_in.relay_pass(&identity));
        let reach =
            Reach { bind_addr: config.iroh_addr, relay: config.relay(), paths: config.iroh_paths, pass };
        if let Some(come_in) = &come_in {
            // On the heap: it holds a whole endpoint, and is run once in a node's life.
            let settled =
                Box::pin(come_in.settle(&config, medium.disk(), data_dir.path(), &identity, &reach));
            asked_to_stop.run_until_cancelled(settled).await.ok_or(ComeInError::Stopped)??;
        }
        drop(waiting);
        let metadata = metadata(&config, &medium, &data_dir, &identity)?;
        let (book, ignored) = book(&config, &metadata)?;
        ignored.iter().for_each(|entry| tracing::warn!("{entry}"));

        let listener = listener::listen(config.http_addr);
        let listener = listener.map_err(|source| NodeError::Http { addr: config.http_addr, source })?;
        let http_addr =
            listener.local_addr().map_err(|source| NodeError::Http { addr: config.http_addr, source })?;
        let metrics = listen_for_metrics(&config)?;
        let relay = match config.serve_relay {
            Some(addr) => Some(listen_for_relay(addr).await?),
            None => None,
        };
        let founders = founders(&config, &metadata)?;
        let settings = endpoint_settings(&config, &identity, reach, http_addr, access.clone());
        let endpoint = Box::pin(NodeEndpoint::bind(settings, metadata.clone(), book)).await?;

        let resources = Self {
            config,
            data_dir,
            medium,
            metadata,
            endpoint,
            founders,
            initial_cluster,
            access,
            tls,
            come_in,
            http_addr,
        };
        Ok((resources, Listeners { client: listener, metrics, relay }))
    }
}

/// Has a node without an ID find its cluster. Returns the ticket that a member issued for it, now or at an earlier start,
/// and the task that tells systemd about a wait.
async fn find_by_name(
    cluster: &InitialCluster,
    config: &Config,
    data_dir: &DataDir,
    identity: &Identity,
    asked_to_stop: &CancellationToken,
) -> Result<(Option<ComeIn>, Option<AbortOnDropHandle<()>>), NodeError> {
    refuse_missing_metadata(&Medium::DataDir, data_dir.path())?;
    let open = || Metadata::open_unnamed(data_dir.path(), identity.public_key());
    let (mut metadata, mut waiting) = (open()?, None);
    refuse_unused_id(&metadata, data_dir.path())?;
    if !metadata.is_named() {
        let status = BootstrapStatus::new("looking for its cluster");
        waiting = Some(AbortOnDropHandle::new(tokio::spawn(systemd::keep_waiting(status.clone()))));
        let (bind_addr, timeouts) = (config.iroh_addr, link_timeouts(config));
        Newcomer { cluster, identity, bind_addr, timeouts, status }.settle(metadata, asked_to_stop).await?;
        metadata = open()?;
    }
    // A node that got its ID in another way has no use for a ticket that an earlier start left.
    let ticket = metadata.roster().ticket.filter(|_| !metadata.is_named() || metadata.came_in());
    let come_in = ticket.map(|ticket| ComeIn::new(&ticket, config)).transpose()?;
    let is_current = |come_in: &ComeIn| metadata.cluster_id().is_none_or(|own| own == come_in.cluster_id());
    Ok((come_in.filter(is_current), waiting))
}

/// Refuses a directory whose ID is from a start without `initial_cluster`, and that belongs to no cluster. Its node would wait
/// forever, and `aspen init` would create a second cluster there.
pub(crate) fn refuse_unused_id(metadata: &Metadata, dir: &Path) -> Result<(), NodeError> {
    let is_in_no_cluster = metadata.cluster_id().is_none() && metadata.once_members().is_empty();
    if metadata.is_named() && is_in_no_cluster && metadata.roster().initial.is_empty() {
        return Err(NodeError::UnusedId { dir: dir.to_owned() });
    }
    Ok(())
}

/// Whether a cluster has allotted a node id to the directory. A node that was refused has its metadata already.
fn has_joined(medium: &Medium, data_dir: &DataDir, identity: &Identity) -> Result<bool, NodeError> {
    if !medium.holds(&data_dir.path().join(METADATA_FILE)) {
        return Ok(false);
    }
    let metadata = Metadata::open_unnamed(data_dir.path(), identity.public_key())?;
    Ok(metadata.is_named() && metadata.cluster_id().is_some())
}

/// Reads the tokens and clients that the settings name. It blocks.
pub(crate) fn configured_access(config: &Config) -> Result<Configured, NodeError> {
    let file = config.read_http_token()?;
    let tokens =
        file.iter().flat_map(|file| file.expose().lines()).map(HttpToken::new).collect::<Result<_, _>>()?;
    Ok(Configured {
        tokens,
        clients: config.client_keys.iter().map(|client| Arc::new(client.into())).collect(),
    })
}

/// Reads the files for TLS, if the settings name any. It blocks.
pub(crate) fn load_tls(config: &Config) -> Result<Option<Tls>, NodeError> {
    let (Some(certificate), Some(key)) = (config.tls_cert.clone(), config.tls_key.clone()) else {
        return Ok(None);
    };
    Ok(Some(Tls::load(TlsPaths { certificate, key, client_authorities: config.client_ca.clone() })?))
}

pub(crate) fn read_join_ticket(config: &Config) -> Result<Option<ComeIn>, NodeError> {
    let ticket = config.read_join_ticket()?;
    Ok(ticket.map(|ticket| ComeIn::new(ticket.expose(), config)).transpose()?)
}

pub(crate) fn refuse_missing_metadata(medium: &Medium, dir: &Path) -> Result<(), NodeError> {
    let path = dir.join(METADATA_FILE);
    // The metadata is created first. To create it again beside a log would give that log another owner.
    let mut others = [LOG_DIR, STATE_FILE].into_iter();
    let left = others.find(|name| medium.holds(&dir.join(name)));
    if let Some(holds) = left.filter(|_| !medium.holds(&path)) {
        return Err(NodeError::MetadataMissing { path, holds });
    }
    Ok(())
}

fn metadata(
    config: &Config,
    medium: &Medium,
    data_dir: &DataDir,
    identity: &Identity,
) -> Result<Metadata, NodeError> {
    refuse_missing_metadata(medium, data_dir.path())?;
    let metadata =
        Metadata::open_on(&*medium.disk(), data_dir.path(), config.node_id, identity.public_key())?;
    if metadata.recovery().is_some() {
        return Err(NodeError::RecoveryUnfinished { dir: data_dir.path().to_owned() });
    }
    metadata.count_start()?;
    Ok(metadata)
}

/// The peers that the configuration names, and those that were known at the last stop. Also returns the entries to report.
pub(crate) fn book(
    config: &Config,
    metadata: &Metadata,
) -> Result<(AddressBook, Vec<IgnoredPeer>), NodeError> {
    let book = AddressBook::new(metadata.node_id(), metadata.public_key());
    for peer in metadata.peers() {
        if let Err(error) = book.declare(peer) {
            tracing::warn!("ignoring a peer stored by the previous run: {error}");
        }
    }
    declare_initial_members(&book, metadata)?;
    book.recall_members(&metadata.once_members());
    book.recall_processes(metadata.processes());
    let ignored = apply_peers(config, &book)?.ignored;
    if metadata.cluster_id().is_none() && metadata.once_members().is_empty() {
        refuse_contradictions(&ignored)?;
    }
    Ok((book, ignored))
}

/// Puts the setting `peers` into the address book.
pub(crate) fn apply_peers(config: &Config, book: &AddressBook) -> Result<AppliedPeers, NodeError> {
    let peers: Vec<Peer> = config.peers.iter().map(peer).collect::<Result<_, _>>()?;
    for (peer, setting) in peers.iter().zip(&config.peers) {
        book.set_host_names(peer.info.public_key, setting.host_names());
    }
    Ok(book.configure(peers))
}

/// Refuses the list of a node that is in no cluster, because no membership decides which entry is right.
pub(crate) fn refuse_contradictions(ignored: &[IgnoredPeer]) -> Result<(), DeclareError> {
    // A key may be added again under another ID than the list has for it.
    let contradiction = ignored.iter().find(|entry| !matches!(entry.reason, DeclareError::EntryOwnKey(_)));
    contradiction.map_or(Ok(()), |entry| Err(entry.reason.clone()))
}

/// The ID that `peers` lists for a key.
pub(crate) fn listed_id(config: &Config, key: PublicKey) -> Result<Option<NodeId>, NodeError> {
    let peers: Vec<Peer> = config.peers.iter().map(peer).collect::<Result<_, _>>()?;
    let listed = peers.iter().find(|peer| peer.info.public_key == key);
    // The default ID would be stored, although it is another node's.
    if listed.is_none() && peers.iter().any(|peer| peer.node_id == NodeId(1)) {
        return Err(NodeError::KeyNotListed { key });
    }
    Ok(listed.map(|peer| peer.node_id))
}

/// The node that a setting names.
fn peer(setting: &PeerSetting) -> Result<Peer, NodeError> {
    match setting {
        PeerSetting::Ticket(ticket) => Ok(ticket.parse::<NodeTicket>()?.into()),
        PeerSetting::Node(peer, _) => Ok(peer.clone()),
    }
}

/// The nodes that this one is to found a cluster with: those that the configuration names, or those that it found by name.
fn founders(config: &Config, metadata: &Metadata) -> Result<Option<Founders>, NodeError> {
    if config.bootstrap != Bootstrap::Static {
        return Ok(metadata.roster().founders());
    }
    let own = (metadata.node_id(), metadata.public_key());
    let mut named = Vec::new();
    for setting in &config.peers {
        let Peer { node_id, info } = peer(setting)?;
        named.push((node_id, info.public_key));
    }
    Ok(Some(Founders::new(own, named)))
}

fn endpoint_settings(
    config: &Config,
    identity: &Identity,
    reach: Reach,
    http_addr: SocketAddr,
    access: AccessList,
) -> EndpointSettings {
    EndpointSettings {
        secret_key: identity.secret_key().clone(),
        reach,
        mdns: config.iroh_mdns,
        timeouts: link_timeouts(config),
        access,
        http_addr: Some(http_addr),
        serves_relay: config.serve_relay.is_some(),
    }
}

fn link_timeouts(config: &Config) -> LinkTimeouts {
    match config.network_profile {
        NetworkProfile::Lan => LinkTimeouts::lan(),
        NetworkProfile::Wan => LinkTimeouts::wan(),
    }
}

pub(crate) fn listen_for_metrics(config: &Config) -> Result<Option<TcpListener>, NodeError> {
    let listen = |addr| listener::listen(addr).map_err(|source| NodeError::Metrics { addr, source });
    config.metrics_addr.map(listen).transpose()
}

async fn listen_for_relay(addr: SocketAddr) -> Result<TcpListener, NodeError> {
    TcpListener::bind(addr).await.map_err(|source| NodeError::Relay { addr, source })
}
