//! Records of the audit log.

use std::fmt::Display;

use uuid::Uuid;

use super::clock::now_ms;
use super::{AuditRecord, NodeId};

/// The maximum length of each text field in an audit record. Longer texts are truncated.
const TEXT_MAX_BYTES: usize = 400;

impl AuditRecord {
    /// The `action` of the audit record for a backup that has reached its destination. Nodes search the audit
    /// log for this text, so it must stay stable.
    pub const BACKUP_STORED: &str = "backup stored";

    /// The `action` of the audit record for a recovery. `aspen restore` searches for it, so it must stay
    /// stable.
    #[doc(hidden)]
    pub const RECOVER: &str = "recover";

    /// Creates the audit record for an operation that begins now. Its outcome stays empty until `done` or
    /// `failed` sets it.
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

    /// Returns this record with its outcome set to `done`, for an operation that has succeeded.
    #[must_use]
    pub fn done(self) -> Self {
        Self { outcome: "done".to_owned(), ..self }
    }

    /// Returns this record with `error` as its outcome. The error's text says whether the operation may still
    /// take effect.
    #[must_use]
    pub fn failed(self, error: &impl Display) -> Self {
        Self { outcome: line(&format!("error: {error}")), ..self }
    }
}

/// Makes `text` safe for an audit record: truncates it to `TEXT_MAX_BYTES`, and replaces each control
/// character with `?`. Otherwise a name that contains a line break could forge another record on a terminal
/// or in a log.
fn line(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_MAX_BYTES)].replace(char::is_control, "?")
}
