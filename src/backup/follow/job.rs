//! The settings and the output of one `aspen backup --follow`, and why it stops writing a chain.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_store::backup::{ChainId, Position};

use crate::chain;
use crate::destination::Destination;
use crate::encryption::Recipients;
use crate::error::Error;
use crate::error::storage::Cause;

/// What the chains of one command share. Two are written at a time while a full backup is uploaded.
pub struct Job<'j> {
    pub client: &'j KvClient,
    pub directory: Destination,
    pub recipients: Recipients,
    pub keep: Option<u32>,
    pub full_every: Duration,
    pub output: &'j dyn Fn(Line<'_>),
}

/// What the command prints.
pub enum Line<'l> {
    /// What has happened to a chain.
    Event {
        event: &'l str,
        chain: PathBuf,
        at: Position,
        reason: Option<String>,
    },
    Note(&'l str),
}

/// Why a chain cannot be continued.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    #[error("the cluster has compacted the next changes, or was restored")]
    Compacted,
    #[error("the cluster was rolled back, and no longer has the chain's last changes")]
    RolledBack,
    #[error("its times are ahead of the cluster's clock")]
    Clock,
    #[error("one of its files is missing")]
    Incomplete,
    #[error("it was written for other recipients")]
    Recipients,
    #[error("a change cannot be added to it: {0}")]
    Unwritable(io::Error),
}

/// Why nothing more was added to a chain.
#[derive(Debug)]
pub(super) enum Halt {
    Ended(End),
    Failed(Error),
}

impl<E: Into<Error>> From<E> for Halt {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Whether the error may pass without an operator. Credentials are read once, so a refusal needs a restart.
pub(super) fn is_transient(error: &Error) -> bool {
    match error {
        Error::Client(ClientError::OtherCluster { .. }) => false,
        Error::BackupUnderWay { .. } => true,
        error => error.cause() == Cause::Outage,
    }
}

pub(super) fn is_disk_full(error: &Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error, Error::OutputFile { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
}

impl Job<'_> {
    /// The full backup of a chain.
    pub(super) fn base(&self, id: ChainId) -> Destination {
        self.directory.join(&chain::base_name(id, self.recipients.any()))
    }

    /// Prints what has happened to a chain.
    pub(super) fn announce(&self, event: &str, id: ChainId, at: Position) {
        self.print(event, id, at, None);
    }

    pub(super) fn announce_end(&self, id: ChainId, at: Position, reason: &End) {
        self.print("ended", id, at, Some(reason.to_string()));
    }

    fn print(&self, event: &str, id: ChainId, at: Position, reason: Option<String>) {
        (self.output)(Line::Event { event, chain: self.directory.join(&chain::stem(id)).path(), at, reason });
    }

    pub(super) fn note(&self, text: &str) {
        (self.output)(Line::Note(text));
    }

    pub(super) fn warn_of(&self, error: &Error) {
        self.note(&format!("{error}; {}", error.body().action));
    }

    pub(super) fn warn_of_start(&self, halt: &Halt) {
        let reason = match halt {
            Halt::Ended(reason) => reason.to_string(),
            Halt::Failed(error) => error.to_string(),
        };
        self.note(&format!("cannot start or resume a chain: {reason}; still trying"));
    }
}
