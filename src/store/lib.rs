//! Log, state machine, snapshots and metadata, on disk.
//!
//! It must never report an entry as flushed before it is on disk, never apply what the log does not
//! hold durably to a durable checkpoint, and never serve bytes that fail their checksum.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use self::memory::MemorySizes;

pub mod apply;
pub mod awaited_writes;
mod background;
pub mod backup;
mod batch;
pub mod cluster_clock;
pub mod compression;
pub mod corruption;
pub mod db;
pub mod disk;
pub mod disk_space;
pub mod durability;
pub mod etcd_snapshot;
pub mod format;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod history;
pub mod integrity;
mod legacy;
pub mod limits;
pub mod memory;
pub mod metadata;
pub mod migration;
pub mod mvcc;
pub mod offline;
pub mod runtime;
pub mod snapshot;
pub mod state;
pub mod suggest;
#[cfg(any(test, madsim, feature = "simulated-disk"))]
pub mod testing;
pub mod types;
pub mod wal;

/// Longest time for which a change stays in memory alone, by default. After a crash, later changes are applied again
/// from the log.
pub const CHECKPOINT_INTERVAL_MS: u64 = 5_000;

/// Options for opening the state.
#[derive(Clone, Copy, Debug)]
pub struct StorageOptions {
    /// Page cache of the state.
    pub cache_bytes: u64,
    /// Memory taken by changes that are not on disk at which applying waits until they are written.
    pub unsaved_max_bytes: usize,
    /// Memory taken by the changes of one write at which further ones go to a temporary file.
    pub spill_threshold_bytes: usize,
    /// Memory of the events that wait for all watchers.
    pub watch_events_bytes: usize,
    /// Longest time for which a change of the state stays in memory alone.
    pub checkpoint_interval: Duration,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self {
            cache_bytes: MemorySizes::LARGEST.cache_bytes as u64,
            unsaved_max_bytes: MemorySizes::LARGEST.unsaved_bytes,
            spill_threshold_bytes: MemorySizes::LARGEST.spill_threshold_bytes,
            watch_events_bytes: MemorySizes::LARGEST.watch_events_bytes,
            checkpoint_interval: Duration::from_millis(CHECKPOINT_INTERVAL_MS),
        }
    }
}

impl StorageOptions {
    /// Memory taken by changes above which a checkpoint begins early. Twice as much can be applied while it is written.
    fn unsaved_wanted_bytes(&self) -> usize {
        self.unsaved_max_bytes / 3
    }

    fn cache(&self) -> usize {
        usize::try_from(self.cache_bytes).unwrap_or(usize::MAX)
    }
}

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system refused.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// On which file or directory.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// The database as such.
    #[error(transparent)]
    Database(#[from] db::OpenDatabaseError),
    /// A newer Aspen wrote the state.
    #[error("{}: {source}", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format.
        source: mvcc::error::StateError,
    },
    /// The file is a database, but what it holds is damaged or something else.
    #[error(
        "the database {} does not hold a valid Aspen state: {source}. {}",
        path.display(), corruption::what_to_do(disk::parent(path))
    )]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        source: mvcc::error::StateError,
    },
}

impl StorageError {
    /// Whether what is on disk is at fault, and not the way to it.
    pub fn is_damage(&self) -> bool {
        use self::db::OpenDatabaseError::Damaged;
        matches!(self, Self::Database(Damaged { .. }) | Self::Content { .. })
    }

    /// For `map_err`: an I/O error with what was tried, and on what.
    pub fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }
}
