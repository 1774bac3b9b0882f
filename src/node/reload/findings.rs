//! Builds the `aspen doctor` findings about settings that a node has not applied.

use std::path::Path;

use aspen_access::declared::{Declared, SkippedUser};
use aspen_model::Severity;
use aspen_model::status::Finding;
use aspen_service::replica::own_findings::RELOAD_REFUSED;

use crate::Host;
use crate::config::shown_password_file;

/// The most findings that a node reports about configured users that it skipped for lack of a password. The
/// number is limited because the node includes these findings in every status report.
const SKIPPED_USERS_MAX_COUNT: usize = 16;

/// Builds the `aspen doctor` finding that this node refused its last settings reload. The reason is only
/// logged and not included here, because it may quote a setting, and every client can read findings.
pub(super) fn refused(node: &str) -> Finding {
    let message = format!(
        "node {node} has refused its last reload. It runs with its earlier settings, and may not start again with the new ones"
    );
    let action = "before you restart any member, read the reason in that node's log (`journalctl -u aspen`), correct it, and reload again (`systemctl reload aspen`)";
    Finding::new(Severity::Critical, RELOAD_REFUSED, message, action)
}

/// Builds the finding that a reload has changed `settings`, which the node reads only when it starts.
pub(super) fn restart_needed(node: &str, host: Host, settings: &[&str]) -> Option<Finding> {
    let message = format!(
        "node {node} has changed settings that take effect only after a restart: {}",
        settings.join(", ")
    );
    let action = match host {
        Host::AspenNode => "restart it (`systemctl restart aspen`), one member at a time",
        Host::Program => "restart the program that embeds it, one member at a time",
    };
    (!settings.is_empty()).then(|| Finding::new(Severity::Warning, "restart_needed", message, action))
}

pub(super) fn skipped_users(node: &str, host: Host, declared: &Declared) -> Vec<Finding> {
    let findings = declared.skipped.iter().take(SKIPPED_USERS_MAX_COUNT).map(|(user, SkippedUser { path, .. })| {
        let message = format!(
            "node {node} skips the declared user {user}, because its password_file {} is missing or empty",
            shown_password_file(path)
        );
        Finding::new(Severity::Warning, "password_missing", message, password_advice(host, path))
    });
    findings.collect()
}

/// Says how to supply a missing password. A `password_file` without a directory usually names a systemd
/// credential.
fn password_advice(host: Host, path: &Path) -> String {
    let name = shown_password_file(path);
    let steps = if matches!(host, Host::Program) {
        "put the password into that file, and have the program that embeds the node reload it".to_owned()
    } else if path.parent() == Some(Path::new("")) && path == Path::new(&name) {
        format!(
            "put the password into /etc/credstore/{name}, add `LoadCredential={name}` to the unit (`systemctl edit aspen`), and restart the node. From systemd 254 on, a name that begins with `aspen.password.` needs no such line. Without systemd, write the file {name}, and reload the node"
        )
    } else {
        "put the password into that file or systemd credential, and reload the node (`systemctl reload aspen`). Before systemd 260, a credential needs a restart instead".to_owned()
    };
    format!("{steps}. Until then, the node does not create that user, and gives it no password or role")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_place_of_its_file_is_not_shown() {
        let said = |file: &str| {
            let skipped =
                [("ann".to_owned(), SkippedUser { path: file.into(), ..SkippedUser::default() })].into();
            format!("{:?}", skipped_users("1", Host::AspenNode, &Declared { skipped, ..Declared::default() }))
        };
        assert!(!said("NHQ9xsCdu7LVGmiErWjVE9Bymi1YDy6K").contains("NHQ9"));
        assert!(said("aspen.password.kubernetes").contains("LoadCredential=aspen.password.kubernetes"));
    }

    #[test]
    fn only_a_credential_that_the_unit_lacks_needs_a_line_there() {
        let advice = |path| password_advice(Host::AspenNode, Path::new(path));
        assert!(advice("aspen.password.app").contains("`LoadCredential=aspen.password.app`"));
        assert!(!advice("/run/credentials/aspen.service/aspen.password.app").contains("LoadCredential"));
    }
}
