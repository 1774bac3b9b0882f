//! Applies the setting `peers`, a list of node IDs, public keys and addresses, to the nodes that this node
//! knows.
//!
//! # Invariants
//!
//! - The cluster's membership overrides `peers`. An entry that contradicts the membership is reported and its
//!   key is not admitted, whichever of the two this node learned first.
//! - `peers` overrides earlier declarations of nodes that are not members, so a wrong entry can be corrected.
//! - No entry of `peers` removes the address at which a member was last reached.

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::{ClusterId, NodeId, NodeInfo, Peer, PublicKey};
use aspen_store::metadata::PEERS_MAX_COUNT;

use super::KnownNodes;
use super::error::{DeclareError, IgnoredPeer};

/// Once this many nodes are known, further entries of the setting `peers` add no node. That leaves capacity
/// in the stored peer list for the cluster's members.
const CONFIGURED_MAX_COUNT: usize = PEERS_MAX_COUNT / 2;

/// The setting `peers`.
#[derive(Clone, Debug, Default)]
pub struct PeerList {
    /// The entries of the setting `peers`, which may include this node.
    pub peers: Vec<Peer>,
    /// Whether the settings declare these peers as the cluster's members. If so, their machines may ask the
    /// cluster for a node ID.
    pub declares_members: bool,
}

/// How a node got into its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The node is in no cluster yet.
    NoCluster,
    /// The node is in a cluster, under a node ID that it chose itself at startup. The cluster did not assign
    /// the ID.
    OwnId,
    /// The node joined an existing cluster, which assigned the node's ID and sent it the list of members.
    AssignedId,
}

impl Origin {
    /// Derives how a node got into its cluster from two fields of its metadata.
    pub fn of(cluster_id: Option<ClusterId>, id_was_assigned: bool) -> Self {
        match cluster_id {
            None => Self::NoCluster,
            Some(_) if id_was_assigned => Self::AssignedId,
            Some(_) => Self::OwnId,
        }
    }
}

/// The result of applying the setting `peers` to the known nodes.
#[derive(Debug)]
pub struct AppliedPeers {
    /// The entries of `peers` that were not applied, each with the reason to report.
    pub ignored: Vec<IgnoredPeer>,
    /// The public keys whose connections must be closed, because the new `peers` list has replaced the
    /// declarations that admitted them.
    pub replaced: Vec<PublicKey>,
}

/// Fails if any entry of `peers` was ignored. An entry that has this node's own key under another ID does not
/// count. This is meant for a node that is in no cluster yet. Such a node has no membership from which to
/// learn whether an entry is wrong.
///
/// # Errors
///
/// The reason why the first entry that counts was ignored.
pub fn refuse_contradictions(ignored: &[IgnoredPeer]) -> Result<(), DeclareError> {
    // An entry with this node's key under another ID is tolerated, because a key may be added to the cluster
    // again under a new ID.
    let contradiction = ignored.iter().find(|entry| !matches!(entry.reason, DeclareError::EntryOwnKey(_)));
    contradiction.map_or(Ok(()), |entry| Err(entry.reason.clone()))
}

impl KnownNodes {
    /// Applies the setting `peers` to the known nodes, at a start or at a reload.
    pub fn apply_list(&mut self, list: PeerList, origin: Origin) -> AppliedPeers {
        let PeerList { mut peers, declares_members } = list;
        self.set_listed(peers.iter().map(|peer| peer.info.public_key).filter(|_| declares_members).collect());
        if origin != Origin::NoCluster {
            self.renumber(&mut peers, origin == Origin::AssignedId);
        }
        self.configure(peers)
    }

    /// Sets the public keys that the settings list as members. Also drops the peer declaration of each node
    /// that was listed before, is missing from `keys`, and has not joined the cluster.
    fn set_listed(&mut self, keys: BTreeSet<PublicKey>) {
        let mut declared = std::mem::take(&mut self.declared);
        declared.retain(|id, info| {
            keys.contains(&info.public_key) || !self.is_only_listed(*id, &info.public_key)
        });
        (self.declared, self.listed) = (declared, keys);
    }

    /// Whether the settings declare the key as a member's.
    pub fn is_listed(&self, key: &PublicKey) -> bool {
        self.listed.contains(key)
    }

    /// Updates each member's entry in `peers` to its current node ID, which changes when a machine rejoins.
    ///
    /// Also drops the entry of a machine that must ask for a new ID. That is a machine which the settings
    /// declare as a member, but which was removed, or whose listed ID is taken.
    ///
    /// If the cluster has assigned this node's ID (`id_was_assigned`) and the node has seen no membership
    /// yet, its stored peers count as the members.
    fn renumber(&self, peers: &mut Vec<Peer>, id_was_assigned: bool) {
        let was_member =
            |key: &PublicKey| self.was_member(key) || id_was_assigned && self.past_members.is_empty();
        peers.retain_mut(|Peer { node_id, info }| {
            let key = info.public_key;
            let own = (key == self.own.1).then_some(self.own.0);
            if let Some(current) = own.or(self.recorded_id(&key).filter(|_| was_member(&key))) {
                *node_id = current;
                return true;
            }
            let is_taken = *node_id == self.own.0
                || self.recorded_info(*node_id).is_some_and(|it| was_member(&it.public_key));
            !(self.listed.contains(&key) && (is_taken || self.was_member(&key)))
        });
    }

    /// Declares each entry of `peers` as a known node. If two entries contradict each other but nothing else,
    /// the first is applied and the second is ignored.
    fn configure(&mut self, mut peers: Vec<Peer>) -> AppliedPeers {
        let key_of = |known: &Self, node_id| known.recorded_info(node_id).map(|info| info.public_key);
        let before: Vec<_> = self.ids().into_iter().filter_map(|id| Some((id, key_of(self, id)?))).collect();
        self.configured.clear();
        // All nodes may share one `peers` list, so this node's own entry is skipped.
        peers.retain(|peer| (peer.node_id, peer.info.public_key) != self.own);
        let mut ignored = Vec::new();
        for peer in peers {
            if let Err(reason) = self.declare_configured(peer.clone()) {
                ignored.push(IgnoredPeer { peer, reason });
            }
        }
        let replaced = before.into_iter().filter(|(node_id, key)| key_of(self, *node_id) != Some(*key));
        AppliedPeers { ignored, replaced: replaced.map(|(_, key)| key).collect() }
    }

    pub(super) fn declare_configured(&mut self, mut peer: Peer) -> Result<(), DeclareError> {
        let (node_id, key) = (peer.node_id, peer.info.public_key);
        let was_member = self.was_member(&key);
        if was_member && self.members.log_id.is_some() && !self.keys_of_members().contains(&key) {
            return Err(DeclareError::Removed(node_id, key));
        }
        if self.recorded_info(node_id).is_none() && self.ids().len() >= CONFIGURED_MAX_COUNT {
            return Err(DeclareError::TooMany(CONFIGURED_MAX_COUNT));
        }
        let overridden = self.take_overridden(node_id, key);
        if let Err(error) = self.check(&peer) {
            self.declared.extend(overridden);
            return Err(match error {
                DeclareError::Own(id) => DeclareError::EntryOwnKey(id),
                DeclareError::OwnId(id) => DeclareError::EntryOwnId(id),
                other => other,
            });
        }
        // A member's first stored address is the one that last worked, so it stays ahead of the addresses in
        // `peers`.
        if was_member
            && let Some(stored) = self.declared.get(&node_id).and_then(|info| info.addresses.first())
        {
            peer.info.addresses.insert(0, *stored);
        }
        self.declared.insert(node_id, peer.info);
        self.configured.insert(key);
        Ok(())
    }

    /// Whether the settings declare a node as a member, but the known membership does not include it.
    pub(super) fn is_only_listed(&self, node_id: NodeId, key: &PublicKey) -> bool {
        self.members.log_id.is_some() && self.listed.contains(key) && !self.belongs(node_id)
    }

    /// Removes and returns the earlier peer declarations that have the same ID or key as a new entry of
    /// `peers`. Declarations of past or present members are kept, and so are those from the current `peers`
    /// list.
    fn take_overridden(&mut self, node_id: NodeId, key: PublicKey) -> BTreeMap<NodeId, NodeInfo> {
        // Until the log is open, `past_members` shows which of the stored peers are members.
        let (overridden, kept) = std::mem::take(&mut self.declared).into_iter().partition(|(id, info)| {
            (*id == node_id || info.public_key == key)
                && !self.past_members.contains(&info.public_key)
                && !self.configured.contains(&info.public_key)
        });
        self.declared = kept;
        overridden
    }
}
