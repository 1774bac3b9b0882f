//! Which error codes allow another attempt.

use aspen_model::json::OTHER_CLUSTER;
use aspen_model::{KvError, code};

/// Error codes after which a retry may succeed, in addition to [`KvError::TRANSIENT_CODES`]. A request that
/// failed with one of them has changed nothing.
const TRANSIENT: [&str; 3] = [code::BACKUPS_FULL, code::BROKEN_BODY, OTHER_CLUSTER];

/// Error codes that mean that the request may or may not have taken effect.
pub(crate) const UNCERTAIN: [&str; 5] =
    [code::OUTCOME_UNKNOWN, code::TIMEOUT, code::STOPPING, code::STORAGE, code::INTERNAL];

/// Error codes for a request that a member forwards to one specific node. They mean that the target node has
/// failed, not the forwarding member. So a retry through another member would give the same error.
const OF_A_NODE: [&str; 3] = [code::NODE_UNREACHABLE, code::NODE_SILENT, code::NODE_BUSY];

/// Whether the cluster was unable to serve the request, as opposed to refusing it.
pub(super) fn is_unavailable(code: &str) -> bool {
    is_retryable(code) || OF_A_NODE.contains(&code)
}

/// Whether a retry may succeed.
pub(crate) fn is_retryable(code: &str) -> bool {
    KvError::TRANSIENT_CODES.contains(&code) || TRANSIENT.contains(&code) || UNCERTAIN.contains(&code)
}
