//! Why an embedded node did not start, or has ended.

use aspen_client::printable;
use aspen_node::NodeError;

/// Why an embedded node did not start, or has ended. The message says what happened, and what to do.
///
/// A message may name a flag of `aspen-node`, such as `--http-addr`. It stands for the setting of that name,
/// and `--join` for `join_ticket_file`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The kind of an [`Error`], by which a program can decide whether to start the node again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting is invalid, contradicts the data directory, or names a file that cannot be used.
    InvalidSettings,
    /// Another node or program has the data directory or a port.
    InUse,
    /// The node must not start again before an operator has acted. A new start would fail in the same way, as
    /// with corrupt data that cannot heal. Or it could do harm: after the directory was removed, it might
    /// bootstrap an empty cluster.
    NeedsOperator,
    /// The node has failed, and has given everything back. It may be started again.
    Failed,
    /// A thread of the node has not ended within 30 seconds and three election timeouts, for example because
    /// the disk hangs. The directory stays locked until that thread or the process ends.
    Stuck,
    /// The program has stopped the node before it reached the state that was awaited.
    Stopped,
    /// The node was removed from its cluster, or a recovery has replaced that cluster. It still runs, and a
    /// new start changes nothing. The message says how the machine can return.
    Removed,
}

impl Error {
    /// The kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(crate) fn new(kind: ErrorKind, message: impl ToString) -> Self {
        Self { kind, message: printable::without_passwords(&message.to_string()) }
    }

    pub(super) fn of_node(error: &NodeError) -> Self {
        let kind = match error {
            _ if error.needs_operator() => ErrorKind::NeedsOperator,
            _ if error.is_in_use() => ErrorKind::InUse,
            _ if error.is_in_settings() => ErrorKind::InvalidSettings,
            _ if error.recurs() => ErrorKind::NeedsOperator,
            _ => ErrorKind::Failed,
        };
        Self::new(kind, error)
    }
}
