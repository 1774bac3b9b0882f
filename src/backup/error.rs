//! The errors of writing and reading backups. Scripts rely on their error codes, so those must stay stable.

pub mod author;
pub mod chain;
pub mod directory;
pub mod export;
pub mod storage;

use std::io;
use std::path::PathBuf;

use aspen_client::{Address, ClientError};
use aspen_model::json::ErrorBody;
use aspen_model::{Revision, code};
use aspen_store::copies::backup::BackupError;

use self::author::AuthorError;
use self::chain::{ChainError, Fault};
use self::directory::DirectoryError;
use self::export::ExportError;
use self::storage::{Cause, Failure, StorageError};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error(transparent)]
    Author(#[from] AuthorError),
    #[error("cannot read {}: {source}", path.display())]
    BackupInput { path: PathBuf, source: io::Error },
    #[error("cannot write {}: {source}", path.display())]
    OutputFile { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    BadBackup { path: PathBuf, source: BackupError },
    #[error("{}: {source}", path.display())]
    BadEtcdSnapshot { path: PathBuf, source: aspen_store::copies::etcd_snapshot::ReadError },
    #[error("cannot write a temporary file in {}: {source}", directory.display())]
    TemporaryFile { directory: PathBuf, source: io::Error },
    #[error("the backup received from {address} is invalid and was discarded: {source}")]
    BadTransfer { address: Address, source: BackupError },
    #[error("{} already exists", path.display())]
    FileExists { path: PathBuf },
    #[error("another backup to {} is in progress", path.display())]
    BackupInProgress { path: PathBuf },
    #[error("{0}; nothing was changed")]
    HistoryGone(Box<ClientError>),
    #[error("the listing was stopped")]
    Stopped,
    #[error("the changes just before revision {} are missing{}", through.0 + 1, fault.as_ref().map(|fault| format!(": {fault}")).unwrap_or_default())]
    RevisionsMissing { through: Revision, fault: Option<Fault> },
    #[error("the recorded changes do not reach revision {through}")]
    RevisionNotReached { through: Revision },
    #[error("clients keep creating and deleting its keys or their leases")]
    PrefixBusy,
    #[error("{} has an older format without users, so it cannot be converted", path.display())]
    NoCatalog { path: PathBuf },
    #[error("cannot import the file: {0}; nothing was changed")]
    BadExport(#[from] ExportError),
    #[error("{0}; nothing was changed")]
    Directory(#[from] DirectoryError),
    #[error("the export would be larger than the limit of {}", bytesize::ByteSize(*max_bytes))]
    ExportTooLarge { max_bytes: u64 },
    /// An error that no caller decides by. It is described once, where it happens.
    #[error("{}", .1.message)]
    Described(Cause, Box<ErrorBody>),
}

impl Error {
    pub(crate) fn usage(code: &str, message: impl Into<String>, action: &str) -> Self {
        Self::Described(Cause::Input, ErrorBody::new(code, message, action).into())
    }

    pub(crate) fn unavailable(code: &str, message: impl Into<String>, action: &str) -> Self {
        Self::Described(Cause::Outage, ErrorBody::new(code, message, action).into())
    }

    pub(crate) fn refused(code: &str, message: impl Into<String>, action: &str) -> Self {
        Self::Described(Cause::Refusal, ErrorBody::new(code, message, action).into())
    }

    pub(crate) fn unknown_outcome(message: impl Into<String>, action: &str) -> Self {
        Self::Described(Cause::UnknownOutcome, ErrorBody::new(code::OUTCOME_UNKNOWN, message, action).into())
    }

    /// The error of a command that a signal has ended while it awaited the reply to a write.
    pub fn write_interrupted() -> Self {
        Self::unknown_outcome(
            "the command was interrupted, so its outcome is unknown: the change may or may not take effect",
            "check whether the change took effect before you repeat the command",
        )
    }

    /// Whether the error means that a local disk or an S3 store is out of space or over its quota.
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        match self {
            Self::OutputFile { source, .. } => matches!(source.kind(), StorageFull | QuotaExceeded),
            Self::Storage(error) => error.failure().is_some_and(Failure::is_full),
            _ => false,
        }
    }

    pub fn cause(&self) -> Cause {
        match self {
            Self::Client(error) if error.is_unavailable() => Cause::Outage,
            Self::Client(_) | Self::HistoryGone(_) | Self::PrefixBusy => Cause::Refusal,
            Self::Storage(error) => error.cause(),
            Self::Author(AuthorError::Hidden { .. } | AuthorError::NotRecorded) => Cause::Refusal,
            Self::BadTransfer { .. } => Cause::Outage,
            Self::Described(cause, _) => *cause,
            _ => Cause::Input,
        }
    }

    /// Converts the error to the error format of the HTTP API.
    pub fn body(&self) -> ErrorBody {
        let (code, action) = match self {
            Self::Client(error) => (error.code(), error.action()),
            Self::Storage(error) => error.code_and_action(),
            Self::Chain(error) => return error.body(),
            Self::Author(error) => return error.body(),
            Self::Described(_, body) => return ErrorBody::clone(body),
            Self::BackupInput { .. } => ("bad_input", "pass a file written by `aspen backup`"),
            Self::OutputFile { .. } => ("bad_output", "pass a writable file"),
            Self::BadBackup { .. } => {
                ("bad_backup", "use another backup, and verify new backups with `aspen backup --check FILE`")
            }
            Self::BadEtcdSnapshot { source, .. } => ("bad_backup", source.hint()),
            Self::TemporaryFile { .. } => {
                ("bad_output", "set TMPDIR to a directory with space for a copy of the keys")
            }
            Self::BadTransfer { .. } => ("broken_off", "try again, and check the node's log for the cause"),
            Self::FileExists { .. } => ("file_exists", "choose another file, or add --force to overwrite it"),
            Self::BackupInProgress { .. } => ("busy_file", "wait for it to finish, or choose another file"),
            Self::HistoryGone(_) => (
                code::COMPACTED,
                "restore the prefix from a backup or a backup chain: `aspen restore FILE --prefix PREFIX`. With a chain, keep your `--at` or `--rev`",
            ),
            Self::RevisionsMissing { .. } => (
                "bad_backup",
                "choose times or revisions within one chain; `aspen backup --check DIRECTORY` shows the holes",
            ),
            Self::RevisionNotReached { .. } => ("bad_input", "end at an earlier revision"),
            Self::PrefixBusy => ("busy_prefix", "stop the applications that write to the prefix"),
            Self::NoCatalog { .. } => ("bad_input", "restore or copy the file as it is"),
            Self::BadExport(error) => (code::BAD_JSON, error.action()),
            Self::Directory(error) => ("bad_input", error.action()),
            Self::ExportTooLarge { .. } => {
                ("input_too_large", "export to a directory with --dir, or take a backup")
            }
            Self::Stopped => ("interrupted", "repeat the command"),
        };
        ErrorBody::new(code, self.to_string(), action)
    }
}
