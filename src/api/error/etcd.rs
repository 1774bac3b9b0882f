//! Converts Aspen's errors to the codes and texts that etcd sends. etcd's clients compare the texts, so the
//! texts must not change.

use std::sync::{Arc, OnceLock};

use aspen_model::{AuthError, ClusterError, KvError};
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::json;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Status};

use super::ApiError;

/// The gRPC metadata key for Aspen's own error message. It is set when the status itself carries etcd's text
/// for the error.
const REASON: &str = "aspen-reason";

/// The longest error message in the gRPC metadata `aspen-reason`. A message may quote a long key, and clients
/// close the connection if they receive a long header.
const REASON_MAX_BYTES: usize = 1_024;

/// An error text that makes etcd's Go client retry any call, even a write. So it must be sent only if the
/// call had no effect.
const NO_CONNECTION: &str = "there is no connection available";

impl ApiError {
    /// The error for a call that has not begun, because the node is cut off or at its connection limit. The
    /// client retries on another member.
    pub(crate) fn no_connection(reason: String) -> Self {
        Self::Status(with_reason(Status::unavailable(NO_CONNECTION), reason))
    }

    /// Converts this error for use in the response to a write. An out-of-memory error gets the code
    /// `RESOURCE_EXHAUSTED`, because after `UNAVAILABLE` the client could not know whether the write took
    /// effect. Other errors are unchanged.
    pub(crate) fn of_write(self) -> Self {
        match self {
            Self::OpenFull { .. } | Self::BodiesFull { .. } => {
                Status::resource_exhausted(self.with_action()).into()
            }
            Self::Kv(error @ KvError::RepliesFull { .. }) => {
                with_reason(Status::resource_exhausted("etcdserver: too many requests"), error.to_string())
                    .into()
            }
            other => other,
        }
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        match error {
            ApiError::Kv(error) | ApiError::Cluster(ClusterError::Kv(error)) => of(&error),
            ApiError::Cluster(ClusterError::UnknownNode { .. }) => {
                Self::not_found("etcdserver: member not found")
            }
            ApiError::Cluster(other) => Self::failed_precondition(format!("{other}: {}", other.action())),
            ApiError::Denied { message, .. } => with_reason(of(&AuthError::Denied.into()), message),
            ApiError::Status(status) => status,
            ApiError::ConnectionsFull { .. } => ApiError::no_connection(error.with_action()).into(),
            // etcd's Go client retries reads and streams only after `UNAVAILABLE`. For a write,
            // `ApiError::of_write` chooses a different code.
            ApiError::OpenFull { .. } | ApiError::BodiesFull { .. } => Self::unavailable(error.with_action()),
            _ => Self::new(grpc_code(error.status()), error.with_action()),
        }
    }
}

/// Converts an error into a gRPC status, with etcd's code and text if etcd has the same error.
pub(crate) fn of(error: &KvError) -> Status {
    let Some((code, text)) = known(error) else {
        return Status::new(code_of(error), format!("{error}: {}", error.action()));
    };
    with_reason(Status::new(code, format!("etcdserver: {text}")), error.to_string())
}

pub(crate) fn with_reason(mut status: Status, mut reason: String) -> Status {
    reason.truncate(reason.floor_char_boundary(REASON_MAX_BYTES));
    // Convert bytes, because the conversion of a string refuses all that is not ASCII.
    if let Ok(reason) = MetadataValue::<Ascii>::try_from(reason.as_bytes()) {
        status.metadata_mut().insert(REASON, reason);
    }
    status
}

/// Returns etcd's gRPC code and text for `error`, or `None` if etcd has no such error.
fn known(error: &KvError) -> Option<(Code, &'static str)> {
    use Code::{FailedPrecondition, InvalidArgument, NotFound, OutOfRange, ResourceExhausted, Unavailable};
    Some(match error {
        KvError::EmptyKey => (InvalidArgument, "key is not provided"),
        KvError::KeyTooLarge { .. } | KvError::ValueTooLarge { .. } | KvError::RequestTooLarge { .. } => {
            (InvalidArgument, "request is too large")
        }
        KvError::TooManyOps { .. } => (InvalidArgument, "too many operations in txn request"),
        KvError::DuplicateKey { .. } => (InvalidArgument, "duplicate key given in txn request"),
        KvError::KeyNotFound { .. } => (InvalidArgument, "key not found"),
        KvError::ValueProvided => (InvalidArgument, "value is provided"),
        KvError::LeaseProvided => (InvalidArgument, "lease is provided"),
        KvError::Compacted { .. } => (OutOfRange, "mvcc: required revision has been compacted"),
        KvError::FutureRevision { .. } => (OutOfRange, "mvcc: required revision is a future revision"),
        KvError::LeaseNotFound => (NotFound, "requested lease not found"),
        KvError::LeaseExists { .. } => (FailedPrecondition, "lease already exists"),
        KvError::LeaseTooLong { .. } => (OutOfRange, "too large lease TTL"),
        KvError::DiskFull { .. } => (ResourceExhausted, "mvcc: database space exceeded"),
        KvError::Overloaded { .. } | KvError::BackupsFull { .. } => (ResourceExhausted, "too many requests"),
        KvError::NoQuorum { .. }
        | KvError::NotLeader { .. }
        | KvError::NotInitialized
        | KvError::MemberRefused { .. }
        | KvError::Recovering => (Unavailable, "no leader"),
        KvError::OutcomeUnknown { .. } | KvError::DiskStalled { .. } | KvError::ReadTimedOut { .. } => {
            (Unavailable, "request timed out")
        }
        KvError::Stopping { .. } | KvError::Removed { .. } => (Unavailable, "server stopped"),
        KvError::Auth(error) => return of_auth(error),
        _ => return None,
    })
}

fn of_auth(error: &AuthError) -> Option<(Code, &'static str)> {
    use Code::{FailedPrecondition, InvalidArgument, PermissionDenied, Unauthenticated};
    use aspen_model::AuthNoun::{Role, User};
    Some(match error {
        AuthError::NotEnabled => (FailedPrecondition, "authentication is not enabled"),
        AuthError::NoUser | AuthError::NoName { what: User } => (InvalidArgument, "user name is empty"),
        AuthError::BadToken | AuthError::NotAdmitted => (Unauthenticated, "invalid auth token"),
        AuthError::BadPassword => (InvalidArgument, "authentication failed, invalid user ID or password"),
        AuthError::Denied | AuthError::ClientDenied { .. } => (PermissionDenied, "permission denied"),
        AuthError::Outdated => (InvalidArgument, "revision of auth store is old"),
        AuthError::NoName { what: Role } => (InvalidArgument, "role name is empty"),
        AuthError::Exists { what: User, .. } => (FailedPrecondition, "user name already exists"),
        AuthError::Exists { what: Role, .. } => (FailedPrecondition, "role name already exists"),
        AuthError::NotFound { what: User, .. } => (FailedPrecondition, "user name not found"),
        AuthError::NotFound { what: Role, .. } => (FailedPrecondition, "role name not found"),
        AuthError::RoleNotGranted { .. } => (FailedPrecondition, "role is not granted to the user"),
        AuthError::PermissionNotGranted { .. } => {
            (FailedPrecondition, "permission is not granted to the role")
        }
        AuthError::NoPermission => (InvalidArgument, "permission not given"),
        AuthError::NoRootUser => (FailedPrecondition, "root user does not exist"),
        AuthError::NoRootRole => (FailedPrecondition, "root user does not have root role"),
        AuthError::RootNeeded => (InvalidArgument, "invalid auth management"),
        _ => return None,
    })
}

/// Chooses the gRPC code for an error that has no equivalent in etcd.
fn code_of(error: &KvError) -> Code {
    match error {
        KvError::UnsupportedByBackend { .. } => Code::Unimplemented,
        KvError::Storage { .. } => Code::Internal,
        KvError::Auth(AuthError::KeysClosed) => Code::PermissionDenied,
        KvError::ClusterVersion { .. } | KvError::LeaderVersion { .. } => Code::FailedPrecondition,
        KvError::DeletesTooMuch { .. }
        | KvError::ReturnsTooMuch { .. }
        | KvError::ReadsTooMuch { .. }
        | KvError::TooManyLeases { .. }
        | KvError::RangeTooLarge { .. }
        | KvError::HistoryTooLong { .. } => Code::ResourceExhausted,
        // Send `Unavailable` with Aspen's own text. Do not map this error to etcd's text "too many requests"
        // in `known`: etcd's Go client would derive the code from that text, and ignore `Unavailable`.
        KvError::RepliesFull { .. } => Code::Unavailable,
        error if error.is_transient() => Code::Unavailable,
        _ => Code::InvalidArgument,
    }
}

/// The HTTP status that the JSON gateway sends for a gRPC code.
pub(crate) fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// The gRPC code for an error with this HTTP status.
pub(crate) fn grpc_code(status: StatusCode) -> Code {
    match status {
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::Unimplemented,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::PAYLOAD_TOO_LARGE => Code::ResourceExhausted,
        StatusCode::GATEWAY_TIMEOUT => Code::Unavailable,
        StatusCode::INTERNAL_SERVER_ERROR => Code::Internal,
        _ => Code::InvalidArgument,
    }
}

/// A response extension that passes the gRPC code of a JSON error response to the metrics. A streamed
/// response sets the code later, when the stream fails.
#[derive(Clone, Default, derive_more::Deref)]
pub(crate) struct GatewayCode(Arc<OnceLock<Code>>);

/// The gRPC response for an error, which has a status and no body.
pub(crate) fn refused(error: ApiError) -> Response {
    Status::from(error).into_http::<Body>()
}

/// The HTTP status under which the metrics count a response. gRPC sends even errors with HTTP status 200, so
/// a gRPC error is counted under the status that the JSON gateway would send for it.
pub(crate) fn counted_status(response: &Response) -> StatusCode {
    let code = response.headers().get(Status::GRPC_STATUS);
    code.map_or(response.status(), |code| http_code(Code::from_bytes(code.as_bytes())))
}

pub(crate) fn error_form(status: &Status) -> serde_json::Value {
    let (text, code) = (status.message(), status.code() as i32);
    json!({ "error": text, "message": text, "code": code, "grpc_code": code })
}

/// The JSON gateway's response for an error.
pub(crate) fn refused_as_json(error: ApiError) -> Response {
    let status: &Status = &error.into();
    let code = GatewayCode(Arc::new(status.code().into()));
    (http_code(status.code()), Extension(code), Json(error_form(status))).into_response()
}
