//! The types that openraft is instantiated with.

use aspen_model::{KvError, NodeId, NodeInfo, Reply};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Aspen's choice of openraft's types.
    pub TypeConfig:
        D = Proposal,
        R = Applied,
        NodeId = NodeId,
        Node = NodeInfo,
        AsyncRuntime = crate::runtime::Runtime,
);

/// An encoded request. The node that receives the client's request encodes it once. The log, the network and
/// the state machine then share the same bytes, and the state machine decodes them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display, derive_more::Debug)]
#[display("{} B", _0.len())]
#[debug("{} B", _0.len())]
pub struct Proposal(pub Bytes);

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Applied {
    /// There is no reply, because the entry was blank or a membership change, or because no task waits for
    /// its result.
    Nothing,
    /// The reply to the request, or why it was refused. Both are the same on every replica.
    Request(Result<Reply, KvError>),
}

/// Identifies a log entry by its index and by the leader (term and node) that created it.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// A node's Raft vote: a term, and the node that it supports in that term, which may be itself or a leader.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// A log entry.
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
/// A cluster membership, with the ID of the log entry that set it.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// A snapshot's last log id and membership.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
