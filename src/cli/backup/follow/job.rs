//! The settings and the output of one `aspen backup --follow`, and why it stops writing a chain.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use aspen_client::{ClientError, KvClient, printable};
use aspen_store::backup::{ChainId, Position};
use serde_json::json;

use crate::args::BackupArgs;
use crate::backup::chain;
use crate::backup::destination::Destination;
use crate::backup::encryption::{Encryption, Recipients};
use crate::error::storage::StorageError;
use crate::error::{CliError, Exit};
use crate::output::Terminal;

/// Time between two full backups, unless `--full-every` is given. A restore reads at most the changes of this time.
const FULL_EVERY_S: u64 = 86_400;

/// What the chains of one command share. Two are written at a time while a full backup is uploaded.
pub(super) struct Job<'j, 't> {
    pub(super) client: &'j KvClient,
    pub(super) directory: Destination,
    pub(super) recipients: Recipients,
    pub(super) keep: Option<u32>,
    pub(super) full_every: Duration,
    terminal: RefCell<&'j mut Terminal<'t>>,
    json: bool,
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
    Failed(CliError),
}

impl<E: Into<CliError>> From<E> for Halt {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Whether the error may pass without an operator. Credentials are read once, so a refusal needs a restart.
pub(super) fn is_transient(error: &CliError) -> bool {
    match error {
        CliError::Client(ClientError::OtherCluster { .. }) => false,
        CliError::BackupUnderWay { .. } => true,
        error => error.exit() == Exit::Unavailable,
    }
}

pub(super) fn is_disk_full(error: &CliError) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error, CliError::OutputFile { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
}

impl<'j, 't> Job<'j, 't> {
    pub(super) fn new(
        client: &'j KvClient,
        terminal: &'j mut Terminal<'t>,
        json: bool,
        args: &BackupArgs,
    ) -> Result<Self, StorageError> {
        if args.file.as_os_str() == "-" || args.file.is_file() {
            return Err(StorageError::FollowWithoutDirectory { path: args.file.clone() });
        }
        let recipients = Recipients::read(&args.recipient, &args.recipients_file)?;
        // Keys that cannot be combined are refused before the cluster is awaited.
        Encryption::begin(&recipients)?;
        Ok(Self {
            client,
            directory: Destination::new(&args.file, &args.source.s3)?.into_directory(),
            recipients,
            keep: args.keep,
            full_every: args.full_every.unwrap_or(Duration::from_secs(FULL_EVERY_S)),
            terminal: RefCell::new(terminal),
            json,
        })
    }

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

    /// A closed output must not stop the backups, so its errors are ignored.
    fn print(&self, event: &str, id: ChainId, at: Position, reason: Option<String>) {
        let chain = self.directory.join(&chain::stem(id)).path().display().to_string();
        let (revision, time_ms) = (at.revision.0, at.time_ms);
        let line = if self.json {
            let form = json!({ "event": event, "chain": chain, "revision": revision, "time_ms": time_ms, "reason": reason });
            printable::json_message(&form.to_string())
        } else {
            let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
            printable::line(&format!("{event} {chain} at revision {revision}{reason}"))
        };
        let mut terminal = self.terminal.borrow_mut();
        writeln!(terminal.stdout, "{line}").ok();
        terminal.flush().ok();
    }

    pub(super) fn note(&self, text: &str) {
        let mut terminal = self.terminal.borrow_mut();
        if self.json {
            writeln!(terminal.stderr, "{}", printable::json_message(&json!({ "note": text }).to_string()))
                .ok();
        } else {
            terminal.note(text);
        }
    }

    pub(super) fn warn_of(&self, error: &CliError) {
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
