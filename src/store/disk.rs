//! The file system as storage uses it: the only way by which log, state, metadata and snapshots reach a disk.
//!
//! There are three disks: the [real one](real), [`MemoryDisk`] for a node in memory, and one for tests (`simulated`) whose
//! power can be cut at any operation. Code above this seam must never assume more than file systems promise: what was written
//! is on disk once the file was synced, and a name (a new file, a rename, a removal) once its directory
//! was.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::StorageBackend;
use rustix::io::Errno;

mod ballast;
mod freeing;
pub(crate) mod locks;
mod memory;
pub mod real;

pub use self::ballast::SPARE_ROOM_FILE;
#[cfg(any(test, feature = "simulated-disk"))]
pub use crate::testing::disk::SimulatedDisk;
pub use memory::MemoryDisk;
pub use real::RealDisk;

/// A file system. All calls block.
pub trait Disk: fmt::Debug + Send + Sync {
    /// Whether a file or a directory has this name.
    ///
    /// # Errors
    /// Where that cannot be told.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// How long the next sync takes, in the time of the simulation.
    #[cfg(madsim)]
    fn sync_time(&self) -> std::time::Duration;

    /// Makes a directory, and those above it, where they are missing.
    ///
    /// # Errors
    /// Where it cannot be made, or a file has the name.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// The files in a directory, sorted.
    ///
    /// # Errors
    /// Where it cannot be read.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;

    /// Makes a file that must not be there yet.
    ///
    /// # Errors
    /// Where it is there, or cannot be made.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// The same for a file that only its owner may read.
    ///
    /// # Errors
    /// Those of [`Self::create`].
    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.create(path)
    }

    /// Opens a file for reading.
    ///
    /// # Errors
    /// Where it is not there, or cannot be opened.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// Those of [`Self::open`].
    fn open_to_write(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Locks a directory for this process.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] where somebody has locked it.
    fn lock_dir(&self, dir: &Path) -> io::Result<DirLock>;

    /// [`DiskFile::forget_cached`] of the file that has this name.
    fn forget_cached(&self, path: &Path, offset: u64, length: u64);

    /// Sends a range of a file to the disk and waits for that, where the system can. It makes nothing durable, and the
    /// file's next sync reports what has failed.
    fn write_back(&self, _path: &Path, _range: std::ops::Range<u64>) {}

    /// What a file takes up, which is less than its length where it has holes.
    ///
    /// # Errors
    /// Where it is not there, or that cannot be told.
    fn allocated_bytes(&self, path: &Path) -> io::Result<u64>;

    /// What this process may still write to the file system on which a file is. One that reports no size has no limit.
    ///
    /// # Errors
    /// Where that cannot be told.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Keeps some room in a data directory that only its log and its databases can take.
    ///
    /// # Errors
    /// Where it cannot be taken now.
    fn keep_spare_room(&self, dir: &Path) -> io::Result<()>;

    /// Gives that room up, because there is no other. Returns whether there was any.
    fn take_spare_room(&self, dir: &Path) -> bool;

    /// Makes an empty file for a database, which must not be there yet.
    ///
    /// # Errors
    /// Those of [`Self::create`].
    fn create_database(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>>;

    /// Opens the file of a database.
    ///
    /// # Errors
    /// Those of [`Self::open`].
    fn open_database(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>>;

    /// Gives a file or a directory another name, instead of the file that has it now.
    ///
    /// # Errors
    /// Where the file is not there, or cannot be renamed.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Takes a file's name away. Who has it open keeps it.
    ///
    /// # Errors
    /// Where there is no such file, or it cannot be removed.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with all that it holds.
    ///
    /// # Errors
    /// If there is no such directory, or a part of it cannot be removed.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Removes a file if it is there. A task does not wait for it; a thread outside the runtime does.
    fn discard(&self, path: &Path);

    /// The same for a file that the caller has open. It is closed after its name is gone, so that its space can be freed in steps.
    fn discard_open(&self, path: &Path, _file: Arc<dyn DiskFile>) {
        self.discard(path);
    }

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// Where they may not be durable now.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// A locked directory, until this is dropped.
pub type DirLock = Box<dyn fmt::Debug + Send + Sync>;

/// An open file. It stays readable when its name goes away.
pub trait DiskFile: fmt::Debug + Send + Sync {
    /// Its length in bytes.
    ///
    /// # Errors
    /// Where that cannot be told.
    fn len(&self) -> io::Result<u64>;

    /// Whether it holds nothing.
    ///
    /// # Errors
    /// Those of [`Self::len`].
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads some bytes at an offset; none at the end.
    ///
    /// # Errors
    /// Where they cannot be read.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize>;

    /// Writes bytes at an offset, all of them.
    ///
    /// # Errors
    /// Where they cannot be written; some may have been.
    fn write_all_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Extends the file by a range that takes space and reads as zeros. A real disk does not write them.
    ///
    /// # Errors
    /// [`io::ErrorKind::Unsupported`] if the file system has no such call, and those of [`Self::write_all_at`].
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.write_all_at(offset, &vec![0; usize::try_from(length).map_err(io::Error::other)?])
    }

    /// Makes what was written durable, though not the file's name.
    ///
    /// # Errors
    /// Where it may not be durable. A later sync that works does not make it so.
    fn sync(&self) -> io::Result<()>;

    /// The same for a file that has not changed its length since the last [`Self::sync`]: the time of the change may be
    /// lost, which saves a write.
    ///
    /// # Errors
    /// Those of [`Self::sync`].
    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    /// Waits for the bytes of the previous call, and sends newer ones to the disk. It makes nothing durable.
    ///
    /// # Errors
    /// Those of [`Self::sync`], which does not report them again.
    fn write_behind(&self) -> io::Result<()> {
        self.sync()
    }

    /// Has the system read a range from the disk the next time, and not from its memory. What it has not
    /// written yet, it keeps. It may do nothing.
    fn forget_cached(&self, offset: u64, length: u64);

    /// Reads bytes at an offset, all of them.
    ///
    /// # Errors
    /// [`io::ErrorKind::UnexpectedEof`] where the file ends before, and those of [`Self::read_at`].
    fn read_exact_at(&self, mut offset: u64, mut bytes: &mut [u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.read_at(offset, bytes) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => {
                    bytes = &mut bytes[read..];
                    offset += read as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Writes a file from its start to its end.
#[derive(Debug)]
pub(crate) struct Appender {
    file: Arc<dyn DiskFile>,
    offset: u64,
}

impl Appender {
    pub(crate) fn new(file: Arc<dyn DiskFile>) -> Self {
        Self { file, offset: 0 }
    }
}

impl io::Write for Appender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all_at(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether a write failed because the file system, or the quota of this user, is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether a file was not opened because the process, or the system, has too many open.
pub(crate) fn lacks_file_descriptors(error: &io::Error) -> bool {
    let error = Errno::from_io_error(error);
    error.is_some_and(|error| [Errno::MFILE, Errno::NFILE].contains(&error))
}

/// Does a write, and does it again if the disk was full and `make_room` has freed some space.
pub(crate) fn with_room(
    write: impl Fn() -> io::Result<()>,
    make_room: impl FnOnce() -> bool,
) -> io::Result<()> {
    match write() {
        Err(error) if is_full(&error) && make_room() => write(),
        done => done,
    }
}

/// Removes a file, if it is there.
///
/// # Errors
/// Those of [`Disk::remove`], but for a missing file.
pub fn remove_if_there(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Replaces a small file durably, and in one step. Only its owner may read it.
///
/// # Errors
/// Those of the disk. The file then has its old content or the new one.
pub fn replace_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    // A stale file would keep its mode.
    remove_if_there(disk, &new)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot remove {}: {error}", new.display())))?;
    let file = disk.create_private(&new)?;
    file.write_all_at(0, bytes)?;
    file.sync()?;
    disk.rename(&new, path)?;
    disk.sync_dir(parent(path))
}

/// Reads a small file, if it is there.
///
/// # Errors
/// Those of the disk.
pub fn read_if_there(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    file.read_exact_at(0, &mut bytes)?;
    Ok(Some(bytes))
}

/// The directory that a name stands in.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The file in a data directory. Must stay stable.
pub const METADATA_FILE: &str = "metadata.redb";

/// What a file system says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Its size.
    pub total_bytes: u64,
    /// What this process may still take.
    pub free_bytes: u64,
}
