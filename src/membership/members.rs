//! The membership in the form that nodes send to each other, and the test for a quorum.

use std::collections::BTreeMap;

use aspen_model::{NodeId, NodeInfo, PublicKey};
use aspen_store::types::{LogId, StoredMembership};
use serde::Deserialize;
use serde::Serialize;

/// The cluster's members as of one log entry. This type is sent between nodes, so its format must stay
/// stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The log entry that set this membership; absent if there is no cluster yet.
    pub log_id: Option<LogId>,
    /// All members, both voters and learners.
    pub nodes: BTreeMap<NodeId, NodeInfo>,
}

impl Members {
    /// Copies the nodes and the log ID of a Raft membership.
    pub fn of(membership: &StoredMembership) -> Self {
        let nodes = membership.nodes().map(|(node_id, info)| (*node_id, info.clone())).collect();
        Self { log_id: *membership.log_id(), nodes }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = PublicKey> {
        self.nodes.values().map(|info| info.public_key)
    }

    pub(crate) fn has_key(&self, key: &PublicKey) -> bool {
        self.keys().any(|member| member == *key)
    }
}

/// Whether the voters for which `counts` returns true form a majority. In a joint membership, they must be a
/// majority of both the old and the new voters.
pub fn is_quorum(membership: &StoredMembership, counts: impl Fn(NodeId) -> bool) -> bool {
    let sets = membership.get_joint_config();
    sets.iter().all(|voters| voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2)
}
