//! Why an operation on the cluster failed. Each error has a stable code, a message, and advice on what to do.
//!
//! The errors are sent between nodes, so new variants go to the end, and the fields of a variant never
//! change.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ClusterVersion, JoinRefusal, KvError, NodeId, TicketId, code};
use crate::error::{are, list};

/// Why an operation on the cluster failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClusterError {
    /// `init` was sent to a node that already belongs to a cluster.
    #[error("node {node_id} already belongs to a cluster")]
    AlreadyInitialized {
        /// The node that received `init`.
        node_id: NodeId,
    },
    /// The node is not a member of the cluster.
    #[error("node {node_id} is not a member of the cluster")]
    UnknownNode {
        /// The node ID that belongs to no member.
        node_id: NodeId,
    },
    /// The change would leave the cluster without a voter.
    #[error("the change would leave the cluster without a voter")]
    NoVoters,
    /// A member with a different key already has this node ID.
    #[error("node {node_id} is already a member, with a different key")]
    NodeIdTaken {
        /// The node ID that is already in use.
        node_id: NodeId,
    },
    /// Another membership change is in progress.
    #[error("another membership change is in progress")]
    ChangeInProgress,
    /// A new learner could not be reached.
    #[error("node {node_id} could not be reached: {reason}")]
    Unreachable {
        /// The learner that could not be reached.
        node_id: NodeId,
        /// Why it could not be reached.
        reason: String,
    },
    /// The operation failed with an error that reads and writes can also return, such as a missing quorum.
    #[error(transparent)]
    Kv(#[from] KvError),
    /// `init` was sent to a node that is configured to bootstrap or join its cluster in another way.
    #[error("this node cannot bootstrap a cluster by itself: {waits_for}")]
    MakesNoCluster {
        /// What the node waits for instead of `init`.
        waits_for: String,
    },
    /// The cluster refused a node that tried to join with a ticket.
    #[error(transparent)]
    JoinRefused(#[from] JoinRefusal),
    /// After the change, too few voters would be responsive to form a quorum.
    #[error(
        "the change would lose quorum: the voters would be {}, a quorum needs {needed}, and {} unresponsive. The cluster would accept no writes until enough voters are back",
        list(voters),
        are(silent)
    )]
    QuorumAtStake {
        /// The voters after the change.
        voters: BTreeSet<NodeId>,
        /// The voters after the change that have not answered recently.
        silent: BTreeSet<NodeId>,
        /// The number of voters that a quorum would need after the change.
        needed: usize,
    },
    /// The leadership stayed where it was, or went to another node than the requested one.
    #[error("leadership was not transferred as requested, and node {node_id} is the leader: {reason}")]
    NotHandedOver {
        /// The leader.
        node_id: NodeId,
        /// Why the transfer failed.
        reason: String,
    },
    /// A node responds, but did not catch up with the leader's log while the request waited. It continues to
    /// catch up by itself.
    #[error(
        "node {node_id} is still catching up: after {waited_ms} ms its log is at index {matched}, and must reach {needed}"
    )]
    CatchingUp {
        /// The node that is still catching up.
        node_id: NodeId,
        /// The last log index that has been replicated to the node.
        matched: u64,
        /// The log index that the node must reach.
        needed: u64,
        /// How long the request waited.
        waited_ms: u64,
    },
    /// A join ticket cannot be revoked, because no outstanding ticket has the given ID.
    #[error(
        "there is no outstanding ticket with ID {id}: it was used up, expired, was revoked, or never existed"
    )]
    UnknownTicket {
        /// The id that was asked for.
        id: TicketId,
    },
    /// The cluster version cannot be raised yet, so the upgrade cannot be finalized.
    #[error("the cluster stays at version {version}: {reason}")]
    UpgradeHeld {
        /// The cluster's version.
        version: ClusterVersion,
        /// Which members prevent the upgrade, and why.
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
            Self::QuorumAtStake { .. } => code::QUORUM_AT_STAKE,
            Self::NotHandedOver { .. } => "not_handed_over",
            Self::CatchingUp { .. } => "catching_up",
            Self::UnknownTicket { .. } => "unknown_ticket",
            Self::UpgradeHeld { .. } => "upgrade_held",
        }
    }

    /// Returns advice for the caller on how to resolve this error.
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
            // The usual advice for a write with an unknown outcome is to retry in the same session, or to
            // read the keys. Neither applies to a cluster operation.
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
