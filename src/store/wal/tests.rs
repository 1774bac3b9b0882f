//! The log on disk: durability, order, damage, and what a reader may see.

mod damage;
mod large_writes;
mod model;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aspen_model::{NodeId, limits};
use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log_id;
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

use super::*;
use crate::files::disk::SimulatedDisk;
use crate::files::durability::fsync_monitor::SyncedFile;
use crate::types::Proposal;

/// What tests know of the log's writer.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// Changes that were queued.
    sent: u64,
    /// Changes that were written when the writer last had nothing to do.
    settled: Option<u64>,
    /// Syncs of entries, votes or ids since the log was opened.
    syncs: u64,
}

impl Observed {
    pub(super) fn count_sent(&mut self) {
        self.sent += 1;
    }

    pub(super) fn count_sync(&mut self) {
        self.syncs += 1;
    }
}

impl Shared {
    pub(super) fn tell_settled(&self, handled: u64) {
        self.lock().observed.settled = Some(handled);
        self.drained.notify_waiters();
    }
}

impl DiskLog {
    fn syncs(&self) -> u64 {
        self.shared.lock().observed.syncs
    }

    /// Waits until the log leaves the disk alone, because it has nothing to do or has failed.
    pub(crate) async fn settle(&self) {
        loop {
            let told = self.shared.drained.notified();
            {
                let state = self.shared.lock();
                if state.observed.settled == Some(state.observed.sent) || state.failure.is_some() {
                    return;
                }
            }
            told.await;
        }
    }
}

fn id(term: u64, index: u64) -> LogId {
    log_id::<TypeConfig>(term, NodeId(1), index)
}

fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    Entry::new_normal(id(term, index), Proposal(Bytes::from(vec![b'x'; bytes])))
}

fn entries(term: u64, indexes: std::ops::Range<u64>) -> Vec<Entry> {
    indexes.map(|index| entry(term, index, 100)).collect()
}

/// A data directory whose log can be opened again and again.
struct Dir(TempDir);

impl Dir {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("raft-log")
    }

    fn open(&self) -> (DiskLog, Arc<Watermarks>) {
        let watermarks = Arc::new(Watermarks::default());
        (open_at(&self.path(), Arc::clone(&watermarks)).unwrap(), watermarks)
    }
}

fn open_at(path: &Path, watermarks: Arc<Watermarks>) -> Result<DiskLog, OpenLogError> {
    DiskLog::open(path, watermarks)
}

fn simulated_disk() -> SimulatedDisk {
    SimulatedDisk::new("/node", 1)
}

fn open_simulated(disk: &SimulatedDisk, watermarks: Arc<Watermarks>) -> DiskLog {
    let path = Path::new("/node").join(LOG_DIR);
    DiskLog::open_on(disk.mount(), &path, watermarks).unwrap()
}

async fn indexes(log: &DiskLog) -> Vec<u64> {
    let entries = log.reader().try_get_log_entries(..).await.unwrap();
    entries.iter().map(|entry| entry.log_id.index).collect()
}

/// Forgets the tail, so that reads must go to disk.
fn drop_tail(log: &DiskLog) {
    let mut state = log.shared.lock();
    state.view.shrink_tail(0, None);
    assert_eq!(state.view.tail_bytes(), 0, "everything is on disk");
}

#[tokio::test]
async fn a_failed_check_of_the_writer_raises_the_alarm_and_is_no_corruption() {
    let dir = Dir::new();
    let (mut log, _) = dir.open();
    log.blocking_append(entries(1, 0..3)).await.unwrap();
    {
        // The view gets an entry that the writer never sees, so the next write is out of order.
        let mut state = log.shared.lock();
        state.view.append(&entries(1, 3..4)).unwrap();
        state.send(LogChange::Purge { to: id(1, 0) });
    }
    let alarm = log.alarm();
    let fault = tokio::time::timeout(std::time::Duration::from_secs(30), alarm.raised()).await.unwrap();
    assert!(fault.problem.contains("changes reach the disk in the view's order"), "{fault}");
    assert!(!fault.is_corruption());
    // The check has poisoned the log's lock, which must not make the drop panic too.
    assert!(log.shared.state.is_poisoned());
    drop(log);
}

#[tokio::test]
async fn vote_entries_and_committed_survive_a_clean_restart() {
    let dir = Dir::new();
    let (mut log, watermarks) = dir.open();
    let vote = Vote::new_committed(3, NodeId(1));
    log.save_vote(&vote).await.unwrap();
    log.blocking_append(entries(3, 0..20)).await.unwrap();
    log.save_committed(Some(id(3, 17))).await.unwrap();
    assert_eq!(watermarks.flushed(), Some(19));
    drop(log);

    let (mut log, watermarks) = dir.open();
    assert_eq!(log.reader().read_vote().await.unwrap(), Some(vote));
    assert_eq!(log.read_committed().await.unwrap(), Some(id(3, 17)));
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(3, 19)));
    assert_eq!(log.reader().try_get_log_entries(..).await.unwrap(), entries(3, 0..20));
    assert_eq!(watermarks.flushed(), Some(19));
}

#[tokio::test]
async fn entries_are_readable_before_and_reported_only_after_they_are_on_disk() {
    let disk = simulated_disk();
    let watermarks = Arc::new(Watermarks::default());
    let mut log = open_simulated(&disk, Arc::clone(&watermarks));
    disk.hold_syncs(LOG_DIR);
    let (flushed, mut on_flush) = TypeConfig::oneshot();
    log.append(entries(1, 0..3), IOFlushed::signal(flushed)).await.unwrap();
    assert_eq!(indexes(&log).await, [0, 1, 2]);

    assert!(disk.wait_for_held_sync());
    assert!(on_flush.try_recv().is_err(), "the disk has not answered yet");
    assert_eq!(watermarks.flushed(), None);

    disk.release_syncs();
    on_flush.await.unwrap().unwrap();
    assert_eq!(watermarks.flushed(), Some(2));
    let copy = open_simulated(&disk.after_power_cut(), Arc::default());
    assert_eq!(indexes(&copy).await, [0, 1, 2]);
}

#[tokio::test]
async fn a_vote_is_on_disk_when_the_call_returns() {
    let disk = simulated_disk();
    let mut log = open_simulated(&disk, Arc::default());
    let vote = Vote::new(7, NodeId(2));
    log.save_vote(&vote).await.unwrap();
    let copy = open_simulated(&disk.after_power_cut(), Arc::default());
    assert_eq!(copy.reader().read_vote().await.unwrap(), Some(vote));
}

#[tokio::test]
async fn appends_that_gather_share_a_sync() {
    let disk = simulated_disk();
    let mut log = open_simulated(&disk, Arc::default());
    disk.hold_syncs(LOG_DIR);
    let mut waiting = Vec::new();
    for index in 0..100 {
        let (flushed, on_flush) = TypeConfig::oneshot();
        log.append([entry(1, index, 10)], IOFlushed::signal(flushed)).await.unwrap();
        waiting.push(on_flush);
    }
    assert!(disk.wait_for_held_sync());
    disk.release_syncs();
    for on_flush in waiting {
        on_flush.await.unwrap().unwrap();
    }
    assert!(log.syncs() <= 2, "{} syncs for 100 appends", log.syncs());
}

#[tokio::test]
async fn a_failed_write_reaches_all_who_wait_and_all_who_come() {
    let disk = simulated_disk();
    let watermarks = Arc::new(Watermarks::default());
    let mut log = open_simulated(&disk, Arc::clone(&watermarks));
    log.blocking_append(entries(1, 0..3)).await.unwrap();
    disk.hold_syncs(LOG_DIR);
    let mut waiting = Vec::new();
    for index in 3..10 {
        let (flushed, on_flush) = TypeConfig::oneshot();
        log.append([entry(1, index, 10)], IOFlushed::signal(flushed)).await.unwrap();
        waiting.push(on_flush);
    }
    assert!(disk.wait_for_held_sync());
    disk.fail_syncs(LOG_DIR);
    for on_flush in waiting {
        let error = on_flush.await.unwrap().unwrap_err().to_string();
        assert!(error.contains("input/output error") && error.contains("restart the node"), "{error}");
    }

    disk.release_syncs();
    assert!(log.append(entries(1, 10..11), IOFlushed::noop()).await.is_err());
    assert!(log.save_vote(&Vote::new(2, NodeId(1))).await.is_err());
    assert!(log.truncate_after(None).await.is_err());
    assert!(log.purge(id(1, 2)).await.is_err());
    assert!(log.save_committed(Some(id(1, 2))).await.is_err());
    assert!(log.reader().try_get_log_entries(..).await.is_err());
    assert_eq!(watermarks.flushed(), Some(2));
}

/// An append may be larger than a transaction, and then the disk holds its pieces one after the other.
#[tokio::test]
async fn an_append_in_pieces_counts_as_flushed_piece_by_piece() {
    const PIECES: u64 = 5;
    let piece = BATCH_MAX_BYTES - 1_000;
    let mut syncs_seen = Vec::new();
    for cut_after in 1.. {
        let disk = simulated_disk();
        let watermarks = Arc::new(Watermarks::default());
        let mut log = open_simulated(&disk, Arc::clone(&watermarks));
        log.blocking_append(entries(1, 0..1)).await.unwrap();
        log.settle().await;
        let syncs = log.syncs();
        disk.cut_power_at(cut_after);
        let (flushed, on_flush) = TypeConfig::oneshot();
        let large = (1..=PIECES).map(|index| entry(1, index, piece));
        log.append(large, IOFlushed::signal(flushed)).await.unwrap();
        // A quorum has it all before this disk does.
        log.save_committed(Some(id(1, PIECES))).await.ok();
        let all_of_it = on_flush.await.unwrap();
        let (flushed, syncs) = (watermarks.flushed(), log.syncs() - syncs);
        drop(log);

        disk.restore_power();
        let mut log = open_simulated(&disk, Arc::default());
        let last = log.get_log_state().await.unwrap().last_log_id.map(|last| last.index);
        assert!(
            flushed <= last,
            "cut {cut_after}: {flushed:?} counts as flushed, and the log ends at {last:?}"
        );
        assert!(log.read_committed().await.unwrap().map(|committed| committed.index) <= last);
        syncs_seen.push(syncs);
        if all_of_it.is_ok() {
            assert_eq!(last, Some(PIECES));
            break;
        }
    }
    assert!(syncs_seen.iter().any(|syncs| (1..PIECES).contains(syncs)), "{syncs_seen:?}");
}

#[tokio::test]
async fn committed_rides_along_and_is_never_ahead_of_the_entries() {
    let disk = simulated_disk();
    let mut log = open_simulated(&disk, Arc::default());
    log.blocking_append(entries(1, 0..3)).await.unwrap();
    let syncs = log.syncs();
    log.save_committed(Some(id(1, 1))).await.unwrap();
    log.blocking_append(entries(1, 3..4)).await.unwrap();
    assert_eq!(log.syncs(), syncs + 1, "no sync of its own");
    let mut copy = open_simulated(&disk.after_power_cut(), Arc::default());
    assert_eq!(copy.read_committed().await.unwrap(), Some(id(1, 1)));

    // A quorum may commit what this disk does not hold yet.
    disk.hold_syncs(LOG_DIR);
    log.append(entries(1, 4..6), IOFlushed::noop()).await.unwrap();
    assert!(disk.wait_for_held_sync());
    log.append(entries(1, 6..8), IOFlushed::noop()).await.unwrap();
    log.save_committed(Some(id(1, 7))).await.unwrap();
    let mut copy = open_simulated(&disk.after_power_cut(), Arc::default());
    assert_eq!(copy.read_committed().await.unwrap(), Some(id(1, 1)));
    disk.release_syncs();
}

#[tokio::test]
async fn committed_is_written_when_nothing_else_is() {
    let disk = simulated_disk();
    let mut log = open_simulated(&disk, Arc::default());
    log.blocking_append(entries(1, 0..3)).await.unwrap();
    let syncs = log.syncs();
    log.save_committed(Some(id(1, 2))).await.unwrap();
    let deadline = 10 * queue::CHORES_INTERVAL;
    tokio::time::timeout(deadline, async {
        loop {
            let told = log.shared.drained.notified();
            if log.syncs() > syncs {
                return;
            }
            told.await;
        }
    })
    .await
    .unwrap();
    let mut copy = open_simulated(&disk.after_power_cut(), Arc::default());
    assert_eq!(copy.read_committed().await.unwrap(), Some(id(1, 2)));
}

#[tokio::test]
async fn what_was_cut_off_is_not_read_back_while_the_disk_lags() {
    let disk = simulated_disk();
    let watermarks = Arc::new(Watermarks::default());
    let mut log = open_simulated(&disk, Arc::clone(&watermarks));
    log.blocking_append(entries(1, 0..10)).await.unwrap();
    drop_tail(&log);
    disk.hold_syncs(LOG_DIR);
    {
        let mut truncation = std::pin::pin!(log.truncate_after(Some(id(1, 4))));
        assert!(futures::poll!(&mut truncation).is_pending());
        assert_eq!(watermarks.flushed(), Some(4), "lowered before the disk is asked");
    }
    assert!(disk.wait_for_held_sync());
    assert_eq!(indexes(&log).await, [0, 1, 2, 3, 4]);
    log.append(entries(2, 5..7), IOFlushed::noop()).await.unwrap();
    let read = log.reader().try_get_log_entries(3..100).await.unwrap();
    assert_eq!(read, [entries(1, 3..5), entries(2, 5..7)].concat());
    disk.release_syncs();
    log.save_vote(&Vote::new(2, NodeId(1))).await.unwrap();
    assert_eq!(watermarks.flushed(), Some(6));
}

#[tokio::test]
async fn a_purge_goes_no_further_than_the_state_on_disk() {
    let dir = Dir::new();
    let (mut log, watermarks) = dir.open();
    log.blocking_append(entries(1, 0..10)).await.unwrap();
    log.purge(id(1, 5)).await.unwrap();
    assert_eq!(indexes(&log).await.len(), 10, "no state is on disk");
    watermarks.set_checkpointed(Some(3));
    log.purge(id(1, 5)).await.unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, Some(id(1, 3)));
    assert!(log.purge(id(2, 30)).await.is_err(), "the log would begin past the state");

    watermarks.set_checkpointed(Some(30));
    log.purge(id(2, 30)).await.unwrap();
    log.settle().await;
    assert_eq!(watermarks.flushed(), Some(30));
    log.blocking_append(entries(2, 31..33)).await.unwrap();
    drop(log);
    let (log, _) = dir.open();
    assert_eq!(indexes(&log).await, [31, 32]);
}

#[tokio::test]
async fn a_purge_does_not_wait_for_the_disk() {
    let disk = simulated_disk();
    let watermarks = Arc::new(Watermarks::default());
    let mut log = open_simulated(&disk, Arc::clone(&watermarks));
    log.blocking_append(entries(1, 0..10)).await.unwrap();
    watermarks.set_checkpointed(Some(9));
    disk.hold_syncs(LOG_DIR);
    log.append(entries(1, 10..12), IOFlushed::noop()).await.unwrap();
    assert!(disk.wait_for_held_sync());
    {
        let mut purge = std::pin::pin!(log.purge(id(1, 5)));
        assert!(futures::poll!(&mut purge).is_ready());
    }
    assert_eq!(indexes(&log).await, (6..12).collect::<Vec<_>>());
    disk.release_syncs();
    drop(log);
    assert_eq!(indexes(&open_simulated(&disk, Arc::default())).await, (6..12).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_removal_that_hangs_is_seen_as_a_disk_that_hangs() {
    let disk = simulated_disk();
    let watermarks = Arc::new(Watermarks::default());
    let mut log = open_simulated(&disk, Arc::clone(&watermarks));
    log.blocking_append((0..600).map(|index| entry(1, index, 300))).await.unwrap();
    watermarks.set_checkpointed(Some(599));
    log.settle().await;
    disk.hold_removals();
    log.purge(id(1, 599)).await.unwrap();
    assert!(disk.wait_for_held_sync());
    let hangs = watermarks.syncs().in_progress(std::time::Instant::now());
    assert_eq!(hangs.map(|(file, _)| file), Some(SyncedFile::Log));
    disk.release_syncs();
}

#[tokio::test]
async fn a_segment_that_a_write_waits_for_is_not_synced_in_steps() {
    let disk = simulated_disk();
    let mut log = open_simulated(&disk, Arc::default());
    log.settle().await;
    let (before, steps) = (disk.operations(), 128);
    log.blocking_append([entry(1, 0, steps * (16 << 10))]).await.unwrap();
    let operations = disk.operations() - before;
    assert!(operations < steps as u64 * 3 / 2, "{operations} writes and syncs for {steps} steps");
    assert_eq!(indexes(&open_simulated(&disk.after_power_cut(), Arc::default())).await, [0]);
}

/// Lengths of the log's files.
fn segments(dir: &Path) -> Vec<u64> {
    let files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().metadata().unwrap().len());
    files.collect()
}

#[tokio::test]
async fn purged_segments_are_used_again_and_the_log_does_not_grow() {
    const ROUND: u64 = 500;
    let dir = Dir::new();
    let (mut log, watermarks) = dir.open();
    watermarks.set_checkpointed(Some(u64::MAX - 1));
    let mut lengths = Vec::new();
    for from in (0..20 * ROUND).step_by(500) {
        log.blocking_append((from..from + ROUND).map(|index| entry(1, index, 300))).await.unwrap();
        log.purge(id(1, from + ROUND - 10)).await.unwrap();
        log.settle().await;
        lengths.push(segments(&dir.path()));
        assert_eq!(indexes(&log).await, (from + ROUND - 9..from + ROUND).collect::<Vec<_>>());
    }
    let bytes = |lengths: &Vec<u64>| lengths.iter().sum::<u64>();
    assert!(lengths.iter().skip(2).all(|now| bytes(now) <= 4 * 300 * ROUND), "{lengths:?}");
    drop(log);
    let (log, _) = dir.open();
    assert_eq!(indexes(&log).await.len(), 9);
}

#[tokio::test]
async fn entry_that_is_longer_than_a_segment_gets_one_of_its_own() {
    let dir = Dir::new();
    let (mut log, _) = dir.open();
    let mut all = Vec::new();
    for index in 0..6 {
        all.push(entry(1, index, if index % 2 == 0 { 10 } else { 900_000 }));
        log.blocking_append([all[all.len() - 1].clone()]).await.unwrap();
    }
    drop_tail(&log);
    assert_eq!(log.reader().try_get_log_entries(..).await.unwrap(), all);
    drop(log);
    assert_eq!(dir.open().0.reader().try_get_log_entries(..).await.unwrap(), all);
}

#[tokio::test]
async fn reader_is_not_disturbed_by_a_purge_and_what_is_written_behind_it() {
    let dir = Dir::new();
    let (mut log, watermarks) = dir.open();
    watermarks.set_checkpointed(Some(u64::MAX - 1));
    let written: Vec<Entry> = (0..400).map(|index| entry(1, index, 300)).collect();
    log.blocking_append(written.clone()).await.unwrap();
    let held = log.shared.lock().catalog.locations(&(0..400), usize::MAX);
    log.purge(id(1, 399)).await.unwrap();
    for from in (400..4_000).step_by(400) {
        log.blocking_append(entries(2, from..from + 400)).await.unwrap();
        log.purge(id(2, from + 399)).await.unwrap();
    }
    assert_eq!(index::read(&held).unwrap(), written);
}

#[tokio::test]
async fn a_limited_read_of_what_was_purged_is_refused() {
    let dir = Dir::new();
    let (mut log, watermarks) = dir.open();
    log.blocking_append(entries(1, 0..20)).await.unwrap();
    watermarks.set_checkpointed(Some(19));
    log.purge(id(1, 9)).await.unwrap();
    let mut reader = log.reader();
    for (start, end) in [(5, 15), (5, 10), (0, 3)] {
        let error = reader.limited_get_log_entries(start, end).await.unwrap_err().to_string();
        assert!(error.contains(&format!("entry {start} was purged")), "{error}");
    }
    assert_eq!(reader.limited_get_log_entries(10, 12).await.unwrap(), entries(1, 10..12));
    assert_eq!(reader.limited_get_log_entries(3, 3).await.unwrap(), [], "nothing was asked for");
}

#[tokio::test]
async fn a_limited_read_takes_a_bounded_share() {
    let dir = Dir::new();
    let (mut log, _) = dir.open();
    let large = limits::APPEND_BATCH_MAX_BYTES / 3 + 1;
    let all: Vec<Entry> = (0..12).map(|index| entry(1, index, large)).collect();
    log.blocking_append(all.clone()).await.unwrap();
    for from_disk in [false, true] {
        if from_disk {
            drop_tail(&log);
        }
        let mut reader = log.reader();
        let read = reader.limited_get_log_entries(2, 12).await.unwrap();
        assert_eq!(read, all[2..4], "two fit, three do not");
    }
    let too_large = entry(1, 12, limits::APPEND_BATCH_MAX_BYTES + 1);
    log.blocking_append([too_large.clone()]).await.unwrap();
    assert_eq!(log.reader().limited_get_log_entries(12, 13).await.unwrap(), [too_large], "one at least");
}

#[tokio::test]
async fn the_tail_is_bounded_and_the_rest_comes_from_disk() {
    let dir = Dir::new();
    let (mut log, _) = dir.open();
    let count = (MemorySizes::LARGEST.log_tail_bytes / (1 << 20) + 4) as u64;
    log.blocking_append((0..count).map(|index| entry(1, index, 1 << 20))).await.unwrap();
    assert!(log.shared.lock().view.tail_bytes() <= MemorySizes::LARGEST.log_tail_bytes);
    assert_eq!(indexes(&log).await, (0..count).collect::<Vec<_>>());
}
