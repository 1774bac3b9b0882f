//! The data model of release 0.1.0.

mod command;
mod error;
mod key;
mod member;
mod read;
mod restore;

pub use aspen_model::json::{CompareOp, Consistency};
pub use aspen_model::{
    Admitted, AgentError, AgentReply, AgentRequest, BackendAddresses, BackupOrigin, BackupTotals,
    ClusterError, ClusterId, ClusterOverview, ClusterStatus, DiskState, DiskStatus, Election, FilesCompacted,
    Founders, Founding, JoinCall, JoinRefusal, Joiner, LeaderHint, LogFilterSet, Member, MembershipChanged,
    NodeId, NodeInfo, NodeReport, NodeState, NodeView, OutstandingTicket, ParseClusterIdError,
    ParseNodeIdError, ParsePublicKeyError, ParseTicketIdError, PathType, Peer, PeerPath, PublicKey,
    RestoreId, Revision, Role, SecretHash, SnapshotMade, Staleness, TicketId,
};

pub use self::command::{
    Command, Compare, CompareTarget, OpResult, SessionId, SessionTag, Txn, TxnOp, WriteOp, WriteReply,
};
pub use self::error::KvError;
pub use self::key::{Key, KeyValue, Value};
pub use self::member::{MemberOp, MemberOpResult, MembershipChange};
pub use self::read::{KeyRange, RangeReply, ReadReply, ReadRequest};
pub use self::restore::RestoreStep;
