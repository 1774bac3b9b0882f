//! Which error codes allow another attempt.

use aspen_model::KvError;
use aspen_model::json::OTHER_CLUSTER;

/// The node looked for a leader with a quorum in vain.
pub(super) const NO_QUORUM: &str = "no_quorum";

/// The node is no member any more.
pub(super) const REMOVED: &str = "removed";

/// Failures beside [`KvError::TRANSIENT_CODES`] that may be gone with the next attempt. Nothing was changed.
const TRANSIENT: [&str; 3] = ["backups_full", "broken_body", OTHER_CLUSTER];

/// Failures of which the node cannot say whether the request took effect.
pub(crate) const UNCERTAIN: [&str; 5] = ["outcome_unknown", "timeout", "stopping", "storage", "internal"];

/// Failures that lie in the node that a request is about. Another one would say the same of it.
const OF_A_NODE: [&str; 3] = ["node_unreachable", "node_silent", "node_busy"];

/// Whether the cluster could not serve, rather than would not.
pub(super) fn is_unavailable(code: &str) -> bool {
    may_pass(code) || OF_A_NODE.contains(&code)
}

/// Whether another attempt may do better.
pub(crate) fn may_pass(code: &str) -> bool {
    KvError::TRANSIENT_CODES.contains(&code) || TRANSIENT.contains(&code) || UNCERTAIN.contains(&code)
}
