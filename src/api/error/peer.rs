//! The errors of the routes that add and remove peers.

use aspen_model::{NodeId, code};

/// Why a peer could not be added or removed. A peer is another node that may connect to this one, and need
/// not be a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The ticket (a string with another node's ID and addresses) is malformed, or that node cannot be a peer
    /// of this one.
    #[error("invalid ticket: {reason}")]
    BadTicket {
        /// What is wrong with the ticket.
        reason: String,
    },
    /// The peers could not be saved to disk.
    #[error("cannot save the peers: {reason}")]
    NotSaved {
        /// What failed.
        reason: String,
    },
    /// The node is not a removable peer. A peer can be removed only if it was added at runtime and is not a
    /// member.
    #[error(
        "cannot remove the peer {node_id}: it is a member, is in the setting `peers`, or is not known to this node"
    )]
    NotRemovable {
        /// The ID of the peer that was to be removed.
        node_id: NodeId,
    },
    /// The backend supports no peers other than its members.
    #[error("the backend '{backend}' does not support peers that are not members")]
    UnsupportedByBackend {
        /// The name of the backend that this node runs.
        backend: String,
    },
}

impl PeerError {
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::BadTicket { .. } => "bad_ticket",
            Self::NotSaved { .. } => "peers_not_saved",
            Self::NotRemovable { .. } => "peer_not_removable",
            Self::UnsupportedByBackend { .. } => code::UNSUPPORTED_BY_BACKEND,
        }
    }

    pub(crate) fn action(&self) -> &'static str {
        match self {
            Self::BadTicket { .. } => {
                "run `aspen ticket` on the other node, or copy the file 'endpoint' from its data directory. A new node needs a `--node-id` that no current or past member has used"
            }
            Self::NotSaved { .. } => "check the node's log and its disk",
            Self::NotRemovable { .. } => {
                "check the ID with `aspen peer list`. Remove a member with `aspen member remove ID`. If `peers` has the node, take it out and reload first"
            }
            Self::UnsupportedByBackend { .. } => "add the node as a learner, or use the backend 'raft'",
        }
    }
}
