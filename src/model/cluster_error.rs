//! Why an operation on the cluster failed. Each error has a stable code, a sentence, and what to do about it.
//!
//! They travel between nodes: new variants go to the end, and the fields of a variant never change.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ClusterVersion, JoinRefusal, KvError, NodeId, TicketId};
use crate::error::{are, list};

/// Why an operation on the cluster failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ClusterError {
    /// `init` on a node that belongs to a cluster.
    #[error("node {node_id} already belongs to a cluster")]
    AlreadyInitialized {
        /// The node.
        node_id: NodeId,
    },
    /// A node that is no member.
    #[error("node {node_id} is not a member of the cluster")]
    UnknownNode {
        /// The node.
        node_id: NodeId,
    },
    /// A voter set without voters.
    #[error("the change would leave the cluster without a voter")]
    NoVoters,
    /// A node id that another key already has.
    #[error("node {node_id} is already a member, with a different key")]
    NodeIdTaken {
        /// The node.
        node_id: NodeId,
    },
    /// Another change is under way.
    #[error("another membership change is in progress")]
    ChangeInProgress,
    /// A new learner could not be reached.
    #[error("node {node_id} could not be reached: {reason}")]
    Unreachable {
        /// The node.
        node_id: NodeId,
        /// What was tried.
        reason: String,
    },
    /// The same conditions as for reads and writes.
    #[error(transparent)]
    Kv(#[from] KvError),
    /// `init` on a node that comes to its cluster in another way.
    #[error("this node cannot bootstrap a cluster by itself: {waits_for}")]
    MakesNoCluster {
        /// What it waits for.
        waits_for: String,
    },
    /// A node that does not come in with its ticket.
    #[error(transparent)]
    JoinRefused(#[from] JoinRefusal),
    /// A change after which too few voters would answer.
    #[error(
        "the change would lose quorum: the voters would be {}, a quorum needs {needed}, and {} unresponsive. The cluster would accept no writes until enough voters are back",
        list(voters),
        are(silent)
    )]
    QuorumAtStake {
        /// The voters after the change.
        voters: BTreeSet<NodeId>,
        /// Those of them that have not answered lately.
        silent: BTreeSet<NodeId>,
        /// How many must answer.
        needed: usize,
    },
    /// The leadership stayed where it was, or went to another node than the requested one.
    #[error("leadership was not transferred as requested, and node {node_id} is the leader: {reason}")]
    NotHandedOver {
        /// The leader.
        node_id: NodeId,
        /// Why.
        reason: String,
    },
    /// A node that answers and has not caught up yet. It goes on by itself.
    #[error(
        "node {node_id} is still catching up: after {waited_ms} ms its log is at index {matched}, and must reach {needed}"
    )]
    CatchingUp {
        /// The node.
        node_id: NodeId,
        /// How far its log is.
        matched: u64,
        /// How far it must be.
        needed: u64,
        /// How long it was waited for.
        waited_ms: u64,
    },
    /// A ticket that cannot be revoked.
    #[error(
        "there is no outstanding ticket with ID {id}: it was used up, expired, was revoked, or never existed"
    )]
    UnknownTicket {
        /// The id that was asked for.
        id: TicketId,
    },
    /// An upgrade that cannot be finalized.
    #[error("the cluster stays at version {version}: {reason}")]
    UpgradeHeld {
        /// The cluster's version.
        version: ClusterVersion,
        /// Which members hold it back, and why.
        reason: String,
    },
}

impl ClusterError {
    /// The error's stable name, for programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::AlreadyInitialized { .. } => "already_initialized",
            Self::UnknownNode { .. } => "unknown_node",
            Self::NoVoters => "no_voters",
            Self::NodeIdTaken { .. } => "node_id_taken",
            Self::ChangeInProgress => "change_in_progress",
            Self::Unreachable { .. } => "unreachable",
            Self::Kv(error) => error.code(),
            Self::MakesNoCluster { .. } => "makes_no_cluster",
            Self::JoinRefused(_) => "join_refused",
            Self::QuorumAtStake { .. } => "quorum_at_stake",
            Self::NotHandedOver { .. } => "not_handed_over",
            Self::CatchingUp { .. } => "catching_up",
            Self::UnknownTicket { .. } => "unknown_ticket",
            Self::UpgradeHeld { .. } => "upgrade_held",
        }
    }

    /// What the caller can do.
    pub fn action(&self) -> &'static str {
        match self {
            Self::AlreadyInitialized { .. } => {
                "no action is needed; `aspen status` (GET /cluster) shows the cluster"
            }
            Self::UnknownNode { .. } => "`aspen member list` shows the members and their IDs",
            Self::NoVoters => "specify at least one voter",
            Self::NodeIdTaken { .. } => "give the new node an unused ID",
            Self::ChangeInProgress => "wait for it to finish, then try again",
            Self::Unreachable { .. } => {
                "check that the node is running, that its ticket is current, and that its UDP port is reachable"
            }
            // No session, and no key, says whether it took effect.
            Self::Kv(KvError::OutcomeUnknown { .. }) => {
                "before you retry, check whether it took effect with `aspen member list` or `aspen ticket list`"
            }
            Self::Kv(error) => error.action(),
            Self::JoinRefused(refusal) => refusal.action(),
            Self::QuorumAtStake { .. } => {
                "bring the unresponsive voters back first, or remove them if they are permanently lost; `--force` (\"force\": true) makes the change anyway"
            }
            Self::UnknownTicket { .. } => "`aspen ticket list` shows the outstanding tickets",
            Self::UpgradeHeld { .. } => {
                "run the new build without cluster_version_max on each of these members, or remove those that are permanently lost; then repeat `aspen upgrade finalize`"
            }
            Self::NotHandedOver { .. } => {
                "check which voters respond with `aspen member list`, then try again"
            }
            Self::CatchingUp { .. } => {
                "wait until it has caught up, then try again; `aspen member list` shows its progress"
            }
            Self::MakesNoCluster { .. } => {
                "let it bootstrap or join as configured; to create a separate cluster, start a node on an empty data directory with `--bootstrap manual`"
            }
        }
    }
}
