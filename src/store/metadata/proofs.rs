//! Proofs that data directories were rolled back, and the reason why this node is excluded from its cluster.
//!
//! These types are stored and sent, and must stay stable. Releases before 0.1.4 ignore them.

use std::collections::BTreeSet;

use aspen_model::{ClusterId, NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::{Metadata, MetadataError, PROOFS};

/// One start of a node that a member has shown to run on a rolled-back directory. A node's oldest proof sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Proof {
    /// The node whose data directory was rolled back.
    pub node_id: NodeId,
    /// How often the node had been started, including the start on the rolled-back directory.
    pub starts: u64,
    /// The random boot ID of the start on the rolled-back directory.
    pub boot: u64,
    /// The boot ID of the start that the witness knew. The proof does not apply to a directory that had this start after `boot`.
    pub known_boot: u64,
    /// The member that detected the rollback. If a copy of the directory has run beside its original, it is the node's own ID.
    pub witness: NodeId,
}

/// Why a data directory neither votes, leads nor serves under its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exclusion {
    /// The directory lacks entries or a vote that it has acknowledged. This exclusion is permanent.
    RolledBack {
        /// The member that has proved the rollback.
        witness: NodeId,
    },
    /// The directory holds writes that its cluster lacks. This exclusion ends if a leader has the directory's complete history.
    Diverged {
        /// A member that serves the other history.
        other: NodeId,
        /// The revision of that history when this was found, if the member has stated it.
        revision: Option<Revision>,
    },
}

/// What a node has learned about rollbacks in one cluster, under one ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proofs {
    /// The cluster and the node ID under which the other fields were stored. They are ignored under any other cluster or ID.
    pub owner: Option<(ClusterId, NodeId)>,
    /// The proofs that this node has made, and those that members have reported.
    pub known: BTreeSet<Proof>,
    /// Why this directory is excluded, if it is.
    pub exclusion: Option<Exclusion>,
    /// Whether the members rejected this node as a removed one when it last reached them.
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
