//! What a node stores about other nodes, and how it restores its known nodes from that at the next start.

use std::collections::BTreeMap;

use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};

use super::KnownNodes;
use super::error::{DeclareError, IgnoredPeer};
use super::list::{Origin, refuse_contradictions};

/// What a node's metadata records about other nodes. The known nodes are restored from it at startup.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The result of [`KnownNodes::to_store`] in the previous run, or the members that the cluster named when
    /// it assigned this node's ID.
    pub peers: Vec<Peer>,
    /// The keys of all nodes that this node has known as members, as [`KnownNodes::past_members`] returned
    /// them in the previous run.
    pub past_members: Vec<PublicKey>,
    /// The initial members that were found at the host names in `initial_cluster`.
    pub initial_members: BTreeMap<NodeId, NodeInfo>,
    /// How the node got into its cluster.
    pub origin: Origin,
}

impl Stored {
    /// Decides whether the entries of `peers` that were ignored at startup must make the start fail. They do
    /// only on a node that has never been in a cluster.
    ///
    /// # Errors
    ///
    /// The first contradiction among the entries, if the node has never been in a cluster.
    pub fn check_list(&self, ignored: &[IgnoredPeer]) -> Result<(), DeclareError> {
        if self.origin == Origin::NoCluster && self.past_members.is_empty() {
            refuse_contradictions(ignored)?;
        }
        Ok(())
    }
}

impl KnownNodes {
    /// Restores the known nodes at a start, before the setting `peers` is applied. Also returns an error for
    /// each stored peer that was left out.
    ///
    /// # Errors
    /// An initial member contradicts this node or a stored peer.
    pub fn restore(
        node_id: NodeId,
        public_key: PublicKey,
        stored: &Stored,
    ) -> Result<(Self, Vec<DeclareError>), DeclareError> {
        let mut known = Self::new(node_id, public_key);
        let left_out = stored.peers.iter().filter_map(|peer| known.declare(peer.clone()).err()).collect();
        if stored.past_members.is_empty() {
            known.declare_initial_members(&stored.initial_members)?;
        }
        known.remember_members(&stored.past_members);
        Ok((known, left_out))
    }

    /// Admits the cluster's initial members, which were found at the host names in the setting
    /// `initial_cluster`. Called only if this node has not seen a membership yet.
    fn declare_initial_members(&mut self, initial: &BTreeMap<NodeId, NodeInfo>) -> Result<(), DeclareError> {
        // The stored peers with these IDs are dropped first, because an initial member may have got a new key
        // since they were stored.
        self.declared.retain(|node_id, _| !initial.contains_key(node_id));
        let own_id = self.own.0;
        let mut others = initial.iter().filter(|(node_id, _)| **node_id != own_id);
        others.try_for_each(|(node_id, info)| self.declare(Peer { node_id: *node_id, info: info.clone() }))
    }

    /// The nodes to store for the next start.
    pub fn to_store(&self) -> Vec<Peer> {
        let peer = |node_id| Some(Peer { node_id, info: self.recorded_info(node_id)?.clone() });
        let known = self.ids().into_iter().filter_map(peer);
        // A node that `peers` declares as a member, but that is not in the membership, is not stored. The
        // next start may have a different `peers` list.
        known.filter(|peer| !self.is_only_listed(peer.node_id, &peer.info.public_key)).collect()
    }

    /// Returns the keys of all nodes that this node has known as members, for the caller to store. They are
    /// ordered by when they left, earliest first.
    pub fn past_members(&self) -> &[PublicKey] {
        &self.past_members
    }
}
