//! Recognizes a state file that was copied from another cluster. Other checks can miss such a file, because
//! its checksums are right, and its log IDs may match this node's log.

use std::collections::BTreeSet;

use aspen_model::{NodeId, PublicKey};
use openraft::EntryPayload;

use crate::metadata::Metadata;
use crate::types::{Entry, SnapshotMeta, StoredMembership};

/// The public keys of all nodes that this node's metadata knows. They are compared with the membership in a
/// state file, to detect a state that came from another cluster.
pub struct KnownKeys {
    node_id: NodeId,
    keys: BTreeSet<PublicKey>,
}

impl KnownKeys {
    /// Collects from `metadata` the public keys of this node, its peers and former members.
    pub fn of(metadata: &Metadata) -> Self {
        let peers = metadata.peers().into_iter().map(|peer| peer.info.public_key);
        let keys = peers.chain(metadata.once_members()).chain([metadata.public_key()]).collect();
        Self { node_id: metadata.node_id(), keys }
    }

    /// Whether `members`, the membership in a state file, belongs to another cluster. It does if it lists
    /// this node's ID, but none of the public keys that this node knows.
    ///
    /// A new node also applies memberships from long before it joined, and those can meet the same condition.
    /// So `members` never counts as foreign if this node's own `snapshot` or log has the same membership.
    /// `logged` is this node's log entry at the membership's index.
    pub fn is_foreign(
        &self,
        members: &StoredMembership,
        logged: Option<&Entry>,
        snapshot: Option<&SnapshotMeta>,
    ) -> bool {
        let is_own = logged.is_some_and(
            |entry| matches!(&entry.payload, EntryPayload::Membership(own) if own == members.membership()),
        ) || snapshot.is_some_and(|meta| meta.last_membership == *members);
        !is_own
            && members.nodes().any(|(id, _)| *id == self.node_id)
            && !members.nodes().any(|(_, node)| self.keys.contains(&node.public_key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use aspen_model::NodeInfo;
    use openraft::Membership;
    use openraft::alias::LeaderIdOf;

    use super::*;
    use crate::types::{LogId, TypeConfig};

    #[test]
    fn an_earlier_owner_of_this_id_is_not_foreign_if_the_log_names_it() {
        let node_id = NodeId(1);
        let known = KnownKeys::of(&Metadata::in_memory(node_id, PublicKey([1; 32])));
        let earlier = NodeInfo { public_key: PublicKey([2; 32]), ..NodeInfo::default() };
        let membership =
            Membership::new(vec![[node_id].into()], BTreeMap::from([(node_id, earlier)])).unwrap();
        let log_id = LogId::new(LeaderIdOf::<TypeConfig> { term: 0, node_id }, 0);
        let members = StoredMembership::new(Some(log_id), membership.clone());
        assert!(known.is_foreign(&members, None, None));
        let logged = Entry { log_id, payload: EntryPayload::Membership(membership) };
        assert!(!known.is_foreign(&members, Some(&logged), None));
    }
}
