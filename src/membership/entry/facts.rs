//! The inputs from which a machine decides how to become or stay a member: its settings, its data directory and its running node.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use aspen_model::{ClusterId, Founders, Founding, NodeId, Peer, PublicKey};
use aspen_store::metadata::proofs::{Exclusion, Proofs};
use aspen_store::types::LogId;

use crate::application::Application;

/// The public key of the node at each host name in `initial_cluster`.
pub type Keys = BTreeMap<String, PublicKey>;

/// A marker file in a data directory, which keeps the machine from getting a new node ID. The file survives a corruption of the
/// metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Marker {
    /// The directory holds committed writes that its cluster lacks.
    Diverged,
    /// The directory is a copy: while a node ran on it, another process answered under the same node ID.
    Copy,
}

/// The markers of a data directory, each with the cluster that it is about.
pub type Markers = BTreeMap<Marker, ClusterId>;

/// What the settings say about this machine and its members.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// This machine's key.
    pub key: PublicKey,
    /// The setting `peers`.
    pub peers: Vec<Peer>,
    /// The setting `initial_cluster`, sorted.
    pub names: Vec<String>,
    /// Whether an entry of `peers` has a host name.
    pub has_host_names: bool,
    /// False with `bootstrap = "manual"`.
    pub may_bootstrap: bool,
    /// Whether `peers` or `initial_cluster` declares who the members should be.
    pub declares_members: bool,
    /// The setting `healing`: whether the machine may replace its node ID without an operator, for example after losing its data.
    pub heals: bool,
    /// False for a permanent learner.
    pub wants_vote: bool,
    /// False for a node in memory, which never asks for a new node ID.
    pub is_on_disk: bool,
    /// Whether it serves a relay.
    pub serves_relay: bool,
}

/// What the metadata of a data directory holds.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    /// The public key of the node that owns the data directory.
    pub key: PublicKey,
    /// Its ID, once it has one.
    pub node_id: Option<NodeId>,
    /// A random number that was generated when this data directory was created. It distinguishes the directory from the node's
    /// other directories.
    pub incarnation: u64,
    /// Its cluster.
    pub cluster_id: Option<ClusterId>,
    /// Whether a cluster has assigned its ID.
    pub id_was_assigned: bool,
    /// The nodes that it knows.
    pub peers: Vec<Peer>,
    /// The keys that it has ever known as members.
    pub past_members: Vec<PublicKey>,
    /// The cluster bootstrap that this node has agreed to, as one of the initial members.
    pub founding: Option<Founding>,
    /// The key of the node that was last found at each host name in `initial_cluster`.
    pub keys: Keys,
    /// The initial members that this node has found at the host names in `initial_cluster`.
    pub initial: Option<Founders>,
    /// The stored proofs of rolled-back data directories, and any reason why this node is excluded from its cluster.
    pub proofs: Proofs,
}

impl Directory {
    /// Whether the node is new: it has no log, and no cluster has assigned it an ID.
    pub fn is_new(&self, has_log: bool) -> bool {
        !self.id_was_assigned && !has_log
    }

    /// This node's host name in `initial_cluster`, which is the name that is recorded for its own key.
    pub(super) fn host(&self) -> Option<String> {
        self.keys.iter().find(|(_, key)| **key == self.key).map(|(host, _)| host.clone())
    }

    /// The node's cluster ID, if the metadata records that the node holds writes which that cluster lacks.
    pub(super) fn diverged_from(&self) -> Option<ClusterId> {
        let is_own = self.proofs.owner == self.cluster_id.zip(self.node_id);
        self.cluster_id
            .filter(|_| is_own && matches!(self.proofs.exclusion, Some(Exclusion::Diverged { .. })))
    }

    pub(super) fn has_other_members(&self) -> bool {
        let is_joining = self.id_was_assigned && self.past_members.is_empty();
        self.peers.iter().any(|peer| is_joining || self.past_members.contains(&peer.info.public_key))
    }
}

/// The result of checking all files in a data directory for corruption.
#[derive(Clone, Debug, Default)]
pub struct Examination {
    /// Describes the first corruption that has destroyed data. A failure to read a file does not count, because the file may be intact.
    pub corruption: Option<String>,
    /// Whether the state can be rebuilt without a loss.
    pub is_lossless: bool,
    /// The number of corrupt state files that earlier repairs have left in the data directory.
    pub repairs_count: usize,
    /// The members that the files name.
    pub members: Vec<Peer>,
    /// The last entry that is known to be committed.
    pub committed: Option<LogId>,
}

/// A running node at one moment.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// Its metadata.
    pub directory: Directory,
    /// Whether it has a log. A node whose Raft has stopped counts as having one.
    pub has_log: bool,
    /// Whether a committed entry has added this node to the membership. Having that entry in the log is not enough: a new leader
    /// may discard it.
    pub has_joined: bool,
    /// Whether the node's status reports that its request for a node ID was refused or must wait.
    pub is_kept_out: bool,
    /// Whether this node has stopped because `aspen-node recover` on another member has replaced its cluster.
    pub is_replaced: bool,
    /// Whether it has caught up with a leader.
    pub has_caught_up: bool,
    /// The request for a new node ID that the node would send, if it has a reason to.
    pub application: Option<Application>,
    /// The members in its log.
    pub members: BTreeMap<PublicKey, NodeId>,
    /// This node and the connected members, each with the addresses that it announces.
    pub connected: BTreeMap<PublicKey, Vec<SocketAddr>>,
}
