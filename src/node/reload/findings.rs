//! What `aspen doctor` says about settings that are not in force.

use aspen_access::declared::Declared;
use aspen_model::{Finding, Severity};
use aspen_service::replica::own_findings::RELOAD_REFUSED;

/// The most findings that a node reports about declared users that were skipped. The number is limited, because every status
/// report of the node carries these findings.
const SKIPPED_USERS_MAX_COUNT: usize = 16;

/// The finding that this node's last reload was refused. It omits the reason, which is only logged: the reason may quote a
/// setting, and every client can read findings.
pub(super) fn refused(node: &str) -> Finding {
    let message = format!(
        "node {node} has refused its last reload. It runs with its earlier settings, and may not start again with the new ones"
    );
    let action = "before you restart any member, read the reason in that node's log (`journalctl -u aspen`), correct it, and reload again (`systemctl reload aspen`)";
    Finding::new(Severity::Critical, RELOAD_REFUSED, message, action)
}

pub(super) fn skipped_users(node: &str, declared: &Declared) -> Vec<Finding> {
    let action = "put the password into that file or systemd credential, and reload the node (`systemctl reload aspen`). Before systemd 260, a credential needs a restart instead. Until then, the node neither creates nor changes that user";
    let findings = declared.skipped.iter().take(SKIPPED_USERS_MAX_COUNT).map(|(user, path)| {
        let message = format!(
            "node {node} skips the declared user {user}, because its password_file {} is missing or empty",
            path.display()
        );
        Finding::new(Severity::Warning, "password_missing", message, action)
    });
    findings.collect()
}
