//! Files that are not what was written, and ends that a power cut has torn.

use std::fs;

use super::*;
use crate::files::corruption::what_to_do;
use crate::wal::verify::VerifiedLog;

/// Twenty entries, each in a write of its own, in one segment.
async fn filled() -> Dir {
    let dir = Dir::new();
    let (mut log, _) = dir.open();
    log.save_vote(&Vote::new_committed(1, NodeId(1))).await.unwrap();
    for index in 0..20 {
        log.blocking_append([entry(1, index, 100)]).await.unwrap();
    }
    drop(log);
    dir
}

fn first_segment(dir: &Dir) -> PathBuf {
    dir.path().join("1.segment")
}

/// Where the entry of an index is in its segment.
fn location(dir: &Dir, index: u64) -> u64 {
    let (log, _) = dir.open();
    let locations = log.shared.lock().catalog.locations(&(index..index + 1), usize::MAX);
    locations[0].1[0].range().start
}

fn flip(path: &Path, at: u64) {
    let mut bytes = fs::read(path).unwrap();
    bytes[usize::try_from(at).unwrap()] ^= 4;
    fs::write(path, bytes).unwrap();
}

fn refusal(dir: &Dir) -> String {
    let error = open_at(&dir.path(), Arc::default()).unwrap_err().to_string();
    assert!(
        error.contains("raft-log") && error.ends_with(&what_to_do(dir.path().parent().unwrap())),
        "{error}"
    );
    error
}

/// What a check of the stopped log finds, a line for each.
fn findings(dir: &Dir) -> String {
    match VerifiedLog::of(&dir.path()) {
        Ok(_) => String::new(),
        Err(damage) => damage.iter().map(|damage| format!("{damage}\n")).collect(),
    }
}

#[tokio::test]
async fn a_flipped_bit_in_any_entry_is_noticed_at_open_also_in_the_last() {
    for index in [0, 10, 19] {
        let dir = filled().await;
        let at = location(&dir, index);
        flip(&first_segment(&dir), at + 50);
        let error = refusal(&dir);
        assert!(error.contains(&format!("1.segment, offset {at}, is corrupt")), "{error}");
        assert_eq!(findings(&dir).lines().count(), 1, "{}", findings(&dir));
    }
}

#[tokio::test]
async fn a_flipped_bit_is_noticed_when_an_entry_is_read() {
    let dir = filled().await;
    let at = location(&dir, 7);
    let (log, _) = dir.open();
    flip(&first_segment(&dir), at + 50);
    let mut reader = log.reader();
    assert_eq!(reader.try_get_log_entries(0..7).await.unwrap().len(), 7);
    let error = reader.try_get_log_entries(0..12).await.unwrap_err().to_string();
    assert!(error.contains(&format!("1.segment, offset {at}, is corrupt")), "{error}");
    assert!(log.alarm().get().unwrap().is_corruption());
    assert!(reader.limited_get_log_entries(0, 12).await.is_err());
}

#[tokio::test]
async fn a_check_names_each_damaged_write() {
    let dir = filled().await;
    assert_eq!(findings(&dir), "");
    let locations = [5, 7, 12].map(|index| location(&dir, index));
    locations.iter().for_each(|at| flip(&first_segment(&dir), at + 50));
    let found = findings(&dir);
    assert_eq!(found.lines().count(), 3, "{found}");
    assert!(locations.iter().all(|at| found.contains(&format!("offset {at},"))), "{found}");
}

/// Several segments, and each of them lost, cut or foreign.
#[tokio::test]
async fn a_segment_that_is_missing_or_no_segment_any_more_is_noticed() {
    let dir = Dir::new();
    let (mut log, _) = dir.open();
    log.save_vote(&Vote::new_committed(1, NodeId(1))).await.unwrap();
    for from in (0..600).step_by(20) {
        log.blocking_append((from..from + 20).map(|index| entry(1, index, 300))).await.unwrap();
    }
    let last = log.shared.lock().catalog.last_segment().path.clone();
    drop(log);
    let mut files: Vec<PathBuf> =
        fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    let needed = files.iter().position(|path| *path == last).unwrap() + 1;
    assert!(needed > 2, "{files:?}");
    for path in &files[..needed] {
        let whole = fs::read(path).unwrap();
        let harms: [&dyn Fn(); 6] = [
            &|| fs::remove_file(path).unwrap(),
            &|| fs::write(path, b"").unwrap(),
            &|| fs::write(path, &whole[..100]).unwrap(),
            &|| fs::write(path, &whole[..whole.len() / 2]).unwrap(),
            &|| fs::write(path, vec![42; whole.len()]).unwrap(),
            &|| flip(path, 13),
        ];
        for (number, harm) in harms.into_iter().enumerate() {
            harm();
            let error = refusal(&dir);
            let names = if number == 0 { "raft-log is corrupt" } else { &*path.to_string_lossy() };
            assert!(error.contains(names), "{number}, {}: {error}", path.display());
            assert!(!findings(&dir).is_empty());
            fs::write(path, &whole).unwrap();
        }
    }
    assert_eq!(findings(&dir), "");
    assert_eq!(indexes(&dir.open().0).await.len(), 600);
}

#[tokio::test]
async fn damage_of_a_file_that_is_not_used_yet_is_harmless_and_the_file_is_kept() {
    let dir = filled().await;
    let (log, _) = dir.open();
    log.settle().await;
    drop(log);
    let next = dir.path().join("2.segment");
    fs::write(&next, b"something else").unwrap();
    let (mut log, _) = dir.open();
    assert_eq!(fs::read(next.with_extension("damaged")).unwrap(), b"something else");
    log.blocking_append((20..600).map(|index| entry(1, index, 300))).await.unwrap();
    drop(log);
    assert_eq!(indexes(&dir.open().0).await.len(), 600);
}

#[tokio::test]
async fn damage_of_a_purged_segment_is_harmless() {
    let dir = Dir::new();
    let (mut log, watermarks) = dir.open();
    log.blocking_append((0..600).map(|index| entry(1, index, 300))).await.unwrap();
    watermarks.set_checkpointed(Some(599));
    log.settle().await;
    log.purge(id(1, 598)).await.unwrap();
    log.settle().await;
    let last = log.shared.lock().catalog.last_segment().path.clone();
    drop(log);
    let mut purged = 0;
    for file in fs::read_dir(dir.path()).unwrap() {
        let path = file.unwrap().path();
        if path != last {
            purged += u32::from(fs::read(&path).unwrap()[5_000..6_000].contains(&b'x'));
            flip(&path, 5_000);
        }
    }
    assert!(purged > 0, "no purged segment was kept");
    assert_eq!(indexes(&dir.open().0).await, [599]);
}

#[tokio::test]
async fn a_log_that_a_newer_aspen_wrote_to_is_refused_and_not_called_damaged() {
    let dir = filled().await;
    let path = first_segment(&dir);
    let mut bytes = fs::read(&path).unwrap();
    format::claim_newer(&mut bytes);
    fs::write(&path, bytes).unwrap();
    let error = open_at(&dir.path(), Arc::default()).unwrap_err().to_string();
    assert!(error.contains("1.segment") && error.contains("written by a newer Aspen"), "{error}");
    assert!(!error.contains("is corrupt"), "{error}");
}

/// The last write may have reached the disk in parts. What is left of it must never be taken for a part of
/// the next one, though that stands in the same location.
#[tokio::test]
async fn remains_of_a_torn_write_are_cut_off_and_never_come_back() {
    let mut torn = 0;
    for seed in 0..300 {
        let disk = SimulatedDisk::new("/node", seed);
        let mut log = open_simulated(&disk, Arc::default());
        log.blocking_append(entries(1, 0..2)).await.unwrap();
        let mut last = 2;
        for term in 2..5 {
            log.settle().await;
            // The write, and not its sync.
            disk.cut_power_at(2);
            let lost = log.blocking_append((last..last + 30).map(|index| entry(term, index, 100))).await;
            assert!(lost.is_err());
            drop(log);
            let sectors = disk.restore_power().unwrap().sectors;
            log = open_simulated(&disk, Arc::default());
            let found = log.reader().try_get_log_entries(..).await.unwrap();
            torn += u32::from(sectors.kept > 0 && found.len() as u64 == last);
            assert!([last, last + 30].contains(&(found.len() as u64)), "all of a write counts, or nothing");
            last = found.len() as u64;
            // As long as those before, from another leader.
            log.blocking_append([entry(term + 10, last, 100)]).await.unwrap();
            last += 1;
            let copy = open_simulated(&disk.after_power_cut(), Arc::default());
            let ids = indexes(&copy).await;
            assert_eq!(ids, (0..last).collect::<Vec<_>>(), "seed {seed}");
        }
    }
    assert!(torn > 50, "{torn} writes were torn");
}

/// Linux forgets that it has to write a page once that has failed, and goes on to show it to who reads.
#[tokio::test]
async fn what_a_failed_sync_has_left_in_memory_alone_is_written_by_the_next_start() {
    for seed in 0..50 {
        let disk = SimulatedDisk::new("/node", seed);
        let mut log = open_simulated(&disk, Arc::default());
        log.blocking_append(entries(1, 0..2)).await.unwrap();
        disk.fail_syncs(LOG_DIR);
        log.blocking_append(entries(1, 2..40)).await.unwrap_err();
        disk.release_syncs();
        disk.kill_process();
        drop(log);
        let log = open_simulated(&disk, Arc::default());
        let found = indexes(&log).await;
        let copy = open_simulated(&disk.after_power_cut(), Arc::default());
        assert_eq!(indexes(&copy).await, found, "seed {seed}");
    }
}

/// Linux may drop such a page at any time, also between two reads of the next start.
#[tokio::test]
async fn start_marks_nothing_that_memory_has_lost_again() {
    for seed in 0..10 {
        for n in 1.. {
            let disk = SimulatedDisk::new("/node", seed);
            let mut log = open_simulated(&disk, Arc::default());
            log.blocking_append(entries(1, 0..2)).await.unwrap();
            log.settle().await;
            disk.fail_syncs(LOG_DIR);
            log.blocking_append(entries(1, 2..20)).await.unwrap_err();
            disk.release_syncs();
            disk.kill_process();
            drop(log);
            disk.drop_lost_at_read(n);
            let log = open_simulated(&disk, Arc::default());
            let found = indexes(&log).await;
            assert!([2, 20].contains(&found.len()), "seed {seed}, read {n}: {found:?}");
            let copy = open_simulated(&disk.after_power_cut(), Arc::default());
            assert_eq!(indexes(&copy).await, found, "seed {seed}, read {n}");
            if disk.is_drop_due() {
                assert!(n > 5, "only {n} reads");
                break;
            }
        }
    }
}

/// Appends and purges for some segments, until all is done or the log fails. Returns the end of the
/// acknowledged entries.
async fn append_and_purge(log: &mut DiskLog) -> u64 {
    for from in (0..1_000).step_by(100) {
        let appended = log.blocking_append((from..from + 100).map(|index| entry(1, index, 300))).await;
        if appended.is_err() {
            return from;
        }
        log.purge(id(1, from + 90)).await.ok();
        log.settle().await;
    }
    1_000
}

#[tokio::test]
async fn a_disk_that_is_full_for_a_moment_leaves_a_log_that_opens() {
    for n in 1.. {
        let disk = simulated_disk();
        let watermarks = Arc::new(Watermarks::default());
        watermarks.set_checkpointed(Some(u64::MAX - 1));
        let mut log = open_simulated(&disk, watermarks);
        disk.fail_as_full_at(n);
        let acknowledged = append_and_purge(&mut log).await;
        let came = !disk.is_fault_due();
        drop(log);
        disk.clear_due_fault();
        for disk in [disk.after_power_cut(), disk] {
            let end = open_simulated(&disk, Arc::default()).last_log_id().map_or(0, |last| last.index + 1);
            assert!(end >= acknowledged, "operation {n}: {acknowledged} were acknowledged, {end} are there");
        }
        if !came {
            assert!(n > 50, "only {n} operations were failed");
            return;
        }
    }
}

/// A quota, and space that is reserved for others, count as free.
#[tokio::test]
async fn a_full_disk_ends_the_log_even_if_it_reports_free_space() {
    for limit in [SimulatedDisk::set_capacity, SimulatedDisk::set_quota] {
        for value_bytes in [300, 100_000] {
            let disk = simulated_disk();
            let mut log = open_simulated(&disk, Arc::default());
            limit(&disk, Some(disk.allocated_bytes() + 300_000));
            let fill = async {
                let mut index = 0;
                while log.blocking_append([entry(1, index, value_bytes)]).await.is_ok() {
                    index += 1;
                }
                index
            };
            let filled = tokio::time::timeout(std::time::Duration::from_secs(60), fill).await;
            // Ends a log that still tries.
            disk.cut_power();
            let acknowledged = filled.expect("the log fails on a full disk");
            drop(log);
            disk.restore_power();
            limit(&disk, None);
            assert!(indexes(&open_simulated(&disk, Arc::default())).await.len() as u64 >= acknowledged);
        }
    }
}

/// A client chooses the bytes of a value, and may know how the log is written.
#[tokio::test]
async fn bytes_of_a_value_are_never_taken_for_records() {
    let dir = filled().await;
    let sectors = fs::read(first_segment(&dir)).unwrap();
    let dir = Dir::new();
    let mut next = 0;
    // The values fill the files, which are used again.
    for _ in 0..12 {
        let (mut log, watermarks) = dir.open();
        watermarks.set_checkpointed(Some(u64::MAX - 1));
        let value = Proposal(Bytes::copy_from_slice(&sectors[512..13_000]));
        let forged = (next..next + 4).map(|index| Entry::new_normal(id(1, index), value.clone()));
        log.blocking_append(forged).await.unwrap();
        next += 4;
        log.purge(id(1, next - 1)).await.unwrap();
        log.blocking_append([entry(1, next, 1)]).await.unwrap();
        next += 1;
        drop(log);
        assert_eq!(indexes(&dir.open().0).await, [next - 1]);
    }
}
