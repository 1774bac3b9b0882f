//! The stored rows of client sessions. A session remembers the reply to its last write, so that a retry of
//! that write is not applied again.

use aspen_model::KvError;
use aspen_model::{Reply, Revision};
use serde::Deserialize;
use serde::Serialize;

/// The header of a session's row. In the row, it is followed by the reply to the session's last write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRow {
    /// The sequence number of the session's last applied write.
    pub(crate) sequence: u64,
    /// A number that orders sessions by their last use. It is this session's key in `Table::SessionOrder`.
    pub(crate) stamp: u64,
    /// The store's revision before the session's last write.
    pub(crate) revision_before: Revision,
}

/// The result of a session's last write. It is stored in the session's row, after the header.
pub(crate) type Answer = Result<Reply, KvError>;
