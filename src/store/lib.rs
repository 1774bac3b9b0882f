//! Log, state machine, snapshots and metadata, on disk.
//!
//! The store must never report an entry as flushed before it is on disk, never checkpoint an entry that the
//! log does not hold durably, and never serve bytes that fail their checksum.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use self::memory::MemorySizes;

pub mod apply;
pub mod copies;
pub mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod integrity;
pub mod limits;
pub mod memory;
pub mod metadata;
pub mod mutex;
pub mod mvcc;
pub mod offline;
pub mod runtime;
pub mod state;
pub mod suggest;
#[cfg(any(test, madsim, feature = "simulated-disk"))]
pub mod testing;
pub mod types;
pub mod wal;

/// The default interval between checkpoints. After a crash, the changes since the last checkpoint are applied
/// again from the log.
pub const CHECKPOINT_INTERVAL_MS: u64 = 5_000;

/// Options for opening the state.
#[derive(Clone, Copy, Debug)]
pub struct StorageOptions {
    /// Page cache of the state.
    pub cache_bytes: u64,
    /// Once the changes that are only in memory reach this many bytes, applying further entries waits for a checkpoint.
    pub unsaved_max_bytes: usize,
    /// Once the changes of one write take this much memory, its further changes go to a temporary file.
    pub spill_threshold_bytes: usize,
    /// The most bytes of memory for the unsent events of all watches together.
    pub watch_events_bytes: usize,
    /// The interval between checkpoints.
    pub checkpoint_interval: Duration,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self {
            cache_bytes: MemorySizes::within(memory::AMPLE_BYTES).cache_bytes as u64,
            unsaved_max_bytes: MemorySizes::LARGEST.unsaved_bytes,
            spill_threshold_bytes: MemorySizes::LARGEST.spill_threshold_bytes,
            watch_events_bytes: MemorySizes::LARGEST.watch_events_bytes,
            checkpoint_interval: Duration::from_millis(CHECKPOINT_INTERVAL_MS),
        }
    }
}

impl StorageOptions {
    /// Once the changes since the last checkpoint take this much memory, the next checkpoint begins early. It is a third of
    /// `unsaved_max_bytes`, which leaves two thirds for the entries that are applied while the checkpoint runs.
    fn unsaved_wanted_bytes(&self) -> usize {
        self.unsaved_max_bytes / 3
    }

    /// The total memory for changes to the state. It covers the changes since the last checkpoint, those of one large write, and
    /// older ones that open read views still refer to.
    fn changes_max_bytes(&self) -> usize {
        self.unsaved_max_bytes.saturating_add(self.spill_threshold_bytes.saturating_mul(3))
    }

    fn cache(&self) -> usize {
        usize::try_from(self.cache_bytes).unwrap_or(usize::MAX)
    }
}

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A file operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// The database file cannot be opened.
    #[error(transparent)]
    Database(#[from] files::db::OpenDatabaseError),
    /// A newer Aspen wrote the state.
    #[error("{}: {source}", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// The error that names the file's format.
        source: mvcc::error::StateError,
    },
    /// The file is a database, but its content is corrupt or not an Aspen state.
    #[error(
        "the database {} does not hold a valid Aspen state: {source}. {}",
        path.display(), files::corruption::what_to_do(files::disk::parent(path))
    )]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        source: mvcc::error::StateError,
    },
}

impl StorageError {
    /// Whether the stored data is corrupt, as opposed to inaccessible.
    pub fn is_corruption(&self) -> bool {
        use self::files::db::OpenDatabaseError::Damaged;
        matches!(self, Self::Database(Damaged { .. }) | Self::Content { .. })
    }

    /// Returns a function for `map_err` that adds the operation and the path to an I/O error.
    pub fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }
}
