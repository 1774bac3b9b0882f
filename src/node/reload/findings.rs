//! What `aspen doctor` says about settings that are not in force.

use aspen_model::{Finding, Severity};
use aspen_raft::service::own_findings::RELOAD_REFUSED;

/// The reason stays in the log, because it may quote a setting, and clients without any right to those can read findings.
pub(super) fn refused(node: &str) -> Finding {
    let message = format!(
        "node {node} has refused its last reload. It runs with its earlier settings, and may not start again with the new ones"
    );
    let action = "before you restart any member, read the reason in that node's log (`journalctl -u aspen`), correct it, and reload again (`systemctl reload aspen`)";
    Finding::new(Severity::Critical, RELOAD_REFUSED, message, action)
}
