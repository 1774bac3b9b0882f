//! The data model: the types that Aspen stores, sends and returns. It has no logic beyond parsing and
//! validation.
//!
//! Client requests and their replies are not converted between layers: the same protobuf types
//! (`messages.rs`) are used from the API down to the disk.

mod activity;
mod agent;
mod audit;
mod auth;
mod auth_error;
mod author;
mod backup_status;
mod bootstrap;
mod catalog;
mod client;
pub mod clock;
mod cluster;
mod cluster_error;
pub mod code;
mod declaration;
#[doc(hidden)]
pub mod duration;
mod error;
mod explanation;
mod join;
pub mod json;
mod key_value;
pub mod limits;
pub mod messages;
mod node;
mod range;
mod requests;
mod restore;
mod restore_id;
mod revision;
#[doc(hidden)]
pub mod shell;
mod size;
pub mod status;
mod upgrade;
mod version;
mod written;

pub use self::auth_error::{AuthError, AuthNoun, CLIENTS_MAX_COUNT};
pub use self::bootstrap::{Founders, Founding};
pub use self::error::key_count;
pub use self::join::{
    Admitted, JoinCall, JoinRefusal, Joiner, OutstandingTicket, ParseTicketIdError, SecretHash, TicketId,
};
pub use self::restore_id::RestoreId;
pub use activity::{Activity, ActivitySample};
pub use agent::{
    AgentError, AgentRequest, Election, FilesCompacted, LEADER_PRIORITY_DEFAULT, LogFilterSet, PathType,
    PeerPath, RestartTurn, SnapshotMade,
};
pub use auth::ROOT;
pub use author::{Author, AuthorKind};
pub use backup_status::BackupStatus;
pub use cluster::{
    BackendAddresses, ClusterStatus, DiskState, DiskStatus, LeaderView, Member, MemberProgress,
    MembershipChange, MembershipChanged, NodeState, Peer, Role,
};
pub use cluster_error::ClusterError;
pub use declaration::{Declaration, Listed, UsersReport};
pub use error::{KvError, LeaderHint};
pub use messages::aspen::{
    Admission, AdmissionReply, AuditRecord, AuthChange, AuthEnabling, AuthReply, BackupCatalog, BackupLease,
    BackupTotals, Client, ClientRedemption, ClientRevocation, DepartureChange, HistoryPurge,
    HistoryPurgeReply, LeaseRevocation, ListedRedemption, MachineRecord, MachineRecords, MemberRecord,
    MemberRecords, Noop, Reply, Request, RestoreAbort, RestoreBegin, RestoreCatalog, RestoreChunk,
    RestoreMirror, RestoreReply, RestoreReport, RestoreStep, RevisionRaise, Session, TicketIssue,
    TicketRedemption, TicketRevocation, VersionRaise, admission, auth_change, reply, request, restore_step,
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
pub use range::{KeyRange, ReadReply, ReplyShare, Staleness, next_key};
pub use requests::WriteReply;
pub use restore::{BackupOrigin, ensure_reached};
pub use revision::{Revision, signed};
pub use status::diagnosis::Severity;
pub use upgrade::{PendingUpgrade, RollbackTerms, WindowTimer};
pub use version::ClusterVersion;
