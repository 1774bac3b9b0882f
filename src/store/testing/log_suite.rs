//! openraft's own suite over the log and the state machine, and over a disk that is slow and out of order.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::Stream;
use openraft::alias::SnapshotOf;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::disk::Disorder;
use crate::StorageOptions;
use crate::copies::snapshot::SnapshotData;
use crate::files::disk::{Disk, RealDisk, SimulatedDisk};
use crate::files::durability::watermarks::Watermarks;
use crate::state::{SnapshotBuilder, StateMachine, store};
use crate::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::wal::{DiskLog, LOG_DIR};

type StorageError = openraft::StorageError<TypeConfig>;

fn open(disk: &Arc<dyn Disk>, dir: &Path) -> (DiskLog, WithFiles) {
    let (seen_by_log, seen_by_state) = (Arc::new(Watermarks::default()), Arc::new(Watermarks::default()));
    let log = DiskLog::open_on(disk.clone(), &dir.join(LOG_DIR), seen_by_log.clone()).unwrap();
    let options = StorageOptions {
        cache_bytes: 1 << 20,
        checkpoint_interval: Duration::from_secs(600),
        ..StorageOptions::default()
    };
    let state = store::open_on(disk.clone(), dir, options, seen_by_state.clone()).unwrap();
    // The suite applies what it never appends and purges what it never applies, which no node does:
    // each side is told that the other is far ahead.
    seen_by_state.set_flushed(Some(u64::MAX - 1));
    seen_by_log.set_checkpointed(Some(u64::MAX - 1));
    (log, WithFiles(state))
}

/// A state whose forced snapshots are files. A node gets its last checkpoint instead, but the suite forces
/// snapshots of entries that are in no checkpoint, and installs them elsewhere.
struct WithFiles(StateMachine);

impl RaftStateMachine<TypeConfig> for WithFiles {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        self.0.apply(entries).await
    }

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied_state().await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if force {
            Some(self.0.get_snapshot_builder().await)
        } else {
            self.0.try_create_snapshot_builder(false).await
        }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        self.0.install_snapshot(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotData>>> {
        self.0.get_current_snapshot().await
    }
}

struct OnDisk;

impl StoreBuilder<TypeConfig, DiskLog, WithFiles, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, DiskLog, WithFiles), StorageError> {
        let dir = TempDir::new().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let (log, state) = open(&disk, dir.path());
        Ok((dir, log, state))
    }
}

/// On disks whose operations give way to one another at random, and that write in any order.
#[derive(Clone, Default)]
struct SlowDisk {
    disks: Arc<Mutex<Vec<SimulatedDisk>>>,
}

impl StoreBuilder<TypeConfig, DiskLog, WithFiles> for SlowDisk {
    async fn build(&self) -> Result<((), DiskLog, WithFiles), StorageError> {
        let dir = Path::new("/node");
        let mut disks = self.disks.lock().unwrap();
        let disk = SimulatedDisk::new(dir, disks.len() as u64);
        disk.delay_operations();
        disks.push(disk.clone());
        drop(disks);
        let (log, state) = open(&disk.mount(), dir);
        Ok(((), log, state))
    }
}

#[tokio::test]
async fn the_stores_on_a_disk_that_reorders_and_delays_pass_the_suite_of_openraft() {
    let slow = SlowDisk::default();
    Suite::test_all(slow.clone()).await.unwrap();
    let disorder: Vec<Disorder> = slow.disks.lock().unwrap().iter().map(SimulatedDisk::disorder).collect();
    let (delays, inversions) =
        disorder.iter().fold((0, 0), |sum, disk| (sum.0 + disk.delays, sum.1 + disk.inversions));
    assert!(delays > 0 && inversions > 0, "{delays} delays, {inversions} inversions");
}

#[tokio::test]
async fn the_stores_on_disk_pass_the_suite_of_openraft() {
    Suite::test_all(OnDisk).await.unwrap();
}
