//! Builds a new state file next to the old one, by applying log entries to a snapshot or to an empty state.
//!
//! The new file has a temporary name until the caller renames it, so a crash leaves the old state untouched.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::NEW_STATE_FILE;
use super::file::{Handle, create_database, remove_leftover};
use super::new_database::NewDatabase;
use crate::apply::batch;
use crate::copies::snapshot::SnapshotData;
use crate::files::corruption::CorruptionAlarm;
use crate::files::db::OpenDatabaseError;
use crate::files::disk::{Disk, RealDisk};
use crate::mvcc::error::StateError;
use crate::mvcc::table::Table;
use crate::mvcc::tables::{TableWriter, write_changes};
use crate::types::{Entry, SnapshotMeta};
use crate::{StorageError, StorageOptions};

/// A new state file that a repair or a migration fills under a temporary name.
pub(crate) struct Rebuild {
    handle: Arc<Handle>,
    path: PathBuf,
    tables: TableWriter,
    options: StorageOptions,
}

impl Rebuild {
    /// Creates a new state file in `dir`, under a temporary name. The file starts with the content of
    /// `snapshot`, or empty if that is `None`.
    pub(crate) fn begin(dir: &Path, snapshot: Option<(&SnapshotMeta, &SnapshotData)>) -> io::Result<Self> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let path = dir.join(NEW_STATE_FILE);
        let options = StorageOptions::default();
        let alarm = CorruptionAlarm::default();
        let handle = match snapshot {
            Some((meta, data)) => {
                NewDatabase::begin(&disk, &path, options, &alarm, &data.reader())?.finish(meta, data.len())?
            }
            None => {
                remove_leftover(&*disk, &path).map_err(io::Error::other)?;
                create_database(&disk, &path, options, &alarm).map_err(io::Error::other)?
            }
        };
        let tables = TableWriter::on(handle.tables()?);
        Ok(Self { handle, path, tables, options })
    }

    /// Creates an empty state file at `path`, which must not exist yet.
    pub(crate) fn empty(disk: &Arc<dyn Disk>, path: PathBuf, options: StorageOptions) -> io::Result<Self> {
        let handle = create_database(disk, &path, options, &CorruptionAlarm::default());
        let handle = handle.map_err(|error| match error {
            // The caller needs the I/O error's kind to recognize a full disk.
            StorageError::Database(OpenDatabaseError::Io { source, .. }) => source,
            other => io::Error::other(other),
        })?;
        let tables = TableWriter::on(handle.tables()?);
        Ok(Self { handle, path, tables, options })
    }

    /// Writes a row whose value already has its checksum.
    pub(crate) fn put(&mut self, table: Table, key: &[u8], value: Vec<u8>) -> Result<(), StateError> {
        self.tables.put(table, key, value);
        self.save_if_due()
    }

    /// Applies the next entries of the log.
    pub(crate) fn apply(&mut self, entries: Vec<Entry>) -> Result<(), StateError> {
        batch::replay(&mut self.tables, entries)?;
        self.save_if_due()
    }

    fn save_if_due(&mut self) -> Result<(), StateError> {
        if self.tables.unsaved_bytes() >= self.options.unsaved_wanted_bytes() {
            self.save()?;
        }
        Ok(())
    }

    fn save(&mut self) -> Result<(), StateError> {
        if let Some(changes) = self.tables.freeze() {
            self.handle.commit(|transaction| write_changes(transaction, &changes))?;
            self.tables.saved(&changes, self.handle.tables()?);
        }
        Ok(())
    }

    /// Makes the state durable and closes it. Returns the file's path.
    pub(crate) fn finish(mut self) -> Result<PathBuf, StateError> {
        self.save()?;
        let Self { handle, path, tables, .. } = self;
        drop(tables);
        handle.close()?;
        Ok(path)
    }
}
