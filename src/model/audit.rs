//! Records of the audit log.

use std::fmt::Display;

use uuid::Uuid;

use super::clock::now_ms;
use super::{AuditRecord, NodeId};

/// Longest text in a record. Longer ones are cut.
const TEXT_MAX_BYTES: usize = 400;

impl AuditRecord {
    /// The `action` of the audit record for a backup that has reached its destination. Nodes search the audit log for this text,
    /// so it must stay stable.
    pub const BACKUP_STORED: &str = "backup stored";

    /// The record of an operation that begins now.
    pub fn begin(NodeId(node_id): NodeId, user: &str, action: &str, detail: &str) -> Self {
        let at_ms = now_ms();
        let id = Uuid::new_v4().as_u64_pair().1;
        Self {
            at_ms,
            id,
            node_id,
            user: line(user),
            action: line(action),
            detail: line(detail),
            outcome: String::new(),
        }
    }

    /// The record of the operation once it has succeeded.
    #[must_use]
    pub fn done(self) -> Self {
        Self { outcome: "done".to_owned(), ..self }
    }

    /// The record of the operation once it has ended with an error. The error says whether it may still take effect.
    #[must_use]
    pub fn failed(self, error: &impl Display) -> Self {
        Self { outcome: line(&format!("error: {error}")), ..self }
    }
}

/// Truncates a text and replaces its control characters, so that a name cannot forge another record on a
/// terminal or in a log.
fn line(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_MAX_BYTES)].replace(char::is_control, "?")
}
