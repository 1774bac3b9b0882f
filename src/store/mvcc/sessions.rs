//! The rows of sessions, which remember the reply to a write so that its retry takes no effect.

use aspen_model::KvError;
use aspen_model::{Reply, Revision};
use serde::Deserialize;
use serde::Serialize;

/// The start of a session's row. The reply to the session's last write follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRow {
    /// The sequence number of the session's last applied write.
    pub(crate) sequence: u64,
    /// The session's key in the table that orders sessions by their last use.
    pub(crate) stamp: u64,
    /// The store's revision before the last write.
    pub(crate) revision_before: Revision,
}

/// The answer to a write, which is stored after the session's header.
pub(crate) type Answer = Result<Reply, KvError>;
