//! Proofs that a data directory is behind its own past, and why this one takes no part in its cluster.
//!
//! These types are stored and sent, and must stay stable. Releases before 0.1.4 ignore them.

use std::collections::BTreeSet;

use aspen_model::{ClusterId, NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::{Metadata, MetadataError, PROOFS};

/// One start of a node that a member has shown to run on a rolled-back directory. A node's oldest proof sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Proof {
    /// The node.
    pub node_id: NodeId,
    /// How often it had been started, that time included.
    pub starts: u64,
    /// The random number of that start.
    pub boot: u64,
    /// The start that the witness knew. A directory that has it after the refused one is not behind.
    pub known_boot: u64,
    /// The member that had seen more of the node. For a copy that has run beside its original, it is the node's own ID.
    pub witness: NodeId,
}

/// Why a data directory neither votes, leads nor serves under its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exclusion {
    /// It lacks what it has acknowledged. This never ends.
    RolledBack {
        /// The member that has shown it.
        witness: NodeId,
    },
    /// It holds writes that its cluster has gone on without. This ends if a leader has its whole history.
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
    /// That cluster and ID. The rest is void under any other.
    pub owner: Option<(ClusterId, NodeId)>,
    /// Its own proofs, and those that members have reported.
    pub known: BTreeSet<Proof>,
    /// Present if this directory takes no part.
    pub exclusion: Option<Exclusion>,
    /// Whether the members rejected this node as a removed one when it last reached them.
    pub is_removed: bool,
}

impl Metadata {
    /// The proofs that were saved last.
    pub fn proofs(&self) -> Proofs {
        self.lock().proofs.clone()
    }

    /// Replaces the proofs. They are on disk when the call returns.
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
