//! Tracks the log indexes up to which the Raft log and the state (the state machine's database) are durable
//! on disk. The log and the state each publish their own index here, and read the other's.
//!
//! # Invariants
//!
//! A durable checkpoint of the state never passes the flushed log, and the log is never purged past a durable
//! checkpoint.

use std::sync::atomic::{AtomicU64, Ordering};

use super::fsync_monitor::SyncMonitor;

/// The pause between two checks of whether the log has been flushed up to a given index. It is a little
/// shorter than an fsync.
pub(crate) const FLUSH_POLL_INTERVAL_MS: u64 = 1;

/// The log indexes up to which the log and the state are on disk. Each is stored plus one, so that 0 means
/// none.
#[derive(Debug, Default)]
pub struct Watermarks {
    flushed: AtomicU64,
    checkpointed: AtomicU64,
    checkpoints: AtomicU64,
    syncs: SyncMonitor,
}

impl Watermarks {
    /// Records that the log is on disk up to and including `index`. A truncation lowers the index.
    pub fn set_flushed(&self, index: Option<u64>) {
        self.flushed.store(count(index), Ordering::Release);
    }

    /// Last log index on disk.
    pub fn flushed(&self) -> Option<u64> {
        self.flushed.load(Ordering::Acquire).checked_sub(1)
    }

    /// Records that the state on disk includes all entries up to and including `index`.
    pub fn set_checkpointed(&self, index: Option<u64>) {
        self.checkpointed.store(count(index), Ordering::Release);
    }

    /// Increments the number of completed checkpoints, which the disk space accounting reads.
    pub fn count_checkpoint(&self) {
        self.checkpoints.fetch_add(1, Ordering::AcqRel);
    }

    /// The number of completed checkpoints.
    pub fn checkpoints(&self) -> u64 {
        self.checkpoints.load(Ordering::Acquire)
    }

    /// Returns the monitor that times the log's and the state's fsyncs, to detect a slow or stalled disk.
    pub fn syncs(&self) -> &SyncMonitor {
        &self.syncs
    }

    /// The last log index that the state's durable checkpoint includes.
    pub fn checkpointed(&self) -> Option<u64> {
        self.checkpointed.load(Ordering::Acquire).checked_sub(1)
    }
}

fn count(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}
