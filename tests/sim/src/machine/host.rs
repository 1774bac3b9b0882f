//! The settings of a machine that finds its node ID and its cluster by itself, as `aspen-node` has them.

use std::sync::Arc;

use aspen_membership::application::Application;
use aspen_membership::entry::{Settings, Ticket};
use aspen_membership::known::{KnownNodes, Origin, PeerList};
use aspen_model::{ClusterVersion, Founders, Listed, NodeId, Peer, PublicKey, RollbackTerms, SecretHash};
use aspen_service::replica::Replica;
use aspen_store::metadata::Metadata;
use tokio::sync::watch;

/// What an operator writes into the settings.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The machine's name.
    pub name: String,
    /// The members by their keys.
    pub peers: Vec<Peer>,
    /// The members by their host names, sorted.
    pub names: Vec<String>,
    /// A join ticket.
    pub ticket: Option<Ticket<SecretHash>>,
    /// Whether it bootstraps a cluster of its own if it has none.
    pub starts_alone: bool,
    /// The highest version that the cluster may rise to.
    pub version_max: Option<ClusterVersion>,
    /// The first pause between repeated healings.
    pub healing_backoff_s: u64,
    /// Whether `healing` is off.
    pub forbids_healing: bool,
}

/// Is told of each application that a cluster admits, with the new ID.
pub type OnAdmission = Box<dyn Fn(&Application, NodeId) + Send + Sync>;

/// See the module.
pub struct Host {
    /// Its key, which is not on its data volume.
    pub key: PublicKey,
    /// Its settings. A running process reloads them.
    pub config: watch::Sender<Config>,
    pub(super) on_admission: OnAdmission,
}

impl Host {
    /// A host with these settings.
    pub fn new(key: PublicKey, config: Config, on_admission: OnAdmission) -> Arc<Self> {
        Arc::new(Self { key, config: watch::Sender::new(config), on_admission })
    }

    /// What the state machine is told of them.
    pub fn settings(&self) -> Settings {
        let Config { peers, names, forbids_healing, .. } = self.config.borrow().clone();
        Settings {
            key: self.key,
            declares_members: !peers.is_empty() || !names.is_empty(),
            peers,
            names,
            may_bootstrap: true,
            heals: !forbids_healing,
            wants_vote: true,
            is_on_disk: true,
            ..Settings::default()
        }
    }

    /// Puts them into a node's reports.
    pub fn declare(&self, metadata: &Metadata, replica: &Replica) {
        let (config, keys) = (self.config.borrow().clone(), metadata.roster().keys);
        let by_name = config.names.iter().map(|name| Listed {
            public_key: keys.get(name).copied(),
            name: Some(name.clone()),
            host: Some(name.clone()),
            node_id: None,
        });
        let by_key = config.peers.iter().map(|peer| Listed {
            public_key: Some(peer.info.public_key),
            node_id: Some(peer.node_id),
            ..Listed::default()
        });
        let mut list: Vec<Listed> = by_name.chain(by_key).collect();
        list.sort_by_cached_key(Listed::entry);
        let listed_name =
            list.iter().find(|it| it.public_key == Some(self.key)).and_then(|it| it.name.clone());
        replica.declarations.change(|own| {
            let timer = own.rollback.take().map_or_else(|| metadata.window_timer(), |terms| terms.timer);
            let (version_max, starts) = (config.version_max, metadata.starts());
            *own = Default::default();
            own.name = listed_name.unwrap_or(config.name);
            own.list = (!list.is_empty()).then_some(list);
            own.healing_backoff_s = config.healing_backoff_s;
            own.forbids_healing = config.forbids_healing;
            own.rollback = Some(RollbackTerms { window_s: 0, version_max, starts, timer });
        });
    }

    /// Puts its list into the known nodes, and returns the keys that must be disconnected.
    pub(super) fn apply_list(&self, known: &mut KnownNodes, metadata: &Metadata) -> Vec<PublicKey> {
        let Settings { peers, declares_members, .. } = self.settings();
        let origin = Origin::of(metadata.cluster_id(), metadata.id_was_assigned());
        known.apply_list(PeerList { peers, declares_members }, origin).replaced
    }

    /// The ID that its own list has for it.
    pub(super) fn listed_id(&self) -> Option<NodeId> {
        self.config.borrow().peers.iter().find(|it| it.info.public_key == self.key).map(|it| it.node_id)
    }

    /// The initial members, if its node is one of them.
    pub(super) fn founders(&self, metadata: &Metadata) -> Option<Founders> {
        let peers = self.config.borrow().peers.clone();
        if peers.is_empty() || metadata.id_was_assigned() {
            return metadata.roster().founders();
        }
        let listed = peers.into_iter().map(|peer| (peer.node_id, peer.info.public_key));
        Some(Founders::new((metadata.node_id(), self.key), listed))
    }
}
