//! What a node reports about itself so that peers can detect rollbacks. It sends this in each hello, and in each poll for
//! rollbacks and recoveries.
//!
//! These types travel between nodes: fields and variants are only added at the end.

use std::collections::BTreeSet;

use aspen_model::{ClusterId, NodeId, Revision};
use aspen_store::integrity::log_lineage::Position;
use aspen_store::metadata::proofs::Proof;
use aspen_store::metadata::rollback::Process;
use aspen_store::types::LogId;
use serde::{Deserialize, Serialize};

/// A process of a node, as it introduces itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// The ID of the node that introduces itself.
    pub node_id: NodeId,
    /// Its cluster, if it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The process, and its data directory.
    pub process: Process,
    /// The boot IDs of its last starts, the newest first.
    pub boots: Vec<u64>,
    /// The node's report on its log and its stage. It is absent if the node has no log, or runs a release before 0.1.4.
    pub testimony: Option<Testimony>,
}

impl Introduction {
    /// Whether `proof` shows that this node's data directory was rolled back. It does if the refused process (`proof.boot`) has
    /// run on the directory, and the process that the proof's author remembered (`proof.known_boot`) has not run on it since.
    pub(super) fn is_bound_by(&self, proof: &Proof) -> bool {
        let mut boots = [self.process.boot].into_iter().chain(self.boots.iter().copied());
        let newest = boots.find(|boot| [proof.boot, proof.known_boot].contains(boot));
        proof.node_id == self.node_id && newest == Some(proof.boot)
    }
}

/// A node's report to a peer: how far its log goes, whether it votes and serves, and which rollbacks it knows of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Testimony {
    /// Whether the node takes part in its cluster, still waits, or is excluded.
    pub stage: Stage,
    /// Whether it can become the leader.
    pub prospect: Prospect,
    /// The last entry of its log.
    pub end: Option<LogId>,
    /// The last entry that it knows to be committed.
    pub committed: Option<Position>,
    /// The entry of its last committed membership.
    pub membership: Option<LogId>,
    /// The revision of its state.
    pub revision: Revision,
    /// The proofs of rolled-back data directories that the node knows.
    pub proofs: BTreeSet<Proof>,
    /// The node's judgement of its caller. It is present only in an answer.
    pub response: Option<Response>,
}

/// The states of [`super::participation::Participation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The node has just started, and polls the others to learn whether it was rolled back. It neither votes, campaigns nor
    /// acknowledges entries.
    Asking,
    /// A member suspects, without a proof, that the node is a copy or was rolled back. The node neither votes, campaigns nor
    /// acknowledges entries.
    Disputed,
    /// The node yields to a voter that has a longer log and can win the election. It follows a leader, but does not campaign.
    Deferring,
    /// The node takes part in the cluster without restrictions.
    Member,
    /// Its data directory was rolled back.
    Barred,
    /// It holds writes that its cluster lacks.
    Diverged,
}

impl Stage {
    /// The name that `aspen status` prints.
    pub fn name(self) -> &'static str {
        match self {
            Self::Asking => "asking",
            Self::Disputed => "disputed",
            Self::Deferring => "deferring",
            Self::Member => "member",
            Self::Barred => "barred",
            Self::Diverged => "diverged",
        }
    }

    /// Whether the node neither votes nor acknowledges entries yet.
    pub fn waits(self) -> bool {
        matches!(self, Self::Asking | Self::Disputed)
    }

    /// Whether the node is excluded from its cluster until this process exits, because it was rolled back or has diverged.
    pub fn is_excluded(self) -> bool {
        matches!(self, Self::Barred | Self::Diverged)
    }
}

/// Whether a node can become the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Prospect {
    /// It has no vote, or its disk or its state keeps it out of elections.
    None,
    /// It has not reached a majority that would elect it.
    NoQuorum,
    /// It has reached a majority that would elect it.
    CanWin,
    /// It leads a majority, or follows a leader.
    Serves,
}

/// A node's judgement of its caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// Whether the two have committed different entries.
    pub differs: bool,
    /// Whether an earlier process of the caller's node still answers.
    pub hears_predecessor: bool,
    /// Which voters the caller must hear before it follows this node. It is present if this node leads, and accepts the caller.
    pub lead: Option<Lead>,
}

/// A leader's instruction to a starting node: which voters that node must hear from before it follows the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lead {
    /// The starting node need not wait for any voter, because a majority follows the leader without it.
    HasQuorum,
    /// The starting node must hear from these voters. The other voters were already unresponsive while its previous process
    /// followed this leader.
    Awaits(BTreeSet<NodeId>),
}
