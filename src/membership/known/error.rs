//! The errors for a peer that a ticket or the setting `peers` declares, but that this node refuses to admit.

use aspen_model::{NodeId, Peer, PublicKey};

/// Why the declaration of a peer, by a ticket or in `peers`, was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeclareError {
    /// The ticket is this node's own.
    #[error("the ticket is this node's own (node {0})")]
    Own(NodeId),
    /// The declared peer has this node's ID, but a different key.
    #[error(
        "the ticket names node {0}, which is this node's ID, but has a different key: give one of the two nodes another ID"
    )]
    OwnId(NodeId),
    /// An entry of `peers` has this node's key under another ID.
    #[error("the entry has this node's own key, but this is node {0}")]
    EntryOwnKey(NodeId),
    /// An entry of `peers` has this node's ID with another key.
    #[error(
        "the entry names node {0}, which is this node's ID, but has a different key: correct the key, or give one of the two nodes another ID"
    )]
    EntryOwnId(NodeId),
    /// The declaration gives a known node ID a different key.
    #[error(
        "node {node_id} is known with the key {known:?}, not {given:?}: a node that lost its key must join again with a new ID"
    )]
    OtherKey {
        /// The node ID for which the two keys conflict.
        node_id: NodeId,
        /// The key that this node already knows for that node ID.
        known: PublicKey,
        /// The conflicting key, from the ticket or the entry of `peers`.
        given: PublicKey,
    },
    /// The configuration names a node that has been removed from the cluster.
    #[error("node {0} ({1}) was removed from the cluster: remove it from `peers`")]
    Removed(NodeId, PublicKey),
    /// This node already knows so many nodes that the setting `peers` may add no more.
    #[error("this node already knows {0} others, which is the limit")]
    TooMany(usize),
    /// The declaration gives a known key a different node ID.
    #[error("the key {key:?} belongs to node {known}, not {given}")]
    OtherId {
        /// The key for which the two node IDs conflict.
        key: PublicKey,
        /// The node ID that this node already knows for the key.
        known: NodeId,
        /// The conflicting node ID, from the ticket or the entry of `peers`.
        given: NodeId,
    },
}

/// An entry of `peers` that was not applied.
#[derive(Debug, thiserror::Error)]
#[error("ignoring node {} in `peers`: {reason}. Compare the entry with `aspen member list`", peer.node_id)]
pub struct IgnoredPeer {
    /// The ignored entry of `peers`.
    pub peer: Peer,
    /// Why the entry was ignored.
    pub reason: DeclareError,
}
