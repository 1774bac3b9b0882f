//! A process's end of the network: who answers, and who is admitted. The real [`KnownNodes`] decides that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use aspen_membership::known::KnownNodes;
use aspen_model::{Founders, NodeId, NodeInfo, Peer, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::state::ConsensusState;
use aspen_raft::guard::Guard;
use aspen_service::Services;
use aspen_service::members::RaftCluster;
use aspen_store::copies::snapshot::SnapshotInbox;
use aspen_store::metadata::Metadata;
use aspen_store::state::StateReader;
use aspen_store::state::disk_health::DiskHealth;
use tokio::sync::Notify;

use super::Address;
use super::guard::Checks;
use crate::machine::Host;
use crate::world::{World, lock};

/// Who answers.
#[derive(Clone)]
pub struct Handlers {
    /// Votes, appends, snapshots.
    pub raft: RaftHandle,
    /// Where snapshots are received.
    pub inbox: SnapshotInbox,
    /// Requests of clients and of other nodes.
    pub service: Services,
    /// Operations on the cluster.
    pub cluster: Arc<RaftCluster>,
    /// Told whenever the leader speaks.
    pub consensus: Arc<ConsensusState>,
    /// How far the node has applied.
    pub reader: StateReader,
    /// The health of its disk.
    pub disk: Arc<DiskHealth>,
    /// What its data directory knows about itself.
    pub metadata: Metadata,
    /// Whom it admits.
    pub book: Arc<Book>,
    /// Its settings, if it runs on a host.
    pub host: Option<Arc<Host>>,
    /// The initial members, if it is one of them.
    pub founders: Option<Founders>,
    /// What checks the sender of a message. The network sets it for each, if the node has a guard.
    pub checks: Option<Checks>,
}

/// The nodes that a process knows.
pub struct Book {
    known: Mutex<KnownNodes>,
    changed: Notify,
}

impl Book {
    /// Reads them.
    pub fn known(&self) -> MutexGuard<'_, KnownNodes> {
        lock(&self.known)
    }

    /// Changes them.
    pub fn change<T>(&self, change: impl FnOnce(&mut KnownNodes) -> T) -> T {
        self.changed.notify_one();
        change(&mut lock(&self.known))
    }

    /// Waits until they may have changed since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// This node, and the other members.
    pub fn members(&self) -> Vec<Peer> {
        let known = self.known();
        let (node_id, public_key) = known.own();
        let own = Peer { node_id, info: NodeInfo { public_key, ..NodeInfo::default() } };
        let peer = |node_id| Some(Peer { node_id, info: known.info(node_id)?.clone() });
        [own].into_iter().chain(known.members().into_iter().filter_map(peer)).collect()
    }
}

/// See the module.
pub struct Station {
    /// Its machine.
    pub address: Address,
    /// Its node.
    pub id: NodeId,
    pub key: PublicKey,
    /// The number of the process.
    pub life: u64,
    /// The run, as this process sees it.
    pub world: World,
    /// Whom it admits.
    pub book: Arc<Book>,
    handlers: OnceLock<Handlers>,
    guard: OnceLock<Arc<Guard>>,
    hellos: Mutex<Hellos>,
    /// Whether the members are being asked about an unknown node.
    is_asking: AtomicBool,
}

/// What has come of a process's hellos.
#[derive(Default)]
pub struct Hellos {
    /// The members that have answered that this process has lost data.
    pub refused_by: BTreeSet<NodeId>,
    /// The members that do not admit it under its ID.
    pub(super) rejected_by: BTreeSet<NodeId>,
    /// The machine and the process of each key whose hello the guard has accepted, while their connections
    /// are open.
    pub(super) accepted: BTreeMap<PublicKey, (Address, u64)>,
}

impl Station {
    /// The end of one process of a machine.
    pub fn new(address: Address, life: u64, known: KnownNodes, world: World) -> Self {
        let (id, key) = known.own();
        Self {
            address,
            id,
            key,
            life,
            world,
            book: Arc::new(Book { known: Mutex::new(known), changed: Notify::new() }),
            handlers: OnceLock::new(),
            guard: OnceLock::new(),
            hellos: Mutex::default(),
            is_asking: AtomicBool::new(false),
        }
    }

    /// Begins to answer.
    pub fn open(&self, handlers: Handlers) {
        assert!(self.handlers.set(handlers).is_ok(), "a process begins to answer once");
    }

    /// Has a guard decide on all hellos, before the station opens.
    pub fn set_guard(&self, guard: Arc<Guard>) {
        assert!(self.guard.set(guard).is_ok(), "a process has one guard");
    }

    /// That guard.
    pub fn guard(&self) -> Option<&Arc<Guard>> {
        self.guard.get()
    }

    /// Why members refuse this process, if they do.
    pub fn refusal(&self) -> Option<String> {
        let told = self.hellos().refused_by.first().map(|by| format!("node {by} says that it has lost data"));
        self.guard().and_then(|guard| guard.reason()).or(told)
    }

    /// Why it dials no node, if its guard has excluded it.
    pub(super) fn exclusion(&self) -> Option<String> {
        self.guard().filter(|guard| guard.stage().is_excluded())?.reason()
    }

    /// Whether it answers.
    pub fn is_open(&self) -> bool {
        self.handlers.get().is_some()
    }

    /// The other members, as far as they are known.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.book.known().members()
    }

    /// The key of a known node.
    pub fn key_of(&self, id: NodeId) -> Option<PublicKey> {
        self.book.known().info(id).map(|info| info.public_key)
    }

    /// The ID under which a key is admitted.
    pub fn admitted(&self, key: &PublicKey) -> Option<NodeId> {
        self.book.known().admitted(key)
    }

    /// Whether a node is admitted although the log does not name it: it was declared, or a member has vouched
    /// for it.
    pub(super) fn has_declared(&self, id: NodeId) -> bool {
        let known = self.book.known();
        known.declaration(id).is_some()
            || known.members().contains(&id) && !known.logged_members().nodes.contains_key(&id)
    }

    /// Begins a round of questions about an unknown node, unless one is under way.
    pub(super) fn begin_asking(&self) -> bool {
        !self.is_asking.swap(true, Ordering::Relaxed)
    }

    /// The round is over.
    pub(super) fn end_asking(&self) {
        self.is_asking.store(false, Ordering::Relaxed);
    }

    /// What has come of its hellos.
    pub fn hellos(&self) -> MutexGuard<'_, Hellos> {
        lock(&self.hellos)
    }

    /// Who answers, once it is open.
    pub fn handlers(&self) -> Option<Handlers> {
        self.handlers.get().cloned()
    }
}
