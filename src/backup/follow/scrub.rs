//! The scrub checks, in the background, that the backup chain being written can still be restored. It lists the chain's files
//! often, and reads their content at a low rate.
//!
//! # Invariants
//!
//! - The scrub needs no decryption key, because the file names contain the sizes and checksums.
//! - An unresponsive store never counts as a fault of the chain.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use aspen_store::copies::backup::{ChainId, Position};
use rustix::io::Errno;
use tokio::time::{Instant, sleep, sleep_until};

use super::job::Job;
use super::tail::End;
use crate::chain::mark::{Kind, Sum};
use crate::chain::{self, Chain, ChangeFile};
use crate::error::storage::{Failure, StorageError};

/// Shortest pause between two routine listings of the chain's files. The pause grows by a millisecond for each file in the
/// chain, because S3 charges for each thousand listed files.
const LIST_PAUSE_MIN_MS: u64 = 10_000;

/// Longest pause between two listings of the chain's files. It is chosen so that a missing or truncated file is detected within
/// a minute. That minute includes the listings themselves, and the repeated listing that confirms the fault.
const LIST_PAUSE_MAX_MS: u64 = 40_000;

/// Pause before a second listing, which must confirm a fault that the first listing has shown. Some stores list a new object
/// only after a delay.
const CONFIRM_PAUSE_MS: u64 = 3_000;

/// Maximum rate at which the scrub (the background check of a backup chain) reads the stored files.
const READ_BYTES_PER_S: f64 = 4.0 * 1024.0 * 1024.0;

/// Pause after reading each file of the chain.
const FILE_PAUSE_MS: u64 = 100;

/// After a pass that reads all of the chain's files, the scrub waits this many times as long as the pass took, within the limits
/// below. The pause is long because downloads can cost money.
const PASS_PAUSE_FACTOR: u32 = 50;
const PASS_PAUSE_MIN: Duration = Duration::from_secs(15);
const PASS_PAUSE_MAX: Duration = Duration::from_secs(12 * 3_600);

/// Longest pause before the scrub looks for newly stored files and verifies them.
const NEW_FILES_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Why a backup chain is broken, and the last position, if any, to which it can still be restored.
pub(super) type Break = (End, Option<Position>);

/// Checks the stored files of chain `id` until it finds a fault, and returns that fault. `end` is the position up to which the
/// writer has stored all files.
pub(super) async fn run(job: &Job<'_>, id: ChainId, end: &Cell<Position>) -> Break {
    tokio::select! {
        found = keep_listing(job, id, end) => found,
        found = keep_reading(job, id) => found,
    }
}

async fn keep_listing(job: &Job<'_>, id: ChainId, end: &Cell<Position>) -> Break {
    let mut pause_ms = LIST_PAUSE_MIN_MS;
    let mut suspected = None;
    loop {
        sleep(Duration::from_millis(pause_ms)).await;
        let end = suspected.unwrap_or(end.get());
        let Ok(chain) = chain::list_one(&job.settings.directory, id).await else { continue };
        if !job.is_sound(&chain) || (end != id.base && chain.changes.iter().all(|file| file.to != end)) {
            if suspected.replace(end).is_some() {
                return (End::Incomplete, chain.last_restorable());
            }
            pause_ms = CONFIRM_PAUSE_MS;
        } else if is_archived(job, id).await {
            return (End::Archived, None);
        } else {
            (pause_ms, suspected) =
                (LIST_PAUSE_MAX_MS.min(LIST_PAUSE_MIN_MS + chain.changes.len() as u64), None);
        }
    }
}

/// Whether the store has archived the chain's full backup, so that it cannot be read. Only this file is checked, because it is
/// the oldest, and so a lifecycle rule archives it first.
pub(super) async fn is_archived(job: &Job<'_>, id: ChainId) -> bool {
    job.base(id).exists().await.is_err_and(|error| error.failure().is_some_and(Failure::is_archived))
}

async fn keep_reading(job: &Job<'_>, id: ChainId) -> Break {
    let mut verified = BTreeSet::new();
    let mut pass_due = Instant::now();
    loop {
        sleep(pass_due.duration_since(Instant::now()).clamp(PASS_PAUSE_MIN, NEW_FILES_PAUSE_MAX)).await;
        let Ok(chain) = chain::list_one(&job.settings.directory, id).await else { continue };
        let began = Instant::now();
        if began >= pass_due {
            verified.clear();
        }
        for file in &chain.changes {
            if verified.contains(file) {
                continue;
            }
            match Box::pin(verify(job, &chain, file, READ_BYTES_PER_S)).await {
                Ok(Some(found)) => return found,
                Ok(None) => verified.insert(*file),
                Err(error) => {
                    job.note(&format!("the chain's files could not all be verified: {error}"));
                    break;
                }
            };
            sleep(Duration::from_millis(FILE_PAUSE_MS)).await;
        }
        if began >= pass_due {
            pass_due = Instant::now() + PASS_PAUSE_MAX.min(began.elapsed() * PASS_PAUSE_FACTOR);
        }
    }
}

/// Whether all files of a chain can be read and match their checksums. It reads them without the scrub's rate limit.
pub(super) async fn is_readable(job: &Job<'_>, chain: &Chain) -> Result<bool, StorageError> {
    for file in &chain.changes {
        if Box::pin(verify(job, chain, file, f64::INFINITY)).await?.is_some() {
            return Ok(false);
        }
    }
    Ok(!is_archived(job, chain.id).await)
}

/// Reads a change file, and compares it with the size and checksum in its name. If `file` is the chain's seal, the full backup
/// is read instead, because the seal's name describes that backup. If the file is corrupt or archived, records the chain as
/// broken and returns the fault.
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
        // A store or file system with its own checksums reports a corrupt file as an internal error. To tell that from a general
        // outage, read another file of the chain, the seal. If that works and this file then fails again, count this file as
        // corrupt.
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
    // Mark the chain as broken by deleting its seal, the file that records the full backup's checksum. No restore needs that
    // file. Other instances and later runs of the command see that it is missing, and so learn of the fault. Unlike writing a
    // marker file, this works even if the store is full.
    if let Some(seal) = seal {
        seal.delete().await.ok();
    }
    Ok(Some((end, last)))
}

fn is_internal(error: &StorageError) -> bool {
    match error {
        StorageError::File { source, .. } => Errno::from_io_error(source) == Some(Errno::IO),
        error => matches!(error.failure(), Some(Failure::Refused { status: 500.., .. })),
    }
}
