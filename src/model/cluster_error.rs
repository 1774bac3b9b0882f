//! Why an operation on the cluster failed. Each error has a stable code, a sentence, and what to do about it.
//!
//! They travel between nodes: new variants go to the end, and the fields of a variant never change.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{JoinRefusal, KvError, NodeId, TicketId};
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
    #[error("node {node_id} is no member of the cluster")]
    UnknownNode {
        /// The node.
        node_id: NodeId,
    },
    /// A voter set without voters.
    #[error("the change would leave the cluster without a voter")]
    NoVoters,
    /// A node id that another key already has.
    #[error("node {node_id} is a member already, with another key")]
    NodeIdTaken {
        /// The node.
        node_id: NodeId,
    },
    /// Another change is under way.
    #[error("another change of the membership is under way")]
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
    #[error("this node makes no cluster by itself: {waits_for}")]
    MakesNoCluster {
        /// What it waits for.
        waits_for: String,
    },
    /// A node that does not come in with its ticket.
    #[error(transparent)]
    JoinRefused(#[from] JoinRefusal),
    /// A change after which too few voters would answer.
    #[error(
        "the voters would be {}, of which {needed} must answer, and {} silent: the cluster would take no writes until they are back",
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
    /// The leadership stayed where it was.
    #[error("node {node_id} leads on: {reason}")]
    NotHandedOver {
        /// The leader.
        node_id: NodeId,
        /// Why.
        reason: String,
    },
    /// A node that answers and has not caught up yet. It goes on by itself.
    #[error(
        "node {node_id} answers and is still catching up: within {waited_ms} ms its log got to index {matched}, and {needed} is needed"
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
    #[error("no ticket with the id {id} is outstanding: it is used up, expired or revoked, or never was")]
    UnknownTicket {
        /// The id that was asked for.
        id: TicketId,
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
        }
    }

    /// What the caller can do.
    pub fn action(&self) -> &'static str {
        match self {
            Self::AlreadyInitialized { .. } => "nothing is to be done; GET /cluster shows the cluster",
            Self::UnknownNode { .. } => "`aspen member list` shows the members and their ids",
            Self::NoVoters => "name at least one voter",
            Self::NodeIdTaken { .. } => "give the new node an id of its own",
            Self::ChangeInProgress => "wait for it to end, then try again",
            Self::Unreachable { .. } => {
                "check that the node runs, that its ticket is current, and that UDP gets through"
            }
            // No session, and no key, says whether it took effect.
            Self::Kv(KvError::OutcomeUnknown { .. }) => {
                "see with `aspen member list`, or `aspen ticket list`, whether it took effect, before it is tried again"
            }
            Self::Kv(error) => error.action(),
            Self::JoinRefused(refusal) => refusal.action(),
            Self::QuorumAtStake { .. } => {
                "bring the silent ones back first, or remove them instead if they are gone for good; `--force` (\"force\": true) makes the change all the same"
            }
            Self::UnknownTicket { .. } => "see with `aspen ticket list` which there are",
            Self::NotHandedOver { .. } => "see with `aspen member list` which voters answer, and try again",
            Self::CatchingUp { .. } => {
                "wait, it goes on by itself: `aspen member list` shows how far it is; then try again"
            }
            Self::MakesNoCluster { .. } => {
                "let it come to its cluster as it was configured; to make a cluster without the others, start a node on an empty data directory with `--bootstrap manual`"
            }
        }
    }
}
