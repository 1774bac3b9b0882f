//! Proofs that data directories were rolled back, and the reason why this node is excluded from its cluster.
//!
//! These types are stored and sent, and must stay stable. Releases before 0.1.4 ignore them.

use std::collections::BTreeSet;

use aspen_model::{ClusterId, NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::{Metadata, MetadataError, PROOFS};

/// A member's finding that one start of a node ran on a rolled-back data directory, such as an old copy. Among the proofs about
/// one node, the oldest sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Proof {
    /// The node whose data directory was rolled back.
    pub node_id: NodeId,
    /// How often the node had been started, including the start on the rolled-back directory.
    pub starts: u64,
    /// The random boot ID of the start on the rolled-back directory.
    pub boot: u64,
    /// The boot ID of the node's start that `witness` remembered. The proof does not apply to a data directory on which that
    /// start ran after the start `boot`.
    pub known_boot: u64,
    /// The member that detected the rollback. This equals `node_id` if a copy of the data directory has run beside its original.
    pub witness: NodeId,
}

/// Why a node must not vote, lead or serve under its node ID with this data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exclusion {
    /// The directory lacks entries or a vote that it has acknowledged. This exclusion is permanent.
    RolledBack {
        /// The member that has proved the rollback.
        witness: NodeId,
    },
    /// The directory holds writes that its cluster lacks. This exclusion ends if a leader has the directory's complete history.
    Diverged {
        /// A member that serves the cluster's history, which lacks this directory's writes.
        other: NodeId,
        /// The revision of `other` when the divergence was found, if `other` has reported it.
        revision: Option<Revision>,
    },
}

/// What a node has learned about rolled-back data directories, its own or other members'. It is valid only for one cluster and
/// one node ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proofs {
    /// The cluster and the node ID under which the other fields were stored. They are ignored under any other cluster or ID.
    pub owner: Option<(ClusterId, NodeId)>,
    /// The proofs that this node has made, and those that members have reported.
    pub known: BTreeSet<Proof>,
    /// Why this directory is excluded, if it is.
    pub exclusion: Option<Exclusion>,
    /// Whether the members, at this node's last contact with them, rejected it because it had been removed from the cluster.
    pub is_removed: bool,
}

impl Metadata {
    /// The stored proofs that data directories were rolled back, and whether this node is excluded or removed.
    pub fn proofs(&self) -> Proofs {
        self.lock().proofs.clone()
    }

    /// Replaces the stored proofs of rolled-back data directories. They are on disk when the call returns.
    ///
    /// # Errors
    /// The write failed.
    pub fn save_proofs(&self, proofs: Proofs) -> Result<(), MetadataError> {
        let _writing = self.lock_writing();
        if proofs != self.proofs() {
            self.save(PROOFS, &proofs)?;
            self.lock().proofs = proofs;
        }
        Ok(())
    }
}
