//! Writes an audit record to this node's local log output.

use aspen_model::AuditRecord;

/// Writes an audit record to this node's local log output. In the systemd journal, its parts appear as fields
/// such as `ASPEN_AUDIT_USER`.
pub fn log(AuditRecord { user, action, detail, outcome, .. }: &AuditRecord) {
    let outcome = if outcome.is_empty() { "begun" } else { outcome };
    tracing::info!(
        target: "aspen::audit",
        audit_user = user,
        audit_action = action,
        audit_detail = detail,
        audit_outcome = outcome,
        "{action} by {user}: {outcome}"
    );
}
