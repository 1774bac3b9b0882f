//! Carries out actions for the state machine that gets this machine into its cluster
//! (`aspen_membership::entry`). This module covers the time before Raft starts, when the data directory is
//! locked but not yet opened. Other nodes are contacted through a temporary network endpoint that has no node
//! ID.
//!
//! The endpoint is bound only when it is first needed, so a node that is already a member starts without
//! binding it.

use std::collections::BTreeSet;
use std::future::ready;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use aspen_access::AccessList;
use aspen_membership::bootstrap::by_name::Affiliation;
use aspen_membership::entry::{Event, Examination, Failure, Record, Secret, State};
use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};
use aspen_service::members::bootstrap_status::BootstrapStatus;
use aspen_service::members::{facts, stored_admission};
use aspen_store::files::corruption::StorageFault;
use aspen_store::files::disk::{Disk, METADATA_FILE, MemoryDisk};
use aspen_store::integrity::log_lineage::Position;
use aspen_store::metadata::Metadata;
use aspen_store::metadata::roster::Roster;
use aspen_store::offline::repair::{self, Action, Plan};
use aspen_store::wal::{DiskLog, LOG_DIR};
use aspen_transport::network::address_book::AddressBook;
use aspen_transport::network::relay::RelayServer;
use aspen_transport::peer::bootstrap::by_name::server::NameServer;
use aspen_transport::peer::bootstrap::by_name::{Answer, Request};
use aspen_transport::peer::bootstrap::unnamed;
use aspen_transport::ticket::join::JoinTicket;
use aspen_transport::{EndpointSettings, NodeEndpoint};
use tokio::sync::{OnceCell, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{Driver, NameServers, Node, blocking, lock, stored_ticket};
use crate::declaration::MemberSettings;
use crate::endpoint::{endpoint_settings, listen_for_relay, reach};
use crate::error::NodeError;
use crate::identity::Identity;
use crate::medium::Medium;
use crate::os::systemd;
use crate::stage::Stage;

/// Capacity of the in-memory disk that holds the temporary endpoint's metadata.
const METADATA_MAX_BYTES: u64 = 16 * 1024 * 1024;

/// The data and resources with which a node obtains a node ID, or repairs its data, before Raft starts.
pub(crate) struct Starting {
    settings: MemberSettings,
    key: PublicKey,
    ticket: Option<JoinTicket>,
    disk: Arc<dyn Disk>,
    has_metadata: bool,
    incarnation: OnceLock<u64>,
    /// The error with which the node's previous run failed, if any.
    failure: Option<String>,
    plan: Mutex<Option<Plan>>,
    /// The position of the last committed log entry. It is set when `examine` inspects the data directory
    /// after a failure.
    pub(super) committed: Mutex<Option<Position>>,
    /// A description of the corruption that `repair` has fixed. It is set only after a successful repair.
    repaired: OnceLock<String>,
    for_endpoint: EndpointSettings,
    book: AddressBook,
    /// The temporary network endpoint, and the task that serves its incoming connections. Both are created on
    /// first use.
    port: OnceCell<(Arc<NodeEndpoint>, AbortOnDropHandle<()>)>,
    relay: OnceLock<AbortOnDropHandle<()>>,
    servers: NameServers,
    /// The host names by which other nodes have called this node. The set is emptied each time that this node
    /// polls the hosts in `initial_cluster`.
    dialed: Arc<Mutex<BTreeSet<String>>>,
    status: BootstrapStatus,
    waiting: OnceLock<AbortOnDropHandle<()>>,
    stage: watch::Sender<Stage>,
}

impl Starting {
    /// Creates the driver's state for a node whose Raft has not started yet. The network endpoint is not
    /// bound yet. `ticket` is the join ticket from the settings.
    pub fn new(
        settings: &MemberSettings,
        identity: &Identity,
        medium: &Medium,
        ticket: Option<JoinTicket>,
        stage: &watch::Sender<Stage>,
    ) -> Box<Self> {
        let config = &settings.config;
        let key = identity.public_key();
        let reach = reach(config, identity, ticket.as_ref());
        Box::new(Self {
            settings: settings.clone(),
            key,
            ticket,
            disk: medium.disk(),
            has_metadata: medium.holds(&config.data_dir.join(METADATA_FILE)),
            incarnation: OnceLock::new(),
            failure: None,
            plan: Mutex::default(),
            committed: Mutex::default(),
            repaired: OnceLock::new(),
            for_endpoint: endpoint_settings(
                config,
                identity,
                reach,
                config.client_port(),
                AccessList::default(),
            ),
            // The node ID is a placeholder. This temporary endpoint takes no part in Raft, so the IDs in its
            // address book only need to be distinct.
            book: AddressBook::new(NodeId(u64::MAX), key),
            port: OnceCell::new(),
            relay: OnceLock::new(),
            servers: watch::Sender::new(None),
            dialed: Arc::default(),
            status: BootstrapStatus::new(""),
            waiting: OnceLock::new(),
            stage: stage.clone(),
        })
    }

    /// Tries to make the node usable again after its previous run ended with `failure`, or after its key pair
    /// has changed. This either repairs the data, or asks the cluster for a new node ID. Returns a
    /// description of the corruption that was repaired, if any.
    ///
    /// # Errors
    ///
    /// - `NodeError::TaskFailed` with the text of `failure`, if the node cannot recover from that failure.
    /// - [`NodeError::Restart`] if the machine has obtained a new ID, and the node must restart to use it.
    /// - The error of any step that fails, such as binding the temporary endpoint.
    pub async fn heal(mut self: Box<Self>, failure: Option<String>) -> Result<Option<String>, NodeError> {
        self.failure.clone_from(&failure);
        let directory = Metadata::read_only(self.dir()).ok().flatten().as_ref().map(facts::directory);
        let driver = self.driver();
        let ticket = driver.conceal(Secret::Given, self.ticket.clone());
        let ended = driver.run(Event::Booted { directory, ticket, has_failed: failure.is_some() }).await;
        if let Some((endpoint, _)) = self.port.get() {
            endpoint.close().await;
        }
        match (ended, failure) {
            (Err(NodeError::Entry(Failure::Unhealed)), Some(failure)) => Err(NodeError::TaskFailed(failure)),
            (ended, _) => ended.map(|_| self.repaired.get().cloned()),
        }
    }

    /// Obtains a node ID from the cluster, if this node still needs one assigned. Returns the join ticket, if
    /// any, with which the node later asks to be added as a member.
    pub async fn settle(mut self: Box<Self>) -> Result<Option<JoinTicket>, NodeError> {
        let (directory, stored) = match self.has_metadata.then(|| self.open()).transpose()? {
            Some(metadata) => (Some(facts::directory(&metadata)), stored_ticket(&metadata)?),
            None => (None, None),
        };
        let driver = self.driver();
        let (stored, given) =
            (driver.conceal(Secret::Stored, stored), driver.conceal(Secret::Given, self.ticket.clone()));
        let ended = driver.run(Event::Opened { directory, stored, given }).await;
        match self.port.take() {
            Some((endpoint, serving)) if ended.is_ok() => {
                drop(serving);
                unnamed::release(endpoint).await;
            }
            Some((endpoint, _)) => endpoint.close().await,
            None => {}
        }
        ended
    }

    fn driver(&self) -> Driver<'_> {
        Driver::new(Node::Starting(self), self.key, watch::channel(self.settings.clone()).1)
    }

    fn dir(&self) -> &Path {
        &self.settings.config.data_dir
    }

    /// Opens the node's metadata. If there is none yet, creates it without a node ID.
    fn open(&self) -> Result<Metadata, NodeError> {
        Ok(Metadata::open_unnamed(&*self.disk, self.dir(), self.key)?)
    }

    pub(super) fn incarnation(&self) -> Result<u64, NodeError> {
        if let Some(incarnation) = self.incarnation.get() {
            return Ok(*incarnation);
        }
        self.open().map(|metadata| *self.incarnation.get_or_init(|| metadata.incarnation()))
    }

    pub(super) fn store(&self, record: Record) -> Result<(), NodeError> {
        match record {
            Record::Id(node_id, cluster_id, members) => {
                // Create an empty log before storing the ID. Once the directory belongs to a cluster, a
                // missing log is treated as data loss.
                drop(DiskLog::open_on(self.disk.clone(), &self.dir().join(LOG_DIR), Arc::default())?);
                Ok(self.open()?.name(node_id, cluster_id, &members)?)
            }
            Record::InitialMember(node_id, roster) => {
                Ok(self.open()?.name_initial_member(node_id, &roster)?)
            }
            other => panic!("{other:?} is stored only after the start"),
        }
    }

    pub(super) fn store_ticket(&self, name: String, ticket: &JoinTicket) -> Result<(), NodeError> {
        let roster =
            Roster { keys: [(name, self.key)].into(), ticket: Some(ticket.to_string()), ..Roster::default() };
        Ok(self.open()?.change_roster(|stored| *stored = roster)?)
    }

    pub(super) async fn examine(&self) -> Result<Examination, NodeError> {
        let dir = self.dir().to_owned();
        let plan = blocking(move || repair::plan(&dir)).await;
        let plan = plan.map_err(|error| {
            NodeError::TaskFailed(self.failure.clone().unwrap_or_else(|| error.to_string()))
        })?;
        let is_lost = matches!(plan.action, Action::RebuildState { .. } | Action::Rejoin { .. })
            && plan.report.damage.iter().all(StorageFault::is_corruption);
        let found = Examination {
            corruption: plan.report.damage.first().filter(|_| is_lost).map(ToString::to_string),
            is_lossless: plan.is_lossless(),
            repairs_count: stored_admission::corrupt_states_count(&*self.disk, self.dir()),
            members: plan.members.clone(),
            committed: plan.committed.map(|position| position.log_id),
        };
        *lock(&self.committed) = plan.committed;
        *lock(&self.plan) = Some(plan);
        Ok(found)
    }

    /// Rebuilds the corrupt state from the log, and returns whether that succeeded.
    pub(super) async fn repair(&self) -> bool {
        let plan = lock(&self.plan).take().expect("a repair follows an examination");
        let corruption = plan.report.damage.first().map(ToString::to_string).unwrap_or_default();
        let repaired = blocking(move || plan.carry_out(|_, _| {})).await;
        match &repaired {
            Ok(_) => {
                tracing::warn!("rebuilt the state from the log, and kept any corrupt file beside it");
                self.repaired.set(corruption).ok();
            }
            Err(error) => tracing::error!("cannot repair the state: {error}"),
        }
        repaired.is_ok()
    }

    pub(super) fn show(&self, state: State, message: &str) {
        self.status.set_message(&state.label(message));
        match state {
            // While the node is joining with a ticket, update only systemd's status text, and do not report
            // the node as ready. The join has a timeout, so `systemctl start` can wait for its outcome.
            State::Redeeming => systemd::show(&self.status.message()),
            _ => {
                if state != State::Examining {
                    self.stage.send_replace(Stage::WaitsForCluster(self.status.clone()));
                }
                self.waiting.get_or_init(|| spawn(systemd::keep_waiting(self.status.clone())));
            }
        }
    }

    pub(super) async fn endpoint(&self) -> Result<Arc<NodeEndpoint>, NodeError> {
        let (endpoint, serving) = self.port.get_or_try_init(|| self.bind()).await?;
        if serving.is_finished() { Err(NodeError::PortClosed) } else { Ok(endpoint.clone()) }
    }

    async fn bind(&self) -> Result<(Arc<NodeEndpoint>, AbortOnDropHandle<()>), NodeError> {
        let metadata = Metadata::open_unnamed(&MemoryDisk::new(METADATA_MAX_BYTES), self.dir(), self.key)?;
        let endpoint = NodeEndpoint::bind(self.for_endpoint.clone(), metadata, self.book.clone()).await?;
        Ok((endpoint.clone(), spawn(unnamed::serve(endpoint, self.servers.subscribe()))))
    }

    /// Adds these nodes to the temporary endpoint's address book. The endpoint then uses their relays, and
    /// lets them use this node's relay.
    pub(super) fn declare<'n>(&self, nodes: impl IntoIterator<Item = &'n NodeInfo>) {
        for info in nodes {
            let node_id = NodeId(self.book.all().len() as u64 + 1);
            self.book.declare(Peer { node_id, info: info.clone() }).ok();
        }
    }

    /// Starts this node's relay server before Raft starts, if a relay server is configured and not yet
    /// running. The other members may need it to reach each other and form a quorum.
    ///
    /// The server does not have to free its port for the relay server of the regular startup. It runs only
    /// while the node applies for a new node ID, and the node then restarts before it runs Raft.
    pub(super) fn serve_relay(&self, endpoint: &Arc<NodeEndpoint>) -> Result<(), NodeError> {
        if self.relay.get().is_none()
            && let Some(listener) = listen_for_relay(&self.settings.config)?
        {
            let relay = RelayServer { endpoint: endpoint.clone(), reader: None, listener };
            self.relay.set(spawn(relay.run(CancellationToken::new()))).ok();
        }
        Ok(())
    }

    /// Sets the `affiliation` (whether this node belongs to a cluster) with which this node answers calls to
    /// its host name. With `None`, such calls are rejected. A new `Some` is ignored while an answer is
    /// already set, so pass `None` first to replace an answer.
    pub(super) fn answer_with(&self, affiliation: Option<Affiliation>) {
        if affiliation.is_some() == self.servers.borrow().is_some() {
            return;
        }
        self.servers.send_replace(affiliation.zip(self.settings.names.as_ref()).map(
            |(affiliation, listed)| {
                let dialed_as = self.dialed.clone();
                let names = listed.texts();
                Arc::new(NameServer::new(listed.secret.clone(), move |_, request| {
                    let Request::Affiliation { dialed } = request else {
                        return ready(Answer::Refused("it is not a member".to_owned()));
                    };
                    lock(&dialed_as).extend(dialed.filter(|name| names.contains(name)));
                    ready(Answer::Affiliation(affiliation.clone()))
                }))
            },
        ));
    }

    pub(super) fn take_dialed(&self) -> BTreeSet<String> {
        std::mem::take(&mut lock(&self.dialed))
    }
}

fn spawn(task: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(task))
}
