//! The scrub checks, in the background, that the backup chain being written can still be restored. It checks
//! the full backup and each new file within seconds. It also lists and reads all files again and again, at a
//! low rate.
//!
//! # Invariants
//!
//! - The scrub needs no decryption key, because the file names contain the sizes and checksums.
//! - An unresponsive store never counts as a fault of the chain.
//! - Routine listings cost the same each day, however many files the chain has.

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use aspen_store::copies::backup::{ChainId, Position};
use rustix::io::Errno;
use tokio::time::{Instant, sleep, sleep_until};

use super::job::Job;
use super::tail::End;
use crate::chain::mark::{Kind, Sum};
use crate::chain::{self, Chain, ChangeFile};
use crate::destination::Destination;
use crate::error::storage::{Failure, StorageError};

/// Pause between two checks of the full backup and of the new files. It is also the shortest pause between
/// two listings.
const CHECK_PAUSE: Duration = Duration::from_secs(10);

/// The pause after a routine listing, for each file of the chain. That makes 432,000 names a day, or about
/// 170 MB on S3.
const LIST_PAUSE_PER_FILE: Duration = Duration::from_millis(200);

/// A listing of a local directory reads the names of all other chains too, and a failed listing has an
/// unknown length. So the pause after either is at least this many times as long as the listing took, up to
/// the limit below.
const SLOW_LIST_PAUSE_FACTOR: u32 = 100;
const SLOW_LIST_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Pause before a second listing, which must confirm a fault that the first listing has shown. Some stores
/// list a new object only after a delay.
pub(super) const CONFIRM_PAUSE_MS: u64 = 3_000;

/// Maximum rate at which the scrub (the background check of a backup chain) reads the stored files.
const READ_BYTES_PER_S: f64 = 4.0 * 1024.0 * 1024.0;

/// Pause after reading each file of the chain.
const FILE_PAUSE_MS: u64 = 100;

/// After a pass that reads all of the chain's files, the scrub waits this many times as long as the pass
/// took, within the limits below. The pause is long because downloads can cost money.
const PASS_PAUSE_FACTOR: u32 = 50;
const PASS_PAUSE_MIN: Duration = Duration::from_secs(15);
const PASS_PAUSE_MAX: Duration = Duration::from_secs(12 * 3_600);

/// Why a backup chain is broken, and the last position, if any, to which it can still be restored.
pub(super) type Break = (End, Option<Position>);

/// Checks the stored files of chain `id` until it finds a fault, and returns that fault. `end` is the
/// position up to which the writer has stored all files.
pub(super) async fn run(job: &Job<'_>, id: ChainId, end: &Cell<Position>) -> Break {
    let scrub = Scrub { job, id, listed: RefCell::new(None), is_file_missing: Cell::new(false) };
    tokio::select! {
        found = scrub.keep_listing(end) => found,
        found = scrub.keep_reading_new_files() => found,
        found = scrub.keep_reading_all_files() => found,
    }
}

struct Scrub<'s> {
    job: &'s Job<'s>,
    id: ChainId,
    /// The last listing in which the chain was intact.
    listed: RefCell<Option<Rc<Chain>>>,
    /// Whether a file seems to be missing, so that the next listing must not wait. Only listings prove such a
    /// fault.
    is_file_missing: Cell<bool>,
}

impl Scrub<'_> {
    async fn keep_listing(&self, end: &Cell<Position>) -> Break {
        let mut due = Instant::now();
        loop {
            sleep(CHECK_PAUSE).await;
            match self.job.base(self.id).exists().await {
                Ok(false) => self.is_file_missing.set(true),
                Err(error) if error.failure().is_some_and(Failure::is_archived) => {
                    return (End::Archived, None);
                }
                _ => {}
            }
            let began = Instant::now();
            if began < due && !self.is_file_missing.get() {
                continue;
            }
            let result = Box::pin(self.list(end.get())).await;
            if let Ok(Some(found)) = result {
                return found;
            }
            let files = self.listed().map_or(0, |chain| chain.changes.len());
            let mut pause = LIST_PAUSE_PER_FILE.mul_f64(files as f64);
            if result.is_err() || matches!(self.job.settings.directory, Destination::File(_)) {
                pause = pause.max(SLOW_LIST_PAUSE_MAX.min(began.elapsed() * SLOW_LIST_PAUSE_FACTOR));
            }
            due = Instant::now() + pause;
        }
    }

    /// Lists the chain, which must reach `end`. Returns a fault only if a second listing confirms it.
    async fn list(&self, end: Position) -> Result<Option<Break>, StorageError> {
        let mut last = None;
        for pause_ms in [0, CONFIRM_PAUSE_MS] {
            sleep(Duration::from_millis(pause_ms)).await;
            let chain = chain::list_one(&self.job.settings.directory, self.id).await?;
            let has_end = end == self.id.base || chain.changes.iter().any(|file| file.to == end);
            if self.job.is_sound(&chain) && has_end {
                self.is_file_missing.set(false);
                self.listed.replace(Some(Rc::new(chain)));
                return Ok(None);
            }
            self.is_file_missing.set(true);
            last = chain.last_restorable();
        }
        Ok(Some((End::Incomplete, last)))
    }

    fn listed(&self) -> Option<Rc<Chain>> {
        self.listed.borrow().clone()
    }

    async fn keep_reading_new_files(&self) -> Break {
        let next = || {
            let mut unverified = self.job.unverified.borrow_mut();
            let index = unverified.iter().position(|(id, _)| *id == self.id)?;
            unverified.remove(index).map(|(_, file)| file)
        };
        loop {
            sleep(CHECK_PAUSE).await;
            let Some(chain) = self.listed() else { continue };
            if let Some(found) = self.read(&chain, std::iter::from_fn(next)).await {
                return found;
            }
        }
    }

    async fn keep_reading_all_files(&self) -> Break {
        let mut pause = PASS_PAUSE_MIN;
        loop {
            sleep(pause).await;
            let Some(chain) = self.listed() else { continue };
            let began = Instant::now();
            if let Some(found) = self.read(&chain, chain.changes.iter().copied()).await {
                return found;
            }
            pause = (began.elapsed() * PASS_PAUSE_FACTOR).clamp(PASS_PAUSE_MIN, PASS_PAUSE_MAX);
        }
    }

    /// Verifies files of the chain at a low rate, until one has a fault or cannot be read.
    async fn read(&self, chain: &Chain, files: impl Iterator<Item = ChangeFile>) -> Option<Break> {
        for file in files {
            match Box::pin(verify(self.job, chain, &file, READ_BYTES_PER_S)).await {
                Ok(None) => sleep(Duration::from_millis(FILE_PAUSE_MS)).await,
                Ok(found) => return found,
                Err(error) if is_absent(&error) => {
                    self.is_file_missing.set(true);
                    break;
                }
                Err(error) => {
                    self.job.note(&format!("the chain's files could not all be verified: {error}"));
                    break;
                }
            }
        }
        None
    }
}

/// Whether the store has archived the chain's full backup, so that it cannot be read. Only this file is
/// checked, because it is the oldest, and so a lifecycle rule archives it first.
pub(super) async fn is_archived(job: &Job<'_>, id: ChainId) -> bool {
    job.base(id).exists().await.is_err_and(|error| error.failure().is_some_and(Failure::is_archived))
}

/// Whether all files of a chain can be read and match their checksums. It reads them without the scrub's rate
/// limit.
pub(super) async fn is_readable(job: &Job<'_>, chain: &Chain) -> Result<bool, StorageError> {
    for file in &chain.changes {
        if Box::pin(verify(job, chain, file, f64::INFINITY)).await?.is_some() {
            return Ok(false);
        }
    }
    Ok(!is_archived(job, chain.id).await)
}

/// Reads a change file, and compares it with the size and checksum in its name. If `file` is the chain's
/// seal, the full backup is read instead, because the seal's name describes that backup. If the file is
/// corrupt or archived, records the chain as broken and returns the fault.
async fn verify(
    job: &Job<'_>,
    chain: &Chain,
    file: &ChangeFile,
    bytes_per_s: f64,
) -> Result<Option<Break>, StorageError> {
    let directory = &job.settings.directory;
    let (name, last) = match file.mark.kind() {
        Kind::Seal => (chain::base_name(chain.id, file.is_encrypted), None),
        _ => (file.name(chain.id), Some(file.from)),
    };
    let stored = directory.join(&name);
    let mut sum = Sum::default();
    let began = Instant::now();
    let seal = chain.seal().map(|seal| directory.join(&seal.name(chain.id)));
    let read = stored.read(async |chunk: &[u8]| {
        sum = sum.with(chunk);
        sleep_until(began + Duration::from_secs_f64(sum.bytes as f64 / bytes_per_s)).await;
    });
    let end = match (read.await, &seal) {
        (Ok(()), _) if file.mark.allows(sum) => return Ok(None),
        (Ok(()), _) => End::Corrupt(name),
        (Err(error), _) if error.failure().is_some_and(Failure::is_archived) => End::Archived,
        // A store or file system with its own checksums reports a corrupt file as an internal error. To tell
        // that from a general outage, read another file of the chain, the seal. If that works and this file
        // then fails again, count this file as corrupt.
        (Err(error), Some(seal)) if is_internal(&error) => {
            seal.read(async |_: &[u8]| {}).await?;
            if !stored.read(async |_: &[u8]| {}).await.is_err_and(|error| is_internal(&error)) {
                return Err(error);
            }
            End::Corrupt(name)
        }
        (Err(error), _) => return Err(error),
    };
    job.broken.borrow_mut().insert(chain.id);
    // Mark the chain as broken by deleting its seal, the file that records the full backup's checksum. No
    // restore needs that file. Other instances and later runs of the command see that it is missing, and so
    // learn of the fault. Unlike writing a marker file, this works even if the store is full.
    if let Some(seal) = seal {
        seal.delete().await.ok();
    }
    Ok(Some((end, last)))
}

fn is_absent(error: &StorageError) -> bool {
    match error {
        StorageError::File { source, .. } => source.kind() == ErrorKind::NotFound,
        error => error.failure().is_some_and(Failure::is_absent),
    }
}

fn is_internal(error: &StorageError) -> bool {
    match error {
        StorageError::File { source, .. } => Errno::from_io_error(source) == Some(Errno::IO),
        error => matches!(error.failure(), Some(Failure::Refused { status: 500.., .. })),
    }
}
