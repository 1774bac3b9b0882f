//! Migrates a data directory of release 0.1.0.
//!
//! 1. The new state and the new log are written beside the old files, and made durable. The new state is
//!    verified.
//! 2. One transaction raises the format number in the metadata. This is the commit point: releases 0.1.0 and
//!    0.1.1 refuse the directory from then on.
//! 3. The old log and snapshots are removed, and the new state takes the name of the old one.
//!
//! After a crash before step 2, the old release can still run on the directory, and the next migration begins
//! from scratch. After a later crash, the next migration continues with step 2. If the log is purged, the new
//! state's checkpoint serves as Raft's snapshot when the node starts.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use tracing::warn;

use super::error::MigrationError;
use super::log::{OLD_LOG_FILE, OldLog, next_index};
use super::progress::Progress;
use super::state::OldState;
use crate::StorageOptions;
use crate::files::corruption::{FaultLocation, StorageFault, panic_as_corruption};
use crate::files::db::read_only;
use crate::files::disk::{self, Disk, METADATA_FILE};
use crate::metadata::{self, Metadata};
use crate::offline::verify;
use crate::state::store::{Rebuild, SNAPSHOT_DIR, STATE_FILE};
use crate::types::LogId;
use crate::wal::LOG_DIR;
use crate::wal::import::LogImport;

/// The temporary name of the migrated state's file, until that file replaces the old state file. Must stay
/// stable.
pub(super) const MIGRATED_STATE_FILE: &str = "state.redb.migrated";

/// The format number in the metadata of release 0.1.0. Release 0.1.1 wrote the same number, although its
/// files are different.
const OLD_FORMAT: u32 = 1;

/// Page cache of the new state while it is written and verified.
const CACHE_BYTES: usize = 64 * 1024 * 1024;

/// The stage of a directory's migration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The metadata has format 1. Only the state file shows whether release 0.1.0 or 0.1.1 wrote the
    /// directory.
    Old,
    /// The migration has raised the metadata's format number, which is its commit point. The new state file
    /// has not yet replaced the old one.
    Committed,
}

/// Migrates a data directory if release 0.1.0 wrote it. Returns whether a migration took place. The caller
/// must hold the directory's lock. `report` receives a progress message every few seconds, and can return
/// `Break` to stop the migration.
///
/// # Errors
///
/// [`MigrationError`]. No error loses data.
pub fn migrate(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    report: &mut dyn FnMut(&str) -> ControlFlow<()>,
) -> Result<bool, MigrationError> {
    let Some((stage, _)) = stage_of(&**disk, dir)? else { return Ok(false) };
    if stage == Stage::Old {
        let mut progress = Progress::new(report);
        progress.begin("checking the old files", 0)?;
        let Some(state) = OldState::open(&**disk, dir)? else { return Ok(false) };
        let log = OldLog::open(&**disk, dir)?;
        let written = panic_as_corruption(&dir.join(STATE_FILE), || {
            Ok(write_new(disk, dir, &state, &log, &mut progress))
        });
        if let Err(error) = written.unwrap_or_else(|damage| Err(damage.into())) {
            if let Err(error) = remove_new(&**disk, dir) {
                warn!(%error, "cannot remove the migration's incomplete files; they remain until the next attempt");
            }
            return Err(error);
        }
    }
    switch(&**disk, dir).map_err(MigrationError::Switch)?;
    Ok(true)
}

/// Returns the migration stage and the metadata of a directory that may need migrating. Such a directory has
/// the old log file of release 0.1.0, or the state file of an unfinished migration. Returns `None` for any
/// other directory.
pub(super) fn stage_of(disk: &dyn Disk, dir: &Path) -> Result<Option<(Stage, Metadata)>, StorageFault> {
    let exists = |name: &str| {
        let path = dir.join(name);
        disk.exists(&path).map_err(|error| StorageFault::of_io(&path, FaultLocation::File, &error))
    };
    let (has_old_log, has_new_state) = (exists(OLD_LOG_FILE)?, exists(MIGRATED_STATE_FILE)?);
    if !has_old_log && !has_new_state {
        return Ok(None);
    }
    let path = dir.join(METADATA_FILE);
    let metadata = match Metadata::inspect(&path, read_only::open_on(disk, &path, 0)?) {
        Ok(metadata) => metadata,
        // If a newer release wrote the metadata, there is nothing to migrate. The format error is reported
        // later, when the directory is opened normally.
        Err(metadata::MetadataError::NewerFormat { .. }) => return Ok(None),
        Err(error) => return Err(error.damage_in(&path)),
    };
    Ok(match metadata.format() {
        OLD_FORMAT => has_old_log.then_some((Stage::Old, metadata)),
        _ => has_new_state.then_some((Stage::Committed, metadata)),
    })
}

/// Checks that the old log continues where the old state ends, and returns `None` if it does. A crash during
/// a snapshot installation can instead leave the state ahead of the log. In that case, returns the ID of the
/// state's last applied entry. Any other mismatch is reported as corruption.
pub(super) fn state_ahead_of_log(
    disk: &dyn Disk,
    dir: &Path,
    state: &OldState,
    log: &OldLog,
) -> Result<Option<LogId>, StorageFault> {
    let applied = state.applied()?;
    let (next, first) = (next_index(applied), next_index(log.purged));
    if next < first {
        return Err(state.corrupt(format!(
            "it ends before entry {next}, but the log starts at {first}. If the node was stopped while rebuilding its state from a snapshot, start release 0.1.0 once to complete that"
        )));
    }
    let Some(applied) = applied else { return Ok(None) };
    if log.id_at(applied.index)? == Some(applied) {
        return Ok(None);
    }
    let snapshot = dir.join(SNAPSHOT_DIR).join(format!("{next:020}.snapshot"));
    if Some(applied) > log.last && disk.exists(&snapshot).unwrap_or(false) {
        return Ok(Some(applied));
    }
    Err(log.corrupt(format!("the state ends at entry {applied}, which the log does not hold")))
}

fn write_new(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    state: &OldState,
    log: &OldLog,
    progress: &mut Progress<'_>,
) -> Result<(), MigrationError> {
    let ahead = state_ahead_of_log(&**disk, dir, state, log)?;
    remove_new(&**disk, dir)?;

    let options = StorageOptions { cache_bytes: CACHE_BYTES as u64, ..StorageOptions::default() };
    let mut new_state = Rebuild::empty(disk, dir.join(MIGRATED_STATE_FILE), options)?;
    state.convert(progress, &mut |table, key, value| Ok(new_state.put(table, key, value)?))?;
    let path = new_state.finish()?;

    let mut new_log = LogImport::begin(disk, &dir.join(LOG_DIR), log.vote, ahead.or(log.purged))?;
    if ahead.is_none() {
        log.copy(progress, |entries| Ok(new_log.append(entries)?))?;
    }
    new_log.finish(log.committed.filter(|_| ahead.is_none()))?;

    progress.begin("verifying the new state", 0)?;
    if let Err(mut found) = verify::state::verify_file_on(&**disk, &path, CACHE_BYTES) {
        let found = found.swap_remove(0);
        return Err(match found.is_corruption() {
            true => state.corrupt(format!("its rows are inconsistent ({found})")).into(),
            false => MigrationError::Write(io::Error::other(found)),
        });
    }
    disk.sync_dir(disk::parent(&path))?;
    progress.begin("replacing the old files", 0)
}

/// Removes the new files that a migration attempt has written. This cannot remove old data, because release
/// 0.1.0 has no files with these names.
fn remove_new(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let state = dir.join(MIGRATED_STATE_FILE);
    disk::remove_if_there(disk, &state)?;
    // The directory is synced, because a file system may free the removed file's space only once the removal
    // is durable.
    disk.sync_dir(disk::parent(&state))?;
    remove_files(disk, &dir.join(LOG_DIR))
}

/// Commits the migration: raises the format number, removes the old log and snapshots, and renames the new
/// state file over the old one. The rename comes last, so a file with the temporary name shows that the
/// migration is unfinished.
fn switch(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    // An interrupted migration may have raised the format number without making it durable, so the number is
    // always written again.
    metadata::raise_format(disk, dir).map_err(io::Error::other)?;
    let state = dir.join(STATE_FILE);
    remove_files(disk, &dir.join(SNAPSHOT_DIR))?;
    disk::remove_if_there(disk, &dir.join(OLD_LOG_FILE))?;
    disk.sync_dir(disk::parent(&state))?;
    disk.rename(&dir.join(MIGRATED_STATE_FILE), &state)?;
    disk.sync_dir(disk::parent(&state))
}

/// Durably removes the files of a directory, if it exists.
fn remove_files(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if !disk.exists(dir)? {
        return Ok(());
    }
    disk.list(dir)?.iter().try_for_each(|file| disk.remove(file))?;
    disk.sync_dir(dir)
}
