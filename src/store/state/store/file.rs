//! An open database of the state: made empty, or opened as it is.

use std::path::Path;
use std::sync::Arc;

use redb::{Database, WriteTransaction};

use super::{NEW_STATE_FILE, STATE_FILE};
use crate::corruption::CorruptionAlarm;
use crate::db::checksummed_file::ChecksummedFile;
use crate::disk::{self, Disk};
use crate::mvcc::error::StateError;
use crate::mvcc::tables::{DiskTables, create_all, has_discarded};
use crate::{StorageError, StorageOptions, db};

/// An open database.
pub(super) struct Handle {
    database: Database,
    pub(super) file: ChecksummedFile,
}

impl Handle {
    /// The tables as they are now.
    pub(super) fn tables(self: &Arc<Self>) -> Result<Arc<DiskTables>, StateError> {
        DiskTables::open(&self.database, self.clone())
    }

    /// Whether there are tables that a restore has replaced.
    pub(super) fn has_discarded(&self) -> Result<bool, StateError> {
        has_discarded(&self.database)
    }

    /// Writes in one transaction, which is on disk when this returns.
    pub(super) fn commit<T, E: From<StateError>>(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut transaction = self.database.begin_write().map_err(StateError::database)?;
        // In two phases: a flipped bit in a file that is committed in one can bring an older commit back,
        // to which the log does not reach any more. And with what is needed to open the file at once.
        transaction.set_quick_repair(true);
        let written = write(&transaction)?;
        transaction.commit().map_err(StateError::database)?;
        Ok(written)
    }

    /// The same with one sync, and at a cost that does not grow with the file. It is for a file that a crash discards, and
    /// [`Self::commit`] must follow before the file gets the state's name.
    pub(super) fn commit_step<T, E: From<StateError>>(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let transaction = self.database.begin_write().map_err(StateError::database)?;
        let written = write(&transaction)?;
        transaction.commit().map_err(StateError::database)?;
        Ok(written)
    }

    /// Closes the file, which nobody else may have open.
    pub(super) fn close(self: Arc<Self>) -> Result<(), StateError> {
        let Self { database, .. } = Arc::into_inner(self).expect("nobody else has it open");
        database.close().map_err(StateError::database)
    }
}

pub(super) fn remove_leftover(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    disk::remove_if_there(disk, path).map_err(StorageError::io("remove the leftover file", path))
}

/// Makes a database with empty tables. It gets its name when it is whole, so that an unfinished one is
/// never taken for a damaged one.
pub(super) fn create_empty(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: StorageOptions,
) -> Result<(), StorageError> {
    let new_path = dir.join(NEW_STATE_FILE);
    let path = dir.join(STATE_FILE);
    drop(create_database(disk, &new_path, options, &CorruptionAlarm::default())?);
    disk.rename(&new_path, &path).map_err(StorageError::io("rename to", &path))?;
    disk.sync_dir(dir).map_err(StorageError::io("sync the data directory", dir))
}

/// Makes a database with empty tables at a path where nothing stands.
pub(super) fn create_database(
    disk: &Arc<dyn Disk>,
    path: &Path,
    options: StorageOptions,
    alarm: &CorruptionAlarm,
) -> Result<Arc<Handle>, StorageError> {
    // It gets this name before anyone reads from it.
    let final_path = path.with_file_name(STATE_FILE);
    let (database, file) = db::create_checked(disk, path, &final_path, options.cache(), alarm)?;
    let handle = Handle { database, file };
    handle.commit(create_all).map_err(|source| content(path, &handle.file, source))?;
    Ok(Arc::new(handle))
}

pub(super) fn open_existing(
    disk: &Arc<dyn Disk>,
    path: &Path,
    options: StorageOptions,
    alarm: &CorruptionAlarm,
    whole_check_max_bytes: u64,
) -> Result<Arc<Handle>, StorageError> {
    let (database, file) = db::open_checked(disk, path, options.cache(), alarm, whole_check_max_bytes)?;
    Ok(Arc::new(Handle { database, file }))
}

/// Why what a file holds cannot be used.
pub(super) fn content(path: &Path, file: &ChecksummedFile, source: StateError) -> StorageError {
    match source.with_cause(file) {
        StateError::Database(error) if crate::corruption::is_io_failure(&error) => {
            db::explain(path, *error).into()
        }
        source @ StateError::NewerFormat { .. } => StorageError::Newer { path: path.to_owned(), source },
        source => StorageError::Content { path: path.to_owned(), source },
    }
}
