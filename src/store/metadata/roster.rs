//! What a node records about the members that are named in its `initial_cluster` setting.

use std::collections::BTreeMap;

use aspen_model::{Founders, NodeId, NodeInfo, PublicKey};
use serde::{Deserialize, Serialize};

/// What this node knows about the members that its setting `initial_cluster` names. It is stored in the
/// metadata, so fields are only ever added at the end.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// For each name in `initial_cluster`, the public key of the member that last answered under that name.
    pub keys: BTreeMap<String, PublicKey>,
    /// The initial members, if this node is one of them.
    pub initial: BTreeMap<NodeId, NodeInfo>,
    /// The join ticket that a member issued for this node, which is a secret until it is redeemed.
    pub ticket: Option<String>,
}

impl Roster {
    /// The node IDs and public keys of the cluster's initial members. Returns `None` unless this node is one
    /// of them.
    pub fn founders(&self) -> Option<Founders> {
        let mut initial = self.initial.iter().map(|(node_id, info)| (*node_id, info.public_key));
        Some(Founders::new(initial.next()?, initial))
    }
}

impl std::fmt::Debug for Roster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Roster")
            .field("keys", &self.keys)
            .field("initial", &self.initial)
            .finish_non_exhaustive()
    }
}
