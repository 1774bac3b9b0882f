//! Opens and creates redb database files, and refuses incomplete ones.
//!
//! A new file is created under a temporary name and renamed once it is complete. So if anything is missing
//! from the file later, the file is corrupt. Missing data must never be silently recreated as empty, because
//! the node would forget what it has acknowledged.

pub(crate) mod checksummed_file;
mod header;
mod page_checksums;
pub(crate) mod read_only;
mod unsynced;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::{Builder, Database, Durability, StorageBackend, WriteTransaction};
use tracing::{debug, info};

use self::checksummed_file::ChecksummedFile;
use super::corruption::{CorruptionAlarm, FaultLocation, Kind, StorageFault, is_io_failure_kind, what_to_do};
use super::disk::{self, Disk};
use crate::runtime::panic_message;

/// Why a database file could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenDatabaseError {
    /// A file operation failed.
    #[error("cannot open {}: {source}. Check that the directory exists, is writable for this user, and has free space", path.display())]
    Io {
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another process holds the lock.
    #[error("{} is in use by another process. Stop that process, or give this node another data directory", path.display())]
    InUse { path: PathBuf },
    /// The file is corrupt, truncated, or not an Aspen database.
    #[error(
        "{} cannot be read: {problem}. It is corrupt, or not an Aspen file. {}",
        path.display(), what_to_do(disk::parent(path))
    )]
    Damaged {
        path: PathBuf,
        /// What is wrong.
        problem: String,
    },
    /// The file, or a page of it, has a format that this build does not know.
    #[error(transparent)]
    UnknownFormat(Box<StorageFault>),
}

impl OpenDatabaseError {
    /// The error for a database file that is empty.
    pub(crate) fn empty(path: &Path) -> Self {
        Self::Damaged { path: path.to_owned(), problem: "the file is empty".to_owned() }
    }
}

/// Opens the database at `path`. If there is none, it first creates one and calls `init` to write the initial
/// content.
///
/// # Errors
///
/// If the file cannot be created or opened, is locked by another process, is corrupt, has an unknown format,
/// or is not an Aspen database.
pub fn open_or_create(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
    init: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
) -> Result<Database, OpenDatabaseError> {
    create_if_missing(disk, path, cache_bytes, init)?;
    open(disk, path, cache_bytes)
}

/// Opens the existing database at `path`, and verifies all of it.
pub(crate) fn open(disk: &dyn Disk, path: &Path, cache_bytes: usize) -> Result<Database, OpenDatabaseError> {
    let file = ChecksummedFile::new(open_file(disk, path)?, None, path, CorruptionAlarm::default());
    guarded(path, || Ok(builder(path, cache_bytes).create_with_backend(file)?))
}

/// Opens the existing database at `path`. Its blocks are verified on every read, and corruption raises
/// `alarm`.
///
/// A file of at most `whole_check_max_bytes` is also verified completely now. In a larger file, each page is
/// verified when it is first read instead. If the file's header does not allow that, for example because the
/// file needs recovery, it is verified completely too.
pub(crate) fn open_checked(
    disk: &Arc<dyn Disk>,
    path: &Path,
    cache_bytes: usize,
    alarm: &CorruptionAlarm,
    whole_check_max_bytes: u64,
) -> Result<(Database, ChecksummedFile), OpenDatabaseError> {
    let file = open_file(&**disk, path)?;
    let file_bytes =
        file.len().map_err(|error| OpenDatabaseError::Io { path: path.to_owned(), source: error.into() })?;
    let check = file_bytes <= whole_check_max_bytes;
    let file = ChecksummedFile::new(file, Some(disk.clone()), path, alarm.clone());
    let check = check
        || !file.verify_pages().map_err(|source| OpenDatabaseError::Io { path: path.to_owned(), source })?;
    if !check {
        info!(path = %path.display(), file_bytes, "the database is too large to verify at startup; each page is verified when it is first read");
    }
    on_checked(file, path, cache_bytes, check)
}

/// Creates an empty database at the temporary `path`, which must not exist. Its blocks are verified on every
/// read. The caller later renames the file to `final_path`, so corruption reports already use that name.
pub(crate) fn create_checked(
    disk: &Arc<dyn Disk>,
    path: &Path,
    final_path: &Path,
    cache_bytes: usize,
    alarm: &CorruptionAlarm,
) -> Result<(Database, ChecksummedFile), OpenDatabaseError> {
    let io = |source| OpenDatabaseError::Io { path: path.to_owned(), source };
    let file = disk.create_database(path).map_err(io)?;
    on_checked(
        ChecksummedFile::new(file, Some(disk.clone()), final_path, alarm.clone()),
        path,
        cache_bytes,
        true,
    )
}

fn on_checked(
    file: ChecksummedFile,
    path: &Path,
    cache_bytes: usize,
    check: bool,
) -> Result<(Database, ChecksummedFile), OpenDatabaseError> {
    let mut builder = builder(path, cache_bytes);
    builder.set_check_integrity_on_open(check);
    let database = guarded(path, || Ok(builder.create_with_backend(file.clone())?))?;
    Ok((database, file))
}

fn open_file(disk: &dyn Disk, path: &Path) -> Result<Box<dyn StorageBackend>, OpenDatabaseError> {
    let io = |source| OpenDatabaseError::Io { path: path.to_owned(), source };
    let file = disk.open_database(path).map_err(io)?;
    // An empty file is refused here, because redb would initialize it as a new database.
    if file.len().map_err(|error| io(error.into()))? == 0 {
        return Err(OpenDatabaseError::empty(path));
    }
    Ok(file)
}

fn create_if_missing(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
    init: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
) -> Result<(), OpenDatabaseError> {
    let io = |source| OpenDatabaseError::Io { path: path.to_owned(), source };
    if !disk.exists(path).map_err(io)? {
        create(disk, path, cache_bytes, init)?;
        tracing::debug!(path = %path.display(), "created a new database");
    }
    Ok(())
}

/// Runs `access`, which uses the database at `path`, and converts a redb error into an `OpenDatabaseError`
/// for that path. A panic is caught and reported as corruption, because redb's assertions fail on corrupt
/// files.
pub(crate) fn guarded<T>(
    path: &Path,
    access: impl FnOnce() -> Result<T, redb::Error>,
) -> Result<T, OpenDatabaseError> {
    match catch_unwind(AssertUnwindSafe(access)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(explain(path, error)),
        Err(panic) => {
            Err(OpenDatabaseError::Damaged { path: path.to_owned(), problem: panic_message(&*panic) })
        }
    }
}

fn create(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
    init: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
) -> Result<(), OpenDatabaseError> {
    let io = |source| OpenDatabaseError::Io { path: path.to_owned(), source };
    let unfinished = unfinished(path);
    disk::remove_if_there(disk, &unfinished).map_err(io)?;
    let file = disk.create_database(&unfinished).map_err(io)?;
    let file = ChecksummedFile::new(file, None, path, CorruptionAlarm::default());
    guarded(path, || {
        let database = builder(path, cache_bytes).create_with_backend(file)?;
        let mut transaction = database.begin_write()?;
        transaction.set_durability(Durability::Immediate)?;
        transaction.set_two_phase_commit(true);
        init(&transaction)?;
        transaction.commit()?;
        drop(database);
        Ok(())
    })?;
    disk.rename(&unfinished, path).map_err(io)?;
    disk.sync_dir(disk::parent(path)).map_err(io)
}

/// Returns the temporary path at which the database for `path` is built, until it is complete and is renamed.
pub(crate) fn unfinished(path: &Path) -> PathBuf {
    path.with_extension("redb.new")
}

fn builder(path: &Path, cache_bytes: usize) -> Builder {
    let mut builder = Builder::new();
    let path = path.to_owned();
    // Without this, redb does not verify a cleanly closed file. If the file was corrupted since, redb could
    // panic at any point, even while closing it.
    builder.set_check_integrity_on_open(true);
    builder.set_cache_size(cache_bytes).set_repair_callback(move |session| {
        debug!(path = %path.display(), progress = session.progress(), "checking the database");
    });
    builder
}

/// Converts a redb error into the matching `OpenDatabaseError` for the file at `path`.
pub(crate) fn explain(path: &Path, error: redb::Error) -> OpenDatabaseError {
    if let redb::Error::Io(source) = &error
        && let Some(found) = source.get_ref().and_then(|inner| inner.downcast_ref::<StorageFault>())
        && found.kind == Kind::Newer
    {
        return OpenDatabaseError::UnknownFormat(Box::new(found.clone()));
    }
    let path = path.to_owned();
    match error {
        redb::Error::DatabaseAlreadyOpen => OpenDatabaseError::InUse { path },
        redb::Error::Io(source) if is_io_failure_kind(source.kind()) => {
            OpenDatabaseError::Io { path, source }
        }
        error @ redb::Error::PreviousIo => OpenDatabaseError::Io { path, source: io::Error::other(error) },
        other => OpenDatabaseError::Damaged { path, problem: other.to_string() },
    }
}

impl StorageFault {
    /// Wraps this fault in an `io::Error`, for a failed read of the database file. The error's kind is
    /// `InvalidData` for corruption, and `Unsupported` otherwise.
    fn into_read_error(self) -> io::Error {
        let kind = if self.is_corruption() { io::ErrorKind::InvalidData } else { io::ErrorKind::Unsupported };
        io::Error::new(kind, self)
    }

    /// Classifies an error from opening a database.
    pub(crate) fn of_opening(file: &Path, place: FaultLocation, error: OpenDatabaseError) -> Self {
        match error {
            OpenDatabaseError::Damaged { problem, .. } => Self::new(file, place, problem),
            OpenDatabaseError::Io { source, .. } => Self::failure(file, place, source),
            OpenDatabaseError::UnknownFormat(found) => *found,
            in_use @ OpenDatabaseError::InUse { .. } => Self::failure(file, FaultLocation::File, in_use),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use redb::{ReadableDatabase, ReadableTable, TableDefinition};
    use tempfile::TempDir;

    use super::*;
    use crate::files::disk::RealDisk;

    const TABLE: TableDefinition<u64, u64> = TableDefinition::new("t");

    fn open(path: &Path) -> Result<Database, OpenDatabaseError> {
        open_or_create(&RealDisk, path, 1 << 20, |transaction| {
            transaction.open_table(TABLE)?.insert(1, 2)?;
            Ok(())
        })
    }

    #[test]
    fn a_new_file_is_complete_and_a_leftover_of_an_aborted_start_is_replaced() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("x.redb");
        fs::write(dir.path().join("x.redb.new"), b"half a file").unwrap();
        let database = open(&path).unwrap();
        let table = database.begin_read().unwrap().open_table(TABLE).unwrap();
        assert_eq!(table.get(1).unwrap().unwrap().value(), 2);
        assert!(!dir.path().join("x.redb.new").exists());
    }

    #[test]
    fn a_file_in_use_is_refused() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("x.redb");
        let _held = open(&path).unwrap();
        assert!(matches!(open(&path), Err(OpenDatabaseError::InUse { .. })));
    }

    #[test]
    fn empty_foreign_and_truncated_files_are_refused_and_left_alone() {
        let dir = TempDir::new().unwrap();
        let whole = dir.path().join("whole.redb");
        drop(open(&whole).unwrap());
        let whole = fs::read(whole).unwrap();
        for content in
            [&[][..], b"#!/bin/sh\n", &[7; 100_000], &whole[..100], &whole[..5000], &whole[..whole.len() / 2]]
        {
            let path = dir.path().join("x.redb");
            fs::write(&path, content).unwrap();
            let error = open(&path).unwrap_err();
            let text = error.to_string();
            assert!(matches!(error, OpenDatabaseError::Damaged { .. }), "{} bytes: {text}", content.len());
            assert!(text.contains("x.redb") && text.ends_with(&what_to_do(dir.path())), "{text}");
        }
    }

    #[test]
    fn a_missing_directory_is_an_error_that_names_the_file() {
        let dir = TempDir::new().unwrap();
        let error = open(&dir.path().join("absent/x.redb")).unwrap_err();
        assert!(matches!(error, OpenDatabaseError::Io { .. }) && error.to_string().contains("absent/x.redb"));
    }
}
