//! An audit record as a line of this node's log.

use aspen_model::AuditRecord;

/// Writes a record to this node's own log. The journal gets the fields `ASPEN_AUDIT_USER` and so on.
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
