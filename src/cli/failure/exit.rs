//! The exit codes of commands. Scripts rely on the codes: they must stay stable.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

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
    /// cluster is not empty, or would expose protected keys. A restore or import that is interrupted before
    /// it changes anything gets this code too.
    Refused,
    /// A change may or may not have taken effect, or it was applied and its result could not be reported.
    OutcomeUnknown,
    /// The exit code of a program that `aspen` has run for the user. If a signal killed that program, it is
    /// 128 plus the signal's number.
    Command(u8),
}

impl Exit {
    /// Returns the exit with a code that the user has chosen.
    pub(crate) fn of_code(code: u8) -> Self {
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
