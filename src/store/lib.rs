//! Log, state machine, snapshots and metadata, on disk.
//!
//! It must never report an entry as flushed before it is on disk, never apply what the log does not
//! hold durably to a durable checkpoint, and never serve bytes that fail their checksum.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

mod admissions;
pub mod apply;
mod audit;
pub mod auth;
mod backend_locks;
pub mod backup;
mod batch;
mod blocks;
mod checked_file;
pub mod damage;
pub mod database;
#[cfg(any(test, feature = "simulated-disk"))]
#[path = "../../tests/units/store/digest.rs"]
pub mod digest;
pub mod disk;
pub mod encoding;
pub mod foreign;
pub mod found;
#[cfg(any(test, feature = "fuzzing"))]
#[path = "../../tests/units/store/fuzzing.rs"]
pub mod fuzzing;
pub mod gap;
mod head;
pub mod lease_clock;
pub mod legacy;
pub mod listing;
pub mod log_disk;
#[cfg(any(test, feature = "simulated-disk"))]
#[path = "../../tests/units/store/log_mem.rs"]
pub mod log_mem;
mod log_view;
pub mod metadata;
mod overlay;
mod pace;
mod periodic;
#[cfg(madsim)]
#[path = "../../tests/units/store/planted.rs"]
pub mod planted;
pub mod pressure;
pub mod progress;
mod read;
pub mod recover;
pub mod repair;
pub mod rollback;
pub mod runtime;
pub mod scrub;
pub mod sealed;
pub mod snapshot;
pub mod space;
pub mod state;
mod state_check;
pub mod state_disk;
pub mod syncs;
pub mod tables;
pub mod types;
pub mod verify;
pub mod watch;

#[cfg(test)]
#[path = "../../tests/units/store/log_suite.rs"]
mod log_suite;
#[cfg(test)]
#[path = "../../tests/units/store/power_cuts/mod.rs"]
mod power_cuts;

/// Page cache of the state, by default.
pub const CACHE_DEFAULT_BYTES: u64 = 128 * 1024 * 1024;

/// Longest time for which a change stays in memory alone, by default. After a crash, later changes are applied again
/// from the log.
pub const CHECKPOINT_INTERVAL_MS: u64 = 5_000;

/// Options for opening the state.
#[derive(Clone, Copy, Debug)]
pub struct StorageOptions {
    /// Page cache of the state.
    pub cache_bytes: u64,
    /// Longest time for which a change of the state stays in memory alone.
    pub checkpoint_interval: Duration,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self {
            cache_bytes: CACHE_DEFAULT_BYTES,
            checkpoint_interval: Duration::from_millis(CHECKPOINT_INTERVAL_MS),
        }
    }
}

impl StorageOptions {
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
    Database(#[from] database::OpenDatabaseError),
    /// A newer Aspen wrote the state.
    #[error("{}: {source}", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format.
        source: tables::StateError,
    },
    /// The file is a database, but what it holds is damaged or something else.
    #[error(
        "the database {} does not hold Aspen's state: {source}. {}",
        path.display(), damage::WHAT_TO_DO
    )]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        source: tables::StateError,
    },
}

impl StorageError {
    /// Whether what is on disk is at fault, and not the way to it.
    pub fn is_damage(&self) -> bool {
        use database::OpenDatabaseError::Damaged;
        matches!(self, Self::Database(Damaged { .. }) | Self::Content { .. })
    }

    /// For `map_err`: an I/O error with what was tried, and on what.
    pub fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }
}
