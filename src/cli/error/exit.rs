//! The exit codes of commands. Scripts rely on the codes: they must stay stable.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use aspen_backup::error::storage::Cause;
use aspen_client::ClientError;

use super::CliError;
use super::edit::EditError;
use super::lock::LockError;

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Done,
    /// The command's result is negative. For example, there is no such key, a comparison failed, the lock is
    /// held, or the cluster is not fault tolerant.
    NotFound,
    /// The command line or its input is wrong, or a local step failed, such as writing the output.
    Usage,
    /// The cluster is unreachable, has no quorum, or is not bootstrapped yet. Similar failures get this code
    /// too, such as a lost lock or a failed call to an import's source.
    Unavailable,
    /// The cluster refused the request, or the command itself refused to continue, for example because the
    /// cluster is not empty. A restore or import that is interrupted before it changes anything gets this
    /// code too.
    Refused,
    /// A change may or may not have taken effect, or it was applied and its result could not be reported.
    OutcomeUnknown,
    /// The exit code of a program that `aspen` has run for the user. If a signal killed that program, it is
    /// 128 plus the signal's number.
    Command(u8),
}

impl Exit {
    /// Returns the exit with a code that the user has chosen.
    fn of_code(code: u8) -> Self {
        match code {
            0 => Self::Done,
            1 => Self::NotFound,
            _ => Self::Command(code),
        }
    }
}

impl From<Exit> for u8 {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Done => 0,
            Exit::NotFound => 1,
            Exit::Usage => 2,
            Exit::Unavailable => 3,
            Exit::Refused => 4,
            Exit::OutcomeUnknown => 5,
            Exit::Command(code) => code,
        }
    }
}

impl From<ExitStatus> for Exit {
    fn from(status: ExitStatus) -> Self {
        // If a signal has killed the command, the exit code is 128 plus the signal's number, as in shells.
        match status.code().or_else(|| Some(128 + status.signal()?)) {
            Some(0) => Self::Done,
            code => Self::Command(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)),
        }
    }
}

impl CliError {
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Client(error) if error.is_outcome_unknown() => Exit::OutcomeUnknown,
            Self::Client(error) if error.is_unavailable() => Exit::Unavailable,
            Self::Client(ClientError::Form(_) | ClientError::Invalid(_)) => Exit::Usage,
            Self::Client(_) => Exit::Refused,
            Self::Connect(error) => error.exit(),
            Self::Rotate(error) => error.exit(),
            Self::Backup(error) => match error.cause() {
                Cause::Input => Exit::Usage,
                Cause::Outage => Exit::Unavailable,
                Cause::Refusal => Exit::Refused,
            },
            Self::NoSuchKey { .. }
            | Self::NoSuchPastKey { .. }
            | Self::NothingToRestore { .. }
            | Self::NothingDeleted { .. } => Exit::NotFound,
            Self::Lock(error) => match *error {
                LockError::Held { exit_code, .. } | LockError::Skipped { exit_code, .. } => {
                    Exit::of_code(exit_code)
                }
                LockError::Blocked { .. } => Exit::NotFound,
                LockError::BadLastStart { .. } => Exit::Usage,
            },
            Self::UnknownClient { .. } | Self::KeyExists { .. } | Self::Edit(EditError::Conflict { .. }) => {
                Exit::NotFound
            }
            Self::Undo(_) | Self::Import(_) | Self::AfterFailedComparison(_) => Exit::NotFound,
            Self::Unsaved { source, .. } | Self::CannotUndo { source, .. } => source.exit(),
            Self::UnreadKeys { source, .. } | Self::NoPeriod { source, .. } => source.exit(),
            Self::TooLargeToRestore { .. } => Exit::Refused,
            Self::PartlyRestored { source, .. } | Self::TicketAsToken { source, .. } => source.exit(),
            Self::NoNodeToInit(source) | Self::NodeWaits { source, .. } => source.exit(),
            Self::WithOrigin { source, .. } => source.exit(),
            Self::WritesInterrupted | Self::RequestInterrupted | Self::DeleteInterrupted(_) => {
                Exit::OutcomeUnknown
            }
            Self::AfterApplied(_) | Self::LeaseGone { .. } => Exit::OutcomeUnknown,
            Self::Lost { .. } | Self::SuspendedTooLong { .. } | Self::OldStore { .. } => Exit::Unavailable,
            Self::Behind { source, .. } | Self::WithoutLocalFile { source, .. } => source.exit(),
            Self::NotEmpty | Self::SameCluster { .. } | Self::UnknownMember { .. } => Exit::Refused,
            Self::Uncopyable { .. } | Self::ChangedInBoth | Self::ImportTooLarge { .. } => Exit::Refused,
            Self::ImportInterrupted | Self::CatalogUnsupported => Exit::Refused,
            Self::WouldReplace { .. } | Self::SecondCluster { .. } | Self::Interrupted => Exit::Refused,
            Self::WouldAddCredentials | Self::WouldImportUsers => Exit::Refused,
            Self::RevisionNotRaised(_) => Exit::OutcomeUnknown,
            Self::Bench(_) | Self::NotReady { .. } => Exit::Unavailable,
            _ => Exit::Usage,
        }
    }

    /// Whether the reader of the output has closed its pipe.
    pub(crate) fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}
