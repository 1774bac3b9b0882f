//! The names of the error codes that Aspen itself compares, so that a misspelled code does not compile. The
//! code that produces such an error uses the same name. `docs/reference/errors.md` describes all codes.
//!
//! The values are sent to clients, and must stay stable. The names are not part of the public API.
//! The code `OTHER_CLUSTER` is public, and is in `json`.

pub const AUTH_NOT_ENABLED: &str = "auth_not_enabled";
pub const BACKUPS_FULL: &str = "backups_full";
pub const BAD_JSON: &str = "bad_json";
pub const BAD_REQUEST: &str = "bad_request";
pub const BODY_TOO_LARGE: &str = "body_too_large";
pub const BROKEN_BODY: &str = "broken_body";
pub const CLUSTER_VERSION: &str = "cluster_version";
pub const COMPACTED: &str = "compacted";
pub const CONTENDED: &str = "contended";
pub const DELETES_TOO_MUCH: &str = "deletes_too_much";
pub const DISK_FULL: &str = "disk_full";
pub const DISK_STALLED: &str = "disk_stalled";
pub const FUTURE_REVISION: &str = "future_revision";
pub const FUTURE_TIME: &str = "future_time";
pub const INTERNAL: &str = "internal";
pub const KEY_TOO_LARGE: &str = "key_too_large";
pub const LEASE_EXISTS: &str = "lease_exists";
pub const LEASE_NOT_FOUND: &str = "lease_not_found";
pub const MEMBER_REFUSED: &str = "member_refused";
pub const NO_QUORUM: &str = "no_quorum";
pub const NODE_BUSY: &str = "node_busy";
pub const NODE_SILENT: &str = "node_silent";
pub const NODE_UNREACHABLE: &str = "node_unreachable";
pub const NOT_ADMITTED: &str = "not_admitted";
pub const NOT_EMPTY: &str = "not_empty";
pub const NOT_FOUND: &str = "not_found";
pub const NOT_INITIALIZED: &str = "not_initialized";
pub const NOT_LEADER: &str = "not_leader";
pub const NOT_OPERATOR: &str = "not_operator";
pub const OUTCOME_UNKNOWN: &str = "outcome_unknown";
pub const OVERLOADED: &str = "overloaded";
pub const PERMISSION_DENIED: &str = "permission_denied";
pub const QUORUM_AT_STAKE: &str = "quorum_at_stake";
pub const READ_TIMED_OUT: &str = "read_timed_out";
pub const READS_TOO_MUCH: &str = "reads_too_much";
pub const RECOVERING: &str = "recovering";
pub const REMOVED: &str = "removed";
pub const REQUEST_TOO_LARGE: &str = "request_too_large";
pub const SESSION_EXPIRED: &str = "session_expired";
pub const STOPPING: &str = "stopping";
pub const STORAGE: &str = "storage";
pub const TIME_TOO_OLD: &str = "time_too_old";
pub const TIMEOUT: &str = "timeout";
pub const TLS_REQUIRED: &str = "tls_required";
pub const TOO_MANY_LEASES: &str = "too_many_leases";
pub const TOO_MANY_OPS: &str = "too_many_ops";
pub const UNAUTHENTICATED: &str = "unauthenticated";
pub const UNAUTHORIZED: &str = "unauthorized";
pub const UNKNOWN_PATH: &str = "unknown_path";
pub const UNSUPPORTED_BY_BACKEND: &str = "unsupported_by_backend";
pub const VALUE_TOO_LARGE: &str = "value_too_large";
