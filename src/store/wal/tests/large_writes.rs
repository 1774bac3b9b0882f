//! Segments that are allocated instead of filled with zeros.

use super::*;

/// An entry of this size takes a segment of its own.
const LARGE_BYTES: usize = 60_000;

#[tokio::test]
async fn new_log_with_writes_of_24_kib_is_written_once() {
    const WRITES_COUNT: u64 = 200;
    const ENTRY_BYTES: usize = 24 << 10;
    let disk = simulated_disk();
    let mut log = open_simulated(&disk, Arc::default());
    for index in 0..WRITES_COUNT {
        log.blocking_append([entry(1, index, ENTRY_BYTES)]).await.unwrap();
    }
    log.settle().await;
    let written_bytes = disk.written_bytes();
    let appended_bytes = WRITES_COUNT * ENTRY_BYTES as u64;
    assert!((appended_bytes..2 * appended_bytes).contains(&written_bytes), "{written_bytes} bytes");
}

#[tokio::test]
async fn segment_is_not_filled_in_steps_after_large_writes() {
    let disk = simulated_disk();
    let mut log = open_simulated(&disk, Arc::default());
    log.blocking_append([entry(1, 0, 10 * LARGE_BYTES)]).await.unwrap();
    log.settle().await;
    let (before, steps) = (disk.operations(), 128);
    log.blocking_append([entry(1, 1, steps * (16 << 10))]).await.unwrap();
    let operations = disk.operations() - before;
    assert!(operations < steps as u64 / 2, "{operations} writes and syncs for {steps} steps");
}

#[tokio::test]
async fn large_writes_survive_a_power_cut_at_each_operation() {
    let all: Vec<_> = (0..8).map(|index| entry(1, index, LARGE_BYTES)).collect();
    for cut_at in 1.. {
        let disk = simulated_disk();
        let mut log = open_simulated(&disk, Arc::default());
        log.settle().await;
        disk.cut_power_at(cut_at);
        let mut acknowledged = 0;
        while acknowledged < all.len() && log.blocking_append([all[acknowledged].clone()]).await.is_ok() {
            acknowledged += 1;
        }
        log.settle().await;
        let reopened = open_simulated(&disk.after_power_cut(), Arc::default());
        let found = reopened.reader().try_get_log_entries(..).await.unwrap();
        assert!(found.len() >= acknowledged && all.starts_with(&found), "cut at operation {cut_at}");
        if disk.is_on() {
            assert_eq!(acknowledged, all.len());
            break;
        }
    }
}
