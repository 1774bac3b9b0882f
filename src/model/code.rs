//! Names for the error codes that programs compare, so that a misspelled code does not compile:
//! `error.code() == code::COMPACTED`. The manual's page on errors describes these and all other codes.
//!
//! The values are sent to clients, and must stay stable. The code `other_cluster` is
//! [`crate::json::OTHER_CLUSTER`].

pub const AUTH_NOT_ENABLED: &str = "auth_not_enabled";
pub const BACKUPS_FULL: &str = "backups_full";
pub const BAD_INPUT: &str = "bad_input";
pub const BAD_JSON: &str = "bad_json";
pub const BAD_JSON_VALUE: &str = "bad_json_value";
pub const BAD_REQUEST: &str = "bad_request";
pub const BODY_TOO_LARGE: &str = "body_too_large";
pub const BROKEN_BODY: &str = "broken_body";
pub const BROKEN_OFF: &str = "broken_off";
pub const BUSY_CLIENT: &str = "busy_client";
pub const CLUSTER_VERSION: &str = "cluster_version";
pub const COMPACTED: &str = "compacted";
pub const CONFLICT: &str = "conflict";
pub const CONTENDED: &str = "contended";
pub const DELETES_TOO_MUCH: &str = "deletes_too_much";
pub const DISK_FULL: &str = "disk_full";
pub const DISK_STALLED: &str = "disk_stalled";
pub const EMPTY_NAME: &str = "empty_name";
pub const EMPTY_PREFIX: &str = "empty_prefix";
pub const FUTURE_REVISION: &str = "future_revision";
pub const FUTURE_TIME: &str = "future_time";
pub const INTERNAL: &str = "internal";
pub const KEY_TOO_LARGE: &str = "key_too_large";
pub const LEASE_EXISTS: &str = "lease_exists";
pub const LEASE_NOT_FOUND: &str = "lease_not_found";
pub const MEMBER_REFUSED: &str = "member_refused";
pub const NODE_BUSY: &str = "node_busy";
pub const NODE_SILENT: &str = "node_silent";
pub const NODE_UNREACHABLE: &str = "node_unreachable";
pub const NO_QUORUM: &str = "no_quorum";
pub const NOT_ADMITTED: &str = "not_admitted";
pub const NOT_EMPTY: &str = "not_empty";
pub const NOT_FOUND: &str = "not_found";
pub const NOT_INITIALIZED: &str = "not_initialized";
pub const NOT_LEADER: &str = "not_leader";
pub const NOT_OPERATOR: &str = "not_operator";
pub const NOT_UNDERSTOOD: &str = "not_understood";
pub const OUTCOME_UNKNOWN: &str = "outcome_unknown";
pub const OUT_OF_QUEUE: &str = "out_of_queue";
pub const OVERLOADED: &str = "overloaded";
pub const PERMISSION_DENIED: &str = "permission_denied";
pub const QUORUM_AT_STAKE: &str = "quorum_at_stake";
pub const READS_TOO_MUCH: &str = "reads_too_much";
pub const READ_TIMED_OUT: &str = "read_timed_out";
pub const RECOVERING: &str = "recovering";
pub const REMOVED: &str = "removed";
pub const REQUEST_TOO_LARGE: &str = "request_too_large";
pub const SESSION_EXPIRED: &str = "session_expired";
pub const STOPPING: &str = "stopping";
pub const STORAGE: &str = "storage";
pub const TIMEOUT: &str = "timeout";
pub const TIME_TOO_OLD: &str = "time_too_old";
pub const TLS_REQUIRED: &str = "tls_required";
pub const TOO_MANY_LEASES: &str = "too_many_leases";
pub const TOO_MANY_OPS: &str = "too_many_ops";
pub const UNAUTHENTICATED: &str = "unauthenticated";
pub const UNAUTHORIZED: &str = "unauthorized";
pub const UNKNOWN_PATH: &str = "unknown_path";
pub const UNREACHABLE_CLUSTER: &str = "unreachable_cluster";
pub const UNSUPPORTED_BY_BACKEND: &str = "unsupported_by_backend";
pub const VALUE_TOO_LARGE: &str = "value_too_large";
