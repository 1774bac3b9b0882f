//! The one error type of all handlers. [`json`] renders it for Aspen's own API, and [`etcd`] for gRPC and the
//! JSON gateway.

pub(crate) mod etcd;
pub(crate) mod json;
mod peer;

use aspen_client::parse_error::ParseError;
use aspen_model::json::FormError;
use aspen_model::{
    AgentError, AuthError, ClusterError, ClusterId, KvError, NodeId, ParseNodeIdError, ParseTicketIdError,
    RestoreId,
};
use aspen_store::mvcc::error::StateError;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use bytesize::ByteSize;
use tonic::Status;

pub use self::peer::PeerError;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    #[error(transparent)]
    Kv(#[from] KvError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A "permission denied" whose message names the user or client, and the operation that it attempted. The
    /// JSON response takes its other fields from `cause`.
    #[error("{message}")]
    Denied { message: String, cause: Box<ApiError> },
    /// An error that only etcd's API has.
    #[error("{}", .0.message())]
    Status(#[from] Status),
    #[error(transparent)]
    Agent(#[from] AgentError),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Form(#[from] FormError),
    #[error(transparent)]
    BadNodeId(#[from] ParseNodeIdError),
    #[error(transparent)]
    BadTicketId(#[from] ParseTicketIdError),
    #[error("invalid URL: {reason}")]
    BadPath { reason: String },
    #[error("the membership change is empty")]
    NoChange,
    #[error("node {node_id} cannot be replaced with its own ticket: a replacement needs a new node ID")]
    OwnSuccessor { node_id: NodeId },
    #[error("{name} must be from 1 to {max}, but is {given}")]
    OutOfBounds { name: &'static str, given: u64, max: u64 },
    #[error("this node writes backups in format 3 or 4, and not in format {given}")]
    BackupFormat { given: u32 },
    #[error(
        "the history does not reach back to that time: earlier revisions are compacted, or have no times"
    )]
    TimeTooOld { earliest_ms: u64 },
    #[error("that time is in the future")]
    FutureTime { now_ms: u64 },
    #[error(
        "that time has no certain revision, because the times of revisions {from} to {until} were ahead of the cluster's clock"
    )]
    TimesAhead { from: u64, until: u64 },
    #[error("a key or value in the changes of revision {revision} is not valid UTF-8")]
    BinaryChange { revision: u64 },
    #[error(
        "restore {id} would leave its keys without authentication, because its catalog was discarded or refused"
    )]
    CatalogLost { id: RestoreId },
    #[error("invalid JSON in the request body: {0}")]
    BadJson(#[from] ParseError),
    #[error("cannot read the request body: {reason}")]
    BrokenBody { reason: String },
    #[error("the request body exceeds the limit of {}", ByteSize(*max_bytes as u64))]
    BodyTooLarge { max_bytes: usize },
    #[error("the content type must be application/json, but is {given}")]
    WrongContentType { given: String },
    #[error("the key does not exist")]
    NoSuchKey,
    #[error("unknown path {path}")]
    UnknownPath { path: String },
    #[error("the method {method} is not allowed for {path}")]
    WrongMethod { path: String, method: Method },
    #[error("{problem}")]
    Unauthorized { problem: &'static str },
    #[error("invalid cluster ID '{given}' in the header 'aspen-cluster-id'")]
    BadClusterId { given: String },
    #[error("this node belongs to cluster {own}, but the request is for cluster {asked}")]
    OtherCluster { own: ClusterId, asked: ClusterId },
    /// The error names no cluster, because its sender is not admitted.
    #[error(
        "the token is unknown here, because this node belongs to another cluster than the request is for"
    )]
    NotAdmittedByOtherCluster,
    #[error("cross-site request refused: the header '{header}' shows that another site sent it")]
    FromPage { header: &'static str },
    #[error("the host name '{host}' is not allowed on this node, which protects against DNS rebinding")]
    ForeignHost { host: String },
    #[error("only root and the user who runs this node may do this, but the request comes from uid {user}")]
    NotOperator { user: u32 },
    #[error(
        "only root and the user who runs this node may do this, but the caller cannot be identified: {reason}"
    )]
    OperatorUnknown { reason: String },
    #[error(
        "the node has reached its limit of {max_count} connections, and serves only probes and metrics on new ones"
    )]
    ConnectionsFull { max_count: usize },
    #[error("the node has reached its limit of {max_count} {what}")]
    TooMany { what: &'static str, max_count: usize },
    #[error("the node has reached its memory limit of {} for request bodies", ByteSize(*max_bytes as u64))]
    BodiesFull { max_bytes: usize },
    #[error("the node has reached its memory limit of {} for open connections, requests and watches", ByteSize(*max_bytes as u64))]
    OpenFull { max_bytes: usize },
    #[error("the request timed out after {waited_ms} ms; if it was a write, it may or may not take effect")]
    Timeout { waited_ms: u64 },
    #[error("internal error: the request handler panicked")]
    Panicked,
    #[error(
        "{write} was applied, and left the store at revision {revision}, but its results cannot be returned: {cause}"
    )]
    Applied { write: &'static str, revision: i64, succeeded: bool, cause: Box<ApiError> },
    #[error("the cluster has revoked the client, but this node still admits it: {cause}")]
    RevokedButAdmitted { cause: Box<ApiError> },
}

impl From<AuthError> for ApiError {
    fn from(error: AuthError) -> Self {
        Self::Kv(error.into())
    }
}

impl From<StateError> for ApiError {
    fn from(error: StateError) -> Self {
        Self::Kv(KvError::Storage { reason: error.to_string() })
    }
}

impl ApiError {
    /// The error for a node that is shutting down. The client retries on another member.
    pub(crate) fn stopping() -> Self {
        Self::Kv(KvError::Stopping { reason: "shutdown was requested".to_owned() })
    }

    /// Whether the request was refused because users or roles changed after its permissions were checked.
    /// Such a request can be sent again.
    pub(crate) fn is_outdated(&self) -> bool {
        matches!(self, Self::Kv(KvError::Auth(AuthError::Outdated)))
    }

    /// Fails with `OutOfBounds` unless the parameter `name` is from 1 to `max`.
    pub(crate) fn ensure_within(name: &'static str, given: u64, max: u64) -> Result<(), Self> {
        if (1..=max).contains(&given) { Ok(()) } else { Err(Self::OutOfBounds { name, given, max }) }
    }

    pub(crate) fn timeout(waited: std::time::Duration) -> Self {
        Self::Timeout { waited_ms: u64::try_from(waited.as_millis()).unwrap_or(u64::MAX) }
    }

    /// The error as a gRPC response if `is_grpc`, and otherwise as a JSON response.
    pub(crate) fn into_response_as(self, is_grpc: bool) -> Response {
        if is_grpc { etcd::refused(self) } else { self.into_response() }
    }

    /// The message followed by what to do, for an API whose errors are a single text.
    pub(crate) fn with_action(&self) -> String {
        let body = self.form().error;
        format!("{}: {}", body.message, body.action)
    }
}
