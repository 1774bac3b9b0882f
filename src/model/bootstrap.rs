//! Types for bootstrapping a cluster from several initial members, each of which is configured with the
//! others as its peers.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{ClusterId, NodeId, PublicKey};

/// The initial members of a cluster: one node and its configured peers. All of them must be configured with
/// the same set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founders(BTreeMap<NodeId, PublicKey>);

impl Founders {
    /// Builds the set from a node and its peers.
    pub fn new(own: (NodeId, PublicKey), peers: impl IntoIterator<Item = (NodeId, PublicKey)>) -> Self {
        Self(peers.into_iter().chain([own]).collect())
    }

    /// The initial member with the lowest ID. Only this member bootstraps the cluster.
    pub fn first(&self) -> NodeId {
        *self.0.keys().next().expect("a node is one of its own founders")
    }

    /// The IDs of all initial members, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    /// Whether an initial member has this ID and this key.
    pub fn has(&self, node_id: NodeId, public_key: &PublicKey) -> bool {
        self.0.get(&node_id) == Some(public_key)
    }
}

impl fmt::Display for Founders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = self.0.iter().map(|(node_id, key)| format!("{node_id} ({})", key.short()));
        f.write_str(&each.collect::<Vec<_>>().join(", "))
    }
}

/// A bootstrap that the initial members have agreed to. It is stored in their metadata, so fields may only be
/// added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founding {
    /// The ID of the cluster that is being bootstrapped.
    pub cluster_id: ClusterId,
    /// The initial members.
    pub founders: Founders,
    /// The incarnation of each initial member: the random number that identifies the data directory in which
    /// its vote is stored.
    pub incarnations: BTreeMap<NodeId, u64>,
}

impl Founding {
    /// The incarnation (the data directory's random ID) that the initial member with this ID and key had at
    /// the bootstrap. Returns `None` if there is no such member.
    pub fn incarnation_of(&self, node_id: NodeId, public_key: &PublicKey) -> Option<u64> {
        self.incarnations.get(&node_id).copied().filter(|_| self.founders.has(node_id, public_key))
    }
}
