//! Renders an error for Aspen's own API. This is the only place that gives each error its HTTP status.

use aspen_model::json::{ErrorBody, ErrorForm, FormError, OTHER_CLUSTER, OTHER_CLUSTER_ACTION};
use aspen_model::{AgentError, AuthError, ClusterError, KvError, code};
use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value};
use tonic::Code;

use super::{ApiError, PeerError};

impl ApiError {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Kv(error) | Self::Cluster(ClusterError::Kv(error)) => kv_status(error),
            Self::Cluster(error) => cluster_status(error),
            Self::Applied { cause, .. } | Self::RevokedButAdmitted { cause } => cause.status(),
            Self::Denied { .. } => StatusCode::FORBIDDEN,
            Self::Status(status) => nearest(status.code()).0,
            Self::Agent(error) => agent_status(error),
            Self::Peer(PeerError::BadTicket { .. }) => StatusCode::BAD_REQUEST,
            Self::Peer(PeerError::NotRemovable { .. }) => StatusCode::CONFLICT,
            Self::Peer(PeerError::UnsupportedByBackend { .. }) => StatusCode::NOT_IMPLEMENTED,
            Self::Peer(PeerError::NotSaved { .. }) | Self::Panicked => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Form(FormError::Limit { error, .. }) => kv_status(error),
            Self::Form(FormError::NotUtf8 { .. }) => StatusCode::NOT_ACCEPTABLE,
            Self::Form(_)
            | Self::NoChange
            | Self::BinaryChange { .. }
            | Self::CatalogLost { .. }
            | Self::OutOfBounds { .. }
            | Self::BackupFormat { .. }
            | Self::BadNodeId(_)
            | Self::BadTicketId(_)
            | Self::BadPath { .. }
            | Self::BadClusterId { .. }
            | Self::BadJson(_)
            | Self::BrokenBody { .. } => StatusCode::BAD_REQUEST,
            Self::OwnSuccessor { .. } => StatusCode::CONFLICT,
            Self::TimeTooOld { .. } => StatusCode::GONE,
            Self::FutureTime { .. } => StatusCode::BAD_REQUEST,
            Self::TimesAhead { .. } => StatusCode::CONFLICT,
            Self::BodyTooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::WrongContentType { .. } => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::UnknownPath { .. } | Self::NoSuchKey => StatusCode::NOT_FOUND,
            Self::WrongMethod { .. } => StatusCode::METHOD_NOT_ALLOWED,
            Self::Unauthorized { .. } | Self::NotAdmittedByOtherCluster => StatusCode::UNAUTHORIZED,
            Self::TooMany { .. } | Self::OpenFull { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Self::OtherCluster { .. } => StatusCode::MISDIRECTED_REQUEST,
            Self::FromPage { .. }
            | Self::ForeignHost { .. }
            | Self::NotOperator { .. }
            | Self::OperatorUnknown { .. } => StatusCode::FORBIDDEN,
            Self::BodiesFull { .. } | Self::ConnectionsFull { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Self::Timeout { .. } => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    /// The error as JSON.
    pub(crate) fn form(&self) -> ErrorForm {
        ErrorForm { error: self.body() }
    }

    fn body(&self) -> ErrorBody {
        let (code, action) = match self {
            Self::Kv(error) => return error.into(),
            Self::Cluster(error) => return error.into(),
            Self::Applied { cause, .. } => {
                let action = "do not send it as a new write. To get its results, repeat it with the same session and sequence if it has them, or read the keys at that revision or the one before. That needs permission to read the keys, and \"encoding\": \"base64\" for binary data";
                return self.body_around(cause).with_action(action);
            }
            Self::Denied { cause, .. } | Self::RevokedButAdmitted { cause } => {
                return self.body_around(cause);
            }
            Self::Status(status) => nearest(status.code()).1,
            Self::Form(error) => (error.code(), error.action()),
            Self::Peer(error) => (error.code(), error.action()),
            Self::Agent(error) => (error.code(), error.action()),
            Self::BadNodeId(_) => (code::BAD_REQUEST, "use a node ID that GET /cluster lists"),
            Self::BadTicketId(_) => (code::BAD_REQUEST, "use a ticket ID that GET /tickets lists"),
            Self::BadPath { .. } => (
                code::BAD_REQUEST,
                "correct the path and the query, which must be percent-encoded UTF-8; GET /openapi.json describes them",
            ),
            Self::BadJson(_) => {
                (code::BAD_JSON, "correct the body; docs/http-api.md and GET /openapi.json describe it")
            }
            Self::NoChange => {
                (code::BAD_REQUEST, "send at least one of \"voters\", \"promote\" and \"remove\"")
            }
            Self::OwnSuccessor { .. } => (
                "node_id_taken",
                "pass the ticket of another node. A machine that lost its data and can heal needs no command: the leader removes its old ID, and assigns a new one. `aspen member list` shows whether that has happened, and `aspen doctor` what it waits for",
            ),
            Self::OutOfBounds { .. } => (code::BAD_REQUEST, "send a number in that range"),
            Self::BackupFormat { .. } => (
                code::BAD_REQUEST,
                "ask for format 3 or 4. Formats 1 and 2 lack users and authentication, so they are only read",
            ),
            Self::TimeTooOld { .. } => {
                (code::TIME_TOO_OLD, "use a later time, a revision that `aspen history` lists, or a backup")
            }
            Self::FutureTime { .. } => (code::FUTURE_TIME, "check the time and its zone"),
            Self::TimesAhead { .. } => (
                "times_ahead",
                "use a revision that `aspen history` lists instead of a time, and check the members' clocks",
            ),
            // Released nodes end such a watch with this code, so it must stay stable.
            Self::BinaryChange { .. } => (
                code::BAD_REQUEST,
                "watch again from that revision with encoding=base64, and send the key or prefix in base64 too",
            ),
            Self::CatalogLost { .. } => {
                ("bad_restore", "begin again with a new ID, and send the catalog before the chunks")
            }
            Self::BrokenBody { .. } => (code::BROKEN_BODY, "send the request again"),
            Self::BodyTooLarge { .. } => (code::BODY_TOO_LARGE, "split the request into smaller ones"),
            Self::WrongContentType { .. } => {
                ("wrong_content_type", "send the header 'content-type: application/json'")
            }
            Self::UnknownPath { .. } => {
                (code::UNKNOWN_PATH, "see docs/http-api.md or GET /openapi.json for the valid paths")
            }
            Self::NoSuchKey => ("no_such_key", "check the key, which must be percent-encoded in the query"),
            Self::NotAdmittedByOtherCluster => (
                code::NOT_ADMITTED,
                "check the address. If the cluster is being rebuilt there, restore its backup, which brings the token back",
            ),
            Self::WrongMethod { .. } => {
                ("wrong_method", "use a method that the response header 'allow' lists")
            }
            Self::Unauthorized { .. } => (
                code::UNAUTHORIZED,
                "send the header 'authorization: Bearer TOKEN'. A user gets a token by sending the name and the password to POST /v3/auth/authenticate, and again when it has expired. A client token or the node's token works too",
            ),
            Self::BadClusterId { .. } => {
                (code::BAD_REQUEST, "send the ID that GET /cluster shows, or omit the header")
            }
            Self::OtherCluster { own, asked } if own.is_related_to(*asked) => (
                OTHER_CLUSTER,
                "`aspen-node recover` has separated the two clusters. To use this one, specify its ID or restart the client",
            ),
            Self::OtherCluster { .. } => (OTHER_CLUSTER, OTHER_CLUSTER_ACTION),
            Self::FromPage { .. } => (
                "not_from_pages",
                "use a client such as curl, or set http_token_file on the node and send the token",
            ),
            Self::ForeignHost { .. } => (
                "not_from_pages",
                "use the node's IP address or localhost, add the name to allowed_hosts, or set http_token_file on the node and send the token to its TCP port",
            ),
            Self::NotOperator { .. } => (
                code::NOT_OPERATOR,
                "run the command with sudo, log in as a user with the role root, or set http_token_file on the node and send the token",
            ),
            Self::OperatorUnknown { .. } if aspen_access::peer_uid::ensure_tcp_users_are_known().is_err() => {
                (
                    code::NOT_OPERATOR,
                    "set unix_socket on the node and connect to that socket, or set http_token_file on the node and send the token",
                )
            }
            Self::OperatorUnknown { .. } => (
                code::NOT_OPERATOR,
                "connect directly from the node's own machine, or set http_token_file on the node and send the token",
            ),
            Self::TooMany { .. } | Self::OpenFull { .. } => {
                (code::OVERLOADED, "retry later, or use another member")
            }
            Self::ConnectionsFull { .. } => (code::OVERLOADED, "close idle connections, then retry"),
            Self::BodiesFull { .. } => (code::OVERLOADED, "retry in a moment"),
            Self::Timeout { .. } => (
                code::TIMEOUT,
                "retry; for a write, use the same session and sequence, or first read the keys to check its outcome",
            ),
            Self::Panicked => (code::INTERNAL, "report this bug, and include the node's log"),
        };
        let mut body = ErrorBody::new(code, self.to_string(), action);
        body.details = self.details();
        body
    }

    /// Returns the body of `cause`, whose code programs compare, with this error's message and further
    /// details.
    fn body_around(&self, cause: &Self) -> ErrorBody {
        let mut body = cause.body();
        body.message = self.to_string();
        body.details.extend(self.details());
        body
    }

    /// Returns the fields for `details` in the JSON error body, such as the limit that was exceeded. Empty
    /// for `Kv` and `Cluster` errors, which build their own bodies.
    fn details(&self) -> Map<String, Value> {
        let fields: Vec<(&str, Value)> = match self {
            Self::BadJson(error) => {
                vec![("line", error.line.into()), ("column", error.column.into())]
            }
            Self::BodyTooLarge { max_bytes }
            | Self::BodiesFull { max_bytes }
            | Self::OpenFull { max_bytes } => {
                vec![("max_bytes", (*max_bytes).into())]
            }
            Self::ConnectionsFull { max_count } => vec![("max_count", (*max_count).into())],
            Self::TooMany { max_count, .. } => vec![("in_work", (*max_count).into())],
            Self::OtherCluster { own, asked } => {
                vec![("own", own.to_string().into()), ("asked", asked.to_string().into())]
            }
            Self::Timeout { waited_ms } => vec![("waited_ms", (*waited_ms).into())],
            Self::OwnSuccessor { node_id } => vec![("node_id", node_id.0.into())],
            Self::TimeTooOld { earliest_ms } => vec![("earliest_ms", (*earliest_ms).into())],
            Self::FutureTime { now_ms } => vec![("now_ms", (*now_ms).into())],
            Self::TimesAhead { from, until } => vec![("from", (*from).into()), ("until", (*until).into())],
            Self::Applied { revision, succeeded, .. } => {
                vec![
                    ("applied", true.into()),
                    ("revision", (*revision).into()),
                    ("succeeded", (*succeeded).into()),
                ]
            }
            Self::NotAdmittedByOtherCluster => vec![(OTHER_CLUSTER, true.into())],
            Self::RevokedButAdmitted { .. } => vec![("applied", true.into())],
            Self::BinaryChange { revision } => {
                vec![("reason", self.to_string().into()), ("revision", (*revision).into())]
            }
            Self::CatalogLost { .. } => vec![("reason", self.to_string().into())],
            Self::Agent(error) => agent_details(error),
            Self::Form(FormError::Limit { error, .. }) => return ErrorBody::from(error).details,
            _ => Vec::new(),
        };
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Returns the status, code and action for an error of etcd's API. A temporary error stays temporary, and
/// only one that had no effect becomes an overload.
fn nearest(code: Code) -> (StatusCode, (&'static str, &'static str)) {
    match code {
        Code::ResourceExhausted => (StatusCode::SERVICE_UNAVAILABLE, (code::OVERLOADED, "retry in a moment")),
        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::Cancelled => {
            (StatusCode::GATEWAY_TIMEOUT, (code::TIMEOUT, "retry; for a write, first check its outcome"))
        }
        Code::Internal => (StatusCode::INTERNAL_SERVER_ERROR, (code::INTERNAL, "check the node's log")),
        _ => (StatusCode::BAD_REQUEST, (code::BAD_REQUEST, "correct the request")),
    }
}

/// Returns the node IDs, durations and counts of an `AgentError`, as fields for `details` in the JSON error
/// body.
#[deny(clippy::wildcard_enum_match_arm)]
fn agent_details(error: &AgentError) -> Vec<(&'static str, Value)> {
    match error {
        AgentError::Unreachable { node_id, since_ms, .. } => {
            vec![("node_id", node_id.0.into()), ("since_ms", (*since_ms).into())]
        }
        AgentError::NoAnswer { node_id, waited_ms } | AgentError::NotDone { node_id, waited_ms, .. } => {
            vec![("node_id", node_id.0.into()), ("waited_ms", (*waited_ms).into())]
        }
        AgentError::NotLeading { node_id, leader } => {
            vec![("node_id", node_id.0.into()), ("leader", leader.map(|leader| leader.0).into())]
        }
        AgentError::NotAVoter { to, .. } => vec![("node_id", to.0.into())],
        AgentError::Busy { node_id, in_work } => {
            vec![("node_id", node_id.0.into()), ("in_work", (*in_work).into())]
        }
        AgentError::NotAMember { node_id }
        | AgentError::NotUnderstood { node_id, .. }
        | AgentError::AnswerNotUnderstood { node_id, .. }
        | AgentError::NotHandedOver { node_id, .. }
        | AgentError::Failed { node_id, .. } => vec![("node_id", node_id.0.into())],
        AgentError::BadLogFilter { .. } | AgentError::UnsupportedByBackend { .. } => Vec::new(),
        _ => Vec::new(),
    }
}

/// The model's errors are non-exhaustive, so this function and those beside it need a wildcard. The lint
/// fails if the wildcard covers a variant, so each new error still needs a decision.
#[deny(clippy::wildcard_enum_match_arm)]
fn kv_status(error: &KvError) -> StatusCode {
    match error {
        KvError::EmptyKey
        | KvError::ZeroSequence
        | KvError::FutureRevision { .. }
        | KvError::BadRequest { .. }
        | KvError::DuplicateKey { .. }
        | KvError::ValueProvided
        | KvError::LeaseProvided => StatusCode::BAD_REQUEST,
        KvError::KeyNotFound { .. } | KvError::LeaseNotFound => StatusCode::NOT_FOUND,
        KvError::LeaseTooLong { .. } => StatusCode::BAD_REQUEST,
        KvError::Auth(error) => auth_status(error),
        KvError::KeyTooLarge { .. }
        | KvError::ValueTooLarge { .. }
        | KvError::TooManyOps { .. }
        | KvError::RequestTooLarge { .. }
        | KvError::DeletesTooMuch { .. }
        | KvError::ReturnsTooMuch { .. }
        | KvError::ReadsTooMuch { .. }
        | KvError::RangeTooLarge { .. }
        | KvError::HistoryTooLong { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        KvError::BadRestore { .. } => StatusCode::BAD_REQUEST,
        KvError::NotForClients => StatusCode::FORBIDDEN,
        KvError::LeaseExists { .. }
        | KvError::TooManyLeases { .. }
        | KvError::SequenceTooOld { .. }
        | KvError::SessionExpired { .. }
        | KvError::NotEmpty { .. }
        | KvError::JoinRefused(_)
        | KvError::ClusterVersion { .. }
        | KvError::NoSuchRestore { .. }
        | KvError::RestoreOutOfOrder { .. } => StatusCode::CONFLICT,
        KvError::Compacted { .. } => StatusCode::GONE,
        KvError::NotLeader { .. }
        | KvError::NoQuorum { .. }
        | KvError::NotInitialized
        | KvError::Recovering
        | KvError::Overloaded { .. }
        | KvError::RepliesFull { .. }
        | KvError::Contended { .. }
        | KvError::BackupsFull { .. }
        | KvError::DiskStalled { .. }
        | KvError::ReadTimedOut { .. }
        | KvError::Removed { .. }
        | KvError::MemberRefused { .. }
        | KvError::Stopping { .. } => StatusCode::SERVICE_UNAVAILABLE,
        KvError::OutcomeUnknown { .. } => StatusCode::GATEWAY_TIMEOUT,
        KvError::Storage { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        KvError::UnsupportedByBackend { .. } => StatusCode::NOT_IMPLEMENTED,
        KvError::LeaderVersion { .. } => StatusCode::BAD_GATEWAY,
        KvError::DiskFull { .. } => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn auth_status(error: &AuthError) -> StatusCode {
    match error {
        AuthError::NoUser
        | AuthError::BadToken
        | AuthError::BadPassword
        | AuthError::NotAdmitted
        | AuthError::TicketUsed { .. }
        | AuthError::TicketExpired { .. } => StatusCode::UNAUTHORIZED,
        AuthError::Denied | AuthError::ClientDenied { .. } | AuthError::KeysClosed => StatusCode::FORBIDDEN,
        AuthError::NoName { .. } | AuthError::NoPermission => StatusCode::BAD_REQUEST,
        AuthError::NotFound { .. } => StatusCode::NOT_FOUND,
        AuthError::NotEnabled
        | AuthError::Outdated
        | AuthError::Exists { .. }
        | AuthError::RoleNotGranted { .. }
        | AuthError::PermissionNotGranted { .. }
        | AuthError::NoRootUser
        | AuthError::NoRootRole
        | AuthError::KeyTaken { .. }
        | AuthError::TooManyClients
        | AuthError::ClientConfigured { .. }
        | AuthError::RootNeeded => StatusCode::CONFLICT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn agent_status(error: &AgentError) -> StatusCode {
    match error {
        AgentError::NotAMember { .. } => StatusCode::NOT_FOUND,
        AgentError::BadLogFilter { .. } | AgentError::NotAVoter { .. } => StatusCode::BAD_REQUEST,
        AgentError::NotLeading { .. } | AgentError::NotHandedOver { .. } => StatusCode::CONFLICT,
        AgentError::Busy { .. } => StatusCode::SERVICE_UNAVAILABLE,
        AgentError::Unreachable { .. }
        | AgentError::NotUnderstood { .. }
        | AgentError::AnswerNotUnderstood { .. }
        | AgentError::Failed { .. } => StatusCode::BAD_GATEWAY,
        AgentError::NoAnswer { .. } | AgentError::NotDone { .. } => StatusCode::GATEWAY_TIMEOUT,
        AgentError::UnsupportedByBackend { .. } => StatusCode::NOT_IMPLEMENTED,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn cluster_status(error: &ClusterError) -> StatusCode {
    match error {
        ClusterError::AlreadyInitialized { .. }
        | ClusterError::JoinRefused(_)
        | ClusterError::QuorumAtStake { .. }
        | ClusterError::NotHandedOver { .. }
        | ClusterError::UpgradeHeld { .. }
        | ClusterError::CatchingUp { .. }
        | ClusterError::MakesNoCluster { .. }
        | ClusterError::NodeIdTaken { .. }
        | ClusterError::ChangeInProgress => StatusCode::CONFLICT,
        ClusterError::UnknownNode { .. } | ClusterError::UnknownTicket { .. } => StatusCode::NOT_FOUND,
        ClusterError::NoVoters => StatusCode::BAD_REQUEST,
        ClusterError::Unreachable { .. } => StatusCode::BAD_GATEWAY,
        ClusterError::Kv(error) => kv_status(error),
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// A response extension with the cause of an internal error, which the middleware logs.
#[derive(Clone)]
pub(crate) struct InternalCause(pub String);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.status();
        let error = self.body();
        let is_overload = error.code == code::OVERLOADED;
        let mut response = (status, Json(ErrorForm { error })).into_response();
        if is_overload {
            response.headers_mut().insert(header::RETRY_AFTER, header::HeaderValue::from_static("1"));
        }
        if status == StatusCode::INTERNAL_SERVER_ERROR {
            response.extensions_mut().insert(InternalCause(self.to_string()));
        }
        if status == StatusCode::UNAUTHORIZED {
            let scheme = header::HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
            // Close the connection, so that a client cannot keep guessing tokens on it.
            let close = header::HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
        }
        response
    }
}
