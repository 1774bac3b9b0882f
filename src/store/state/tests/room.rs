//! Snapshots on disks that have no room for them.

use std::sync::atomic::{AtomicU64, Ordering};

use aspen_model::{HistoryPurge, KeyRange, Request, Revision};

use super::*;
use crate::files::disk::{Capacity, SimulatedDisk};
use crate::state::snapshot_builder::SNAPSHOT_ROOM_CHECK_INTERVAL_MS;

const MIB: u64 = 1024 * 1024;

#[tokio::test]
async fn snapshot_is_put_off_until_it_fits_beside_the_last_reserve() {
    let (disk, free) = (Disk::new(), Arc::new(AtomicU64::new(0)));
    let asked = free.clone();
    let probe = move || Ok(Capacity { total_bytes: 64 * MIB, free_bytes: asked.load(Ordering::Relaxed) });
    let space = Arc::new(Space::watch(Box::new(probe), None, Arc::default()).unwrap());
    let mut state = disk.open().within(space);
    let large = "x".repeat(500_000);
    let entries = (0..8).map(|index| entry(index, &put(&format!("k{index}"), &large))).collect();
    apply(&mut state, entries).await;

    // The last reserve is 4 MiB, and so is the state, about.
    for (free_bytes, is_made) in [(0, false), (4 * MIB, false), (5 * MIB, false), (16 * MIB, true)] {
        free.store(free_bytes, Ordering::Relaxed);
        let builder = state.try_create_snapshot_builder(false).await;
        assert_eq!(builder.is_some(), is_made, "{free_bytes} bytes free");
    }

    // Once the keys and their history are gone, the file is as long as before, and the snapshot short.
    let delete = Request::delete(KeyRange::prefix("k"));
    let compact = Request::compact(Revision(10));
    apply(&mut state, vec![entry(8, &delete), entry(9, &compact), entry(10, &Request::new(HistoryPurge {}))])
        .await;
    assert!(state.state.file_bytes().unwrap() > 4 * MIB && state.state.measure_snapshot().unwrap() < MIB);
    free.store(6 * MIB, Ordering::Relaxed);
    assert!(state.try_create_snapshot_builder(false).await.is_some(), "it was measured");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_runs_out_of_room_begins_again_once_there_is_some() {
    let dir = Path::new("/simulated");
    let disk = SimulatedDisk::new(dir, 1);
    let watermarks = Arc::new(Watermarks::default());
    watermarks.set_flushed(Some(u64::MAX - 1));
    let options =
        StorageOptions { checkpoint_interval: Duration::from_secs(3_600), ..StorageOptions::default() };
    let mut state = store::open_on(disk.mount(), dir, options, watermarks).unwrap();
    let large = "v".repeat(256 * 1024);
    for index in 1..=8 {
        apply(&mut state, vec![entry(index, &put(&format!("k{index}"), &large))]).await;
    }
    let first = snapshot(&mut state).await;

    // The space that is asked before has no end: the room goes while the snapshot is written.
    puts(&mut state, 9, 10).await;
    disk.set_capacity(Some(disk.allocated_bytes() + 1024 * 1024));
    let mut builder = state.get_snapshot_builder().await;
    let building = tokio::spawn(async move { builder.build_snapshot().await });
    tokio::time::sleep(3 * Duration::from_millis(SNAPSHOT_ROOM_CHECK_INTERVAL_MS)).await;
    assert!(!building.is_finished(), "it waits, and fails not");
    assert_eq!(state.get_current_snapshot().await.unwrap().unwrap().meta, first.meta);

    disk.set_capacity(None);
    let second = building.await.unwrap().unwrap();
    assert_eq!(second.meta.last_log_id, Some(log_id(9)));
    assert_eq!(value_of(&state, "k"), Some("9".to_owned()));
}

#[tokio::test]
async fn a_checkpoint_needs_no_room_for_a_snapshot_and_a_member_is_told_of_the_room() {
    let disk = Disk::new();
    let probe = || Ok(Capacity { total_bytes: 64 * MIB, free_bytes: 0 });
    let space = Arc::new(Space::watch(Box::new(probe), None, Arc::default()).unwrap());
    let mut state = disk.open().within(space);
    puts(&mut state, 0, 10).await;
    let built = state.checkpoint_builder().build_snapshot().await.unwrap();
    assert_eq!((built.meta.last_log_id, built.snapshot.has_file()), (Some(log_id(9)), false));
    assert_eq!(disk.watermarks.checkpointed(), Some(9));
    let error = state.reader().write_snapshot_if_missing().await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert!(error.to_string().contains("with 0 B free"));
}

#[tokio::test]
async fn a_forced_snapshot_is_the_last_checkpoint_and_takes_no_write() {
    let disk = Disk::new();
    let mut state = disk.open();
    puts(&mut state, 0, 10).await;
    assert!(state.reader().checkpoint().unwrap());
    puts(&mut state, 10, 15).await;
    let built = state.try_create_snapshot_builder(true).await.unwrap().build_snapshot().await.unwrap();
    assert_eq!((built.meta.last_log_id, built.snapshot.has_file()), (Some(log_id(9)), false));
    assert_eq!(disk.watermarks.checkpointed(), Some(9));
}

#[tokio::test]
async fn applying_waits_for_no_checkpoint_when_a_snapshot_begins_on_a_roomy_disk() {
    let disk = Disk::new();
    let mut state = disk.open();
    puts(&mut state, 0, 10).await;
    let mut builder = state.try_create_snapshot_builder(false).await.unwrap();
    assert_eq!(disk.watermarks.checkpointed(), None);
    builder.build_snapshot().await.unwrap();
    assert_eq!(disk.watermarks.checkpointed(), Some(9));
}

#[tokio::test]
async fn backup_copies_compressed_values_and_ends_before_it_fills_the_disk() {
    use futures::TryStreamExt;

    let disk = Disk::new();
    // The last reserve is 4 MiB.
    let probe = || Ok(Capacity { total_bytes: 64 * MIB, free_bytes: 4 * MIB + MIB / 2 });
    let space = Arc::new(Space::watch(Box::new(probe), None, Arc::default()).unwrap());
    let mut state = disk.open().within(space);
    let proposal = crate::apply::compression::encode_compressed(&put("k", &"x".repeat(1_000_000))).unwrap();
    apply(&mut state, vec![Entry::new(log_id(0), EntryPayload::Normal(proposal))]).await;
    let origin = aspen_model::BackupOrigin { cluster_id: None, node_id: NodeId(1), created_ms: 0 };
    let plan = crate::copies::backup::BackupPlan { compresses: false, ..origin.into() };
    state.reader().backup(plan).await.unwrap().stream().try_collect::<Vec<_>>().await.unwrap();

    let proposal = crate::mvcc::encoding::encode_request(&put("plain", &"x".repeat(1_000_000))).unwrap();
    apply(&mut state, vec![Entry::new(log_id(1), EntryPayload::Normal(proposal))]).await;
    let pieces = state.reader().backup(plan).await.unwrap().stream();
    let error = pieces.try_collect::<Vec<_>>().await.map(drop).unwrap_err();
    assert!(error.to_string().contains("the backup was stopped"), "{error}");
}

#[tokio::test]
async fn large_backup_sorts_in_a_second_file_only_if_both_fit() {
    let (disk, (space, free)) = (Disk::new(), full_disk());
    let options = StorageOptions { cache_bytes: MIB / 4, ..StorageOptions::default() };
    let mut state = store::open(disk.dir.path(), options, disk.watermarks.clone()).unwrap();
    let scattered = |index| entry(index, &put(&format!("k{}", index * 7 % 1_000), &format!("{index:1500}")));
    apply(&mut state, (0..1_000).map(scattered).collect()).await;
    state.state.checkpoint().unwrap();
    let origin = BackupOrigin { cluster_id: None, node_id: NodeId(1), created_ms: 0 };
    let mut backups = Vec::new();
    let dir = disk.dir.path().join("snapshots");
    let cases: [(u64, u64, &[bool]); 3] =
        [(8, 8, &[true]), (999, 999, &[true, true]), (999, 8, &[false, true])];
    for (first_free, later_free, expected) in cases {
        free.store(first_free * MIB, Ordering::Relaxed);
        let before = files(&dir);
        let (write, pieces) = state.state.begin_backup(space.clone(), origin.into()).unwrap();
        let created = files(&dir).into_iter().filter(|name| !before.contains(name));
        let created: Vec<_> = created.map(|name| fs::File::open(dir.join(name)).unwrap()).collect();
        free.store(later_free * MIB, Ordering::Relaxed);
        write();
        let mut were_written: Vec<_> =
            created.iter().map(|file| file.metadata().unwrap().len() > 0).collect();
        were_written.sort_unstable();
        assert_eq!(were_written, expected);
        backups.push(pieces.stream().try_collect::<Vec<_>>().await.unwrap().concat());
    }
    assert!(backups.iter().all(|backup| *backup == backups[0]));
}

/// A disk whose last reserve is 4 MiB, and its free bytes.
fn full_disk() -> (Arc<Space>, Arc<AtomicU64>) {
    let free = Arc::new(AtomicU64::new(4 * MIB));
    let asked = free.clone();
    let probe = move || Ok(Capacity { total_bytes: 64 * MIB, free_bytes: asked.load(Ordering::Relaxed) });
    (Arc::new(Space::watch(Box::new(probe), None, Arc::default()).unwrap()), free)
}

#[tokio::test]
async fn admitted_snapshot_stops_at_the_last_reserve() {
    let (disk, (space, free)) = (Disk::new(), full_disk());
    let mut state = disk.open().within(space);
    apply(&mut state, vec![entry(0, &put("k", &"x".repeat(500_000)))]).await;
    assert_eq!(state.state.build_snapshot().unwrap_err().kind(), io::ErrorKind::StorageFull);
    free.store(6 * MIB, Ordering::Relaxed);
    state.state.build_snapshot().unwrap();
}

#[tokio::test(start_paused = true)]
async fn offered_snapshot_finds_space_that_was_freed_a_moment_ago() {
    let (disk, (space, free)) = (Disk::new(), full_disk());
    let health = disk_health::DiskHealth::new(space, Arc::default(), disk.open().reader());
    health.space_for_snapshot(MIB).await.unwrap_err();
    free.store(6 * MIB, Ordering::Relaxed);
    health.space_for_snapshot(MIB).await.unwrap();
}
