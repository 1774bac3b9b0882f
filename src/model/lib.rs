//! The data model: what is stored, sent and answered. No logic beyond parsing and validation.
//!
//! A client's request is one message from the edge to the disk, and so is its reply (`messages.rs`).

mod activity;
mod agent;
mod audit;
mod auth;
mod client;
pub mod clock;
mod cluster;
mod cluster_error;
mod error;
mod founding;
pub mod json;
pub mod limits;
mod member;
pub mod messages;
mod node;
mod range;
mod requests;
mod restore;
mod revision;
mod size;
mod version;
mod written;

pub use activity::{Activity, ActivitySample};
pub use agent::{
    AgentError, AgentReply, AgentRequest, ClusterOverview, Election, FilesCompacted, LogFilterSet,
    NodeReport, NodeView, PathType, PeerPath, SnapshotMade,
};
pub use auth::{AuthError, AuthNoun, ROOT};
pub use client::CLIENTS_MAX_COUNT;
pub use cluster::{
    BackendAddresses, ClusterStatus, DiskState, DiskStatus, LeaderView, Member, MemberProgress,
    MembershipChange, MembershipChanged, NodeState, Peer, Role,
};
pub use cluster_error::ClusterError;
pub use error::{KvError, LeaderHint};
pub use founding::{Founders, Founding};
pub use member::{
    Admitted, JoinCall, JoinRefusal, Joiner, OutstandingTicket, ParseTicketIdError, SecretHash, TicketId,
};
pub use messages::aspen::{
    Admission, AdmissionReply, AuditRecord, AuthChange, AuthEnabling, AuthReply, BackupTotals, Client,
    ClientRedemption, ClientRevocation, HistoryPurge, HistoryPurgeReply, LeaseRevocation, MemberRecord,
    MemberRecords, Noop, Reply, Request, RestoreAbort, RestoreBegin, RestoreChunk, RestoreReply, RestoreStep,
    RevisionRaise, Session, TicketIssue, TicketRedemption, TicketRevocation, VersionRaise, admission,
    auth_change, reply, request, restore_step,
};
pub use messages::etcdserverpb::range_request::{SortOrder, SortTarget};
pub use messages::etcdserverpb::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse, compare, request_op,
    response_op,
};
pub use messages::mvccpb::{Event, KeyValue, event::EventType};
pub use node::{
    ClusterId, NodeId, NodeInfo, ParseClusterIdError, ParseNodeIdError, ParsePublicKeyError, PublicKey,
};
pub use range::{KeyRange, ReadReply, ReplyShare, Staleness, key_count, next_key};
pub use requests::WriteReply;
pub use restore::{BackupOrigin, RestoreId, ensure_reached};
pub use revision::{Revision, signed};
pub use version::ClusterVersion;
