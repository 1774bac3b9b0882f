//! What a node reports about itself so that peers can detect rollbacks. The node sends this report whenever
//! it connects (in its hello), and whenever it polls its peers about rollbacks and recoveries.
//!
//! These types are sent between nodes, so new fields and variants may only be added at the end.

use std::collections::BTreeSet;

use aspen_model::{ClusterId, NodeId, Revision};
use aspen_store::integrity::log_lineage::Position;
use aspen_store::metadata::proofs::Proof;
use aspen_store::metadata::rollback::Process;
use aspen_store::types::LogId;
use serde::{Deserialize, Serialize};

/// The message in which a node tells a peer its identity, its current process and the progress of its log.
/// The peer uses it to detect a rolled-back data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// The ID of the node that introduces itself.
    pub node_id: NodeId,
    /// The ID of the node's cluster, if it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// Identifies the node's current process and the data directory that it runs on.
    pub process: Process,
    /// The boot IDs of the node's most recent starts, newest first. A boot ID identifies one run of the
    /// node's process.
    pub boots: Vec<u64>,
    /// The node's report on how far its log goes, and whether it votes and serves. Absent if the node has no
    /// log.
    pub testimony: Option<Testimony>,
}

impl Introduction {
    /// Whether `proof` shows that the introduced node's data directory was rolled back. All of these must
    /// hold:
    ///
    /// - The proof names the introduced node's ID.
    /// - The rolled-back process (`proof.boot`) has run on this directory.
    /// - The last process known before the rollback (`proof.known_boot`) has not run on this directory after
    ///   that.
    pub(super) fn is_bound_by(&self, proof: &Proof) -> bool {
        let mut boots = [self.process.boot].into_iter().chain(self.boots.iter().copied());
        let newest = boots.find(|boot| [proof.boot, proof.known_boot].contains(boot));
        proof.node_id == self.node_id && newest == Some(proof.boot)
    }
}

/// A node's report to a peer: how far its log goes, whether it votes and serves, and which rollbacks it knows
/// of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Testimony {
    /// Whether the node takes part in its cluster, still waits, or is excluded.
    pub stage: Stage,
    /// Whether the reporting node can become the leader.
    pub prospect: Prospect,
    /// The last entry of the reporting node's log.
    pub end: Option<LogId>,
    /// The last log entry that the reporting node knows to be committed.
    pub committed: Option<Position>,
    /// The log ID of the reporting node's last committed membership.
    pub membership: Option<LogId>,
    /// The current revision of the reporting node's key-value state.
    pub revision: Revision,
    /// The proofs of rolled-back data directories that the node knows.
    pub proofs: BTreeSet<Proof>,
    /// What the reporting node has found out about the node that called it. Present only when this report
    /// answers a call.
    pub response: Option<Response>,
}

/// Whether a node may vote and serve in its cluster. These are the states of
/// [`super::participation::Participation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The node has just started, and polls the others to learn whether it was rolled back. It neither votes,
    /// campaigns nor acknowledges entries.
    Asking,
    /// A member suspects, without a proof, that the node is a copy or was rolled back. The node neither
    /// votes, campaigns nor acknowledges entries.
    Disputed,
    /// The node yields to a voter that has a longer log and can win the election. It follows a leader, but
    /// does not campaign.
    Deferring,
    /// The node takes part in the cluster without restrictions.
    Member,
    /// The node's data directory is proven to be rolled back, so the node neither votes nor serves.
    Barred,
    /// The node holds writes that its cluster lacks, so it neither votes nor serves.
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

    /// Whether the node is still waiting to be cleared of a possible rollback (`Asking` or `Disputed`). Until
    /// then it neither votes nor acknowledges entries.
    pub fn waits(self) -> bool {
        matches!(self, Self::Asking | Self::Disputed)
    }

    /// Whether the node is excluded from its cluster until this process exits, because it was rolled back or
    /// has diverged.
    pub fn is_excluded(self) -> bool {
        matches!(self, Self::Barred | Self::Diverged)
    }
}

/// Whether a node can become the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Prospect {
    /// The node cannot become the leader: it is not a voter, its disk is unhealthy, or it is excluded or
    /// suspected of a rollback.
    None,
    /// The node could campaign, but is not in contact with a majority that would vote for it.
    NoQuorum,
    /// The node is in contact with a majority that would vote for it.
    CanWin,
    /// The node is already serving: it is a leader that reaches a majority, or it follows a leader.
    Serves,
}

/// What a node has found out about a peer that called it. This is sent back to that peer in the answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// Whether the calling node and the answering node have committed conflicting log entries.
    pub differs: bool,
    /// Whether the answering node still hears from an earlier process with the caller's node ID. If so, the
    /// caller may run on a copied data directory.
    pub hears_predecessor: bool,
    /// The voters that the calling node must hear from before it follows the answering node. Present only if
    /// the answering node is the leader and accepts the caller.
    pub lead: Option<Lead>,
}

/// A leader's instruction to a starting node: which voters that node must hear from before it follows the
/// leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lead {
    /// The starting node need not wait for any voter, because a majority follows the leader without it.
    HasQuorum,
    /// The starting node must hear from these voters. The others are left out because they were already
    /// unresponsive when the node's previous process last answered this leader.
    Awaits(BTreeSet<NodeId>),
}
