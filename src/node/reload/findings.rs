//! Builds the `aspen doctor` findings about settings that a node has not applied.

use aspen_access::declared::Declared;
use aspen_model::{Finding, Severity};
use aspen_service::replica::own_findings::RELOAD_REFUSED;

/// The most findings that a node reports about configured users that it skipped for lack of a password. The number is limited
/// because the node includes these findings in every status report.
const SKIPPED_USERS_MAX_COUNT: usize = 16;

/// Builds the `aspen doctor` finding that this node refused its last settings reload. The reason is only logged and not included
/// here, because it may quote a setting, and every client can read findings.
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
