//! What a node says about itself in each hello and in each statement.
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
    /// Whether a proof of a rollback bars this data directory: the refused process (`proof.boot`) has run on it, and the process that
    /// the proof's author remembered (`proof.known_boot`) has not run on it since.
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
    /// It has just started, and asks the others. It neither votes, campaigns nor acknowledges entries.
    Asking,
    /// A member takes it for a copy or for rolled back, without a proof. It neither votes, campaigns nor acknowledges entries.
    Disputed,
    /// A voter with a longer log can win the election. It follows a leader, but does not campaign.
    Deferring,
    /// It takes part.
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

    /// Whether this process never takes part again.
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

/// Whom a starting node must hear before it follows the leader that says this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lead {
    /// The starting node need not wait for any voter, because a majority follows the leader without it.
    HasQuorum,
    /// The node must hear these voters. The other voters were already unresponsive while its previous process followed this leader.
    Awaits(BTreeSet<NodeId>),
}
