//! The settings and state of one run of `aspen backup --follow`, shared by all backup chains that it writes.
//! It writes two chains at once, the old and the new one, while the new chain's full backup is being
//! uploaded.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::Revision;
use aspen_store::copies::backup::{ChainId, Position};
use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::clock::Clock;
use super::poll::{Poll, Poller};
use super::tail::End;
use crate::chain::mark::Kind;
use crate::chain::{self, Chain, ChangeFile};
use crate::destination::Destination;
use crate::encryption::Recipients;
use crate::error::Error;
use crate::error::storage::{Cause, StorageError};

/// Limits of the pause that is enforced between the starts of two full backups. While full backups are needed
/// in quick succession, the pause doubles each time, up to the maximum.
const FULL_PAUSE_MIN: Duration = Duration::from_millis(500);
const FULL_PAUSE_MAX: Duration = Duration::from_secs(120);

/// The most new files that wait for the scrub, which is about an hour of them. Older ones are left to its
/// next pass.
const UNVERIFIED_MAX_COUNT: usize = 1_024;

/// The arguments of the command.
pub struct Settings<'s> {
    pub client: &'s KvClient,
    pub directory: Destination,
    pub recipients: Recipients,
    /// The format of the full backups.
    pub format: aspen_client::BackupFormat,
    pub keep: Option<u32>,
    pub full_every: Duration,
    /// Whether to start a new backup chain, even if an existing one can be resumed.
    pub new_chain: bool,
    pub output: &'s dyn Fn(Line<'_>),
}

/// What the command prints.
pub enum Line<'l> {
    /// Something has happened to a backup chain. `event` says what, such as `started` or `deleted`.
    Event {
        event: &'l str,
        chain: PathBuf,
        at: Position,
        reason: Option<String>,
    },
    Note(&'l str),
}

/// Why the writing of a chain has stopped: the chain cannot be continued, or an error has occurred.
#[derive(Debug, derive_more::Display)]
pub(super) enum Halt {
    Ended(End),
    Failed(Error),
}

impl<E: Into<Error>> From<E> for Halt {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

pub(super) struct Job<'j> {
    pub(super) settings: Settings<'j>,
    /// Whether the operator has asked for a new chain, with `--new-chain` or SIGUSR1. It is cleared once that
    /// chain's full backup is stored.
    pub(super) wants_new_chain: Cell<bool>,
    /// The chains in which the scrub (the background check of stored files) has found a corrupt or unreadable
    /// file. They are remembered here because a directory listing does not show such a fault.
    pub(super) broken: RefCell<BTreeSet<ChainId>>,
    /// The kept chains that a listing has shown to be intact, each with the time of that listing and its
    /// number of files.
    pub(super) intact: RefCell<BTreeMap<ChainId, (Instant, usize)>>,
    /// The files that this command has stored, and that the scrub has not yet read, the oldest first.
    pub(super) unverified: RefCell<VecDeque<(ChainId, ChangeFile)>>,
    poller: Poller,
    clock: Cell<Option<Clock>>,
    pub(super) has_stored: Cell<bool>,
    /// Whether the last search of the directory missed the chain that was being written.
    pub(super) is_hidden: Cell<bool>,
    /// When the last full backup began, and how long after that the next one may begin.
    last_full: Cell<(Instant, Duration)>,
}

impl<'j> Job<'j> {
    pub(super) fn new(settings: Settings<'j>) -> Self {
        Self {
            wants_new_chain: Cell::new(settings.new_chain),
            settings,
            broken: RefCell::default(),
            intact: RefCell::default(),
            unverified: RefCell::default(),
            poller: Poller::default(),
            clock: Cell::new(None),
            has_stored: Cell::new(false),
            is_hidden: Cell::new(false),
            last_full: Cell::new((Instant::now(), Duration::ZERO)),
        }
    }

    /// Polls the cluster. Also returns an estimate of the cluster's clock that is based on all polls so far,
    /// so that a new chain does not depend on a single clock reading.
    pub(super) async fn poll(&self, from: Revision) -> Result<(Poll, Clock), ClientError> {
        let poll = Box::pin(self.poller.take(self.settings.client, from)).await?;
        let mut clock = self.clock.get().unwrap_or(Clock::new(poll.reading));
        clock.observe(poll.reading);
        let is_first = self.clock.replace(Some(clock)).is_none();
        if is_first && poll.times.is_none() {
            self.note("warning: below cluster version 4 the log has no times, so changes get the time at which this command receives them; see `aspen upgrade`");
        }
        Ok((poll, clock))
    }

    /// Reports to the cluster that the chain is restorable up to `behind` ago, or not at all if a restore
    /// would not find it. An error is ignored: if the problem persists, the next poll fails with it too.
    pub(super) async fn report(&self, behind: Duration) {
        let behind = if self.is_hidden.get() { Duration::MAX } else { behind };
        self.settings.client.admin().report_backup_chain(behind).await.ok();
    }

    /// Waits until the next full backup may begin. Each full backup puts load on a member. Without this
    /// pause, a store that breaks every chain would cause one full backup after another.
    pub(super) async fn throttle_full_backups(&self) {
        let (began, pause) = self.last_full.get();
        sleep_until(began + pause.min(self.settings.full_every)).await;
        let is_series = began.elapsed() < 2 * FULL_PAUSE_MAX;
        let pause =
            if is_series { (2 * pause).clamp(FULL_PAUSE_MIN, FULL_PAUSE_MAX) } else { FULL_PAUSE_MIN };
        self.last_full.set((Instant::now(), pause));
    }

    /// Stores a change file.
    pub(super) async fn store(
        &self,
        id: ChainId,
        encoded: io::Result<(ChangeFile, Bytes)>,
    ) -> Result<ChangeFile, Halt> {
        let (file, content) = encoded.map_err(|error| Halt::Ended(End::Unwritable(error)))?;
        self.settings.directory.join(&file.name(id)).put(content).await?;
        self.has_stored.set(true);
        if file.mark.kind() != Kind::Seal {
            let mut unverified = self.unverified.borrow_mut();
            if unverified.len() == UNVERIFIED_MAX_COUNT {
                unverified.pop_front();
            }
            unverified.push_back((id, file));
        }
        Ok(file)
    }

    /// Whether the command retries after this error, instead of exiting. It exits if the backup storage
    /// refuses the credentials: they are read only once, so a retry cannot help. Once a file has been stored,
    /// the command's arguments are known to be right, so other storage failures are retried as temporary
    /// outages.
    pub(super) fn outlasts(&self, error: &Error) -> bool {
        match error {
            Error::Client(error @ ClientError::OtherCluster { .. }) => error.is_outage(),
            error if error.cause() == Cause::Outage || error.is_full() => true,
            Error::BackupInProgress { .. } => true,
            Error::Storage(StorageError::Request { failure, .. }) => {
                failure.is_without_store() || (self.has_stored.get() && !failure.is_denied())
            }
            Error::OutputFile { source, .. } | Error::Storage(StorageError::File { source, .. }) => {
                self.has_stored.get() && source.kind() != io::ErrorKind::PermissionDenied
            }
            _ => false,
        }
    }

    /// Whether a chain has no known fault: its listing shows it to be intact, and no corrupt or unreadable
    /// file was found in it.
    pub(super) fn is_sound(&self, chain: &Chain) -> bool {
        chain.is_intact() && !self.broken.borrow().contains(&chain.id)
    }

    /// Returns the location of a chain's full backup.
    pub(super) fn base(&self, id: ChainId) -> Destination {
        self.settings.directory.join(&chain::base_name(id, self.settings.recipients.any()))
    }

    /// Prints what has happened to a chain.
    pub(super) fn announce(&self, event: &str, id: ChainId, at: Position) {
        self.print(event, id, at, None);
    }

    pub(super) fn announce_end(&self, id: ChainId, at: Position, reason: &End) {
        self.print("ended", id, at, Some(reason.to_string()));
    }

    fn print(&self, event: &str, id: ChainId, at: Position, reason: Option<String>) {
        let chain = self.settings.directory.join(&chain::stem(id)).path();
        (self.settings.output)(Line::Event { event, chain, at, reason });
    }

    pub(super) fn note(&self, text: &str) {
        (self.settings.output)(Line::Note(text));
    }

    pub(super) fn warn_of(&self, error: &Error) {
        self.note(&format!("{error}; {}", error.body().action));
    }

    pub(super) fn warn_of_start(&self, reason: &Halt) {
        self.note(&format!("cannot start or resume a chain: {reason}; still trying"));
    }
}
