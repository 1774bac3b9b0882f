//! The errors with which a machine gives up joining or rejoining its cluster.

use std::time::Duration;

use aspen_model::{ClusterId, JoinRefusal, NodeId};

/// How long a new node tries to get an ID with its join ticket. If that fails, the node may try to join
/// through the host names in `initial_cluster`, for the same time again. It may also ask for an ID by its
/// key; `Newcomer::apply_by_key` decides for how long.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a new node was not admitted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The cluster has refused the new node permanently, so retrying will not help.
    #[error("{refusal}; {}", refusal.action())]
    Refused {
        /// The cluster's reason for refusing the node.
        refusal: JoinRefusal,
    },
    /// No member has admitted the new node so far, but a retry may succeed. The text says why the attempt
    /// failed.
    #[error("{0}")]
    NotYet(String),
}

/// Why the process gives up joining or rejoining its cluster, and exits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// A member has refused the ticket.
    #[error("this node was not admitted to cluster {cluster_id}: {source}")]
    Refused {
        /// The ticket's cluster.
        cluster_id: ClusterId,
        /// The member's reason.
        source: JoinError,
    },
    /// No member has admitted this node within `JOIN_TIMEOUT`.
    #[error(
        "this node could not join cluster {cluster_id} within {} s: {source}. Check that the cluster has a quorum and that its UDP ports or its relay are reachable, then restart the node",
        JOIN_TIMEOUT.as_secs()
    )]
    TimedOut {
        /// The ticket's cluster.
        cluster_id: ClusterId,
        /// Why the last attempt to join failed.
        source: JoinError,
    },
    /// The data directory belongs to a different cluster than the join ticket.
    #[error(
        "the data directory belongs to cluster {own}, but the join ticket is for cluster {given}: give the node an empty data directory"
    )]
    OtherCluster {
        /// The cluster of the data directory.
        own: ClusterId,
        /// The cluster of the ticket.
        given: ClusterId,
    },
    /// A join ticket was given, but the data directory already has a node ID from a start without a ticket,
    /// and is in no cluster.
    #[error(
        "the data directory belongs to node {node_id}, which was started without a join ticket and is not in a cluster: give the new node an empty data directory"
    )]
    HasId {
        /// The node that the directory belongs to.
        node_id: NodeId,
    },
    /// The data directory is in no cluster, but has a node ID from an earlier start without
    /// `initial_cluster`. A node on this directory would wait forever, and `aspen init` on it would create a
    /// second cluster.
    #[error("the data directory has a node ID from a start without initial_cluster")]
    UnusedId,
    /// The node has failed to start, and can neither repair its files nor ask for a new ID. The process exits
    /// with the original startup error instead of this one.
    #[error("the data directory cannot be healed")]
    Unhealed,
    /// An initial member got a new key before the bootstrap. This node has stored that key, and must restart
    /// to use it.
    #[error("an initial member was replaced before the cluster was bootstrapped: start this node again")]
    InitialMemberReplaced,
    /// A running node failed to write one of these to its data directory:
    ///
    /// - The public keys that it found at the host names in `initial_cluster`.
    /// - The updated list of initial members.
    /// - The record that the directory is a copy of another node's.
    /// - The record that the node no longer holds writes which its cluster lacks.
    #[error("{0}")]
    NotStored(String),
}
