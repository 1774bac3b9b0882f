//! Log and state of one node on a simulated disk, opened as a node opens them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::StorageOptions;
use crate::files::disk::SimulatedDisk;
use crate::files::durability::watermarks::Watermarks;
use crate::state::{StateMachine, store};
use crate::wal::{DiskLog, LOG_DIR};

/// Small, so that pages which are not committed yet reach the disk as well.
const CACHE_BYTES: u64 = 256 * 1024;

pub(super) struct Store {
    pub(super) log: DiskLog,
    pub(super) state: StateMachine,
    pub(super) watermarks: Arc<Watermarks>,
}

pub(super) fn dir() -> PathBuf {
    PathBuf::from("/node")
}

pub(super) fn snapshot_dir() -> PathBuf {
    dir().join("snapshots")
}

impl Store {
    /// Opens both files. Checkpoints are made by the caller alone.
    pub(super) fn open(disk: &SimulatedDisk) -> Result<Self, String> {
        let watermarks = Arc::new(Watermarks::default());
        let mount = disk.mount();
        let log = DiskLog::open_on(mount.clone(), &dir().join(LOG_DIR), watermarks.clone())
            .map_err(|error| error.to_string())?;
        // What comes next must not depend on how far the log's thread is.
        futures::executor::block_on(log.settle());
        let options = StorageOptions {
            cache_bytes: CACHE_BYTES,
            checkpoint_interval: Duration::from_secs(3_600),
            ..StorageOptions::default()
        };
        let state =
            store::open_on(mount, &dir(), options, watermarks.clone()).map_err(|error| error.to_string())?;
        Ok(Self { log, state, watermarks })
    }
}
