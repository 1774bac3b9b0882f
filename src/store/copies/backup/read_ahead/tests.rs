//! Reading ahead returns most rows, and never changes a backup.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aspen_model::{BackupOrigin, DeleteRangeRequest, NodeId, Request};
use tempfile::TempDir;

use super::*;
use crate::apply::tests::{apply, put};
use crate::copies::backup::BackupPlan;
use crate::copies::snapshot::files::SnapshotDir;
use crate::files::disk::{Appender, RealDisk};
use crate::mvcc::tables::TableWriter;

const KEYS_COUNT: usize = 3_001;

/// A revision at which some keys are yet to be overwritten or deleted.
const EARLIER: Revision = Revision(3_100);

/// Keys in another order than their revisions. A few values are too long for a run.
fn scattered() -> TableWriter {
    let mut tables = TableWriter::default();
    for number in 0..KEYS_COUNT + 500 {
        let key = format!("key-{:04}", number * 1_237 % KEYS_COUNT);
        let request = match number {
            KEYS_COUNT.. if number % 3 == 0 => {
                Request::new(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() })
            }
            _ if number % 700 == 0 => put(&key, &"long".repeat(runs::ROW_MAX_BYTES / 4)),
            _ => put(&key, &format!("{number:8}").repeat(number % 250)),
        };
        apply(&mut tables, &request).unwrap();
    }
    tables
}

fn ahead_in<W: Write + Send + 'static>(
    dir: &TempDir,
    memory_bytes: usize,
    slice: Duration,
    wrap: impl FnOnce(Appender) -> W,
) -> ReadAhead {
    let file =
        SnapshotDir::open(Arc::new(RealDisk), dir.path().to_owned()).unwrap().create_temporary().unwrap();
    let writer = wrap(file.writer());
    ReadAhead { slice, ..ReadAhead::new(file, writer, |_| true, memory_bytes) }
}

fn backup(tables: &Tables, revision: Option<Revision>, ahead: Option<ReadAhead>) -> Vec<u8> {
    let origin = BackupOrigin { cluster_id: None, node_id: NodeId(1), created_ms: 0 };
    let mut bytes = Vec::new();
    BackupPlan { origin, revision, compresses: false }.write(tables, ahead, &mut bytes).unwrap();
    bytes
}

/// Returns the number of keys whose rows were not read ahead. A slice is due at every key.
fn misses(tables: &Tables, revision: Revision, mut ahead: ReadAhead) -> usize {
    let (mut count, mut rows_left) = (0, usize::MAX);
    let next = ChangeId::after(Head::load(tables).unwrap().revisions.current);
    let visit = |key: &[u8], live| {
        ahead.count_written(BETWEEN_SLICES_BYTES);
        match ahead.next(tables, revision, key, &live).unwrap() {
            Some(row) => assert!(row.verify(key, &live).is_ok()),
            None => count += 1,
        }
        Ok(true)
    };
    Scan::new(KeyRange::all(), ChangeId::after(revision)).run(tables, next, &mut rows_left, visit).unwrap();
    count
}

#[test]
fn all_rows_but_long_ones_are_read_ahead_with_any_memory() {
    let (tables, dir) = (scattered(), tempfile::tempdir().unwrap());
    for memory_bytes in [0, 20_000, 200_000, 20_000_000] {
        let ahead = ahead_in(&dir, memory_bytes, Duration::from_secs(3_600), |file| file);
        assert_eq!(misses(&tables, EARLIER, ahead), 4, "with {memory_bytes} bytes");
    }
}

#[test]
fn sorting_that_takes_long_leaves_keys_to_the_state() {
    let (tables, dir) = (scattered(), tempfile::tempdir().unwrap());
    assert!(misses(&tables, EARLIER, ahead_in(&dir, 200_000, Duration::ZERO, |file| file)) > KEYS_COUNT / 2);
}

#[test]
fn rows_that_the_state_has_supplied_meanwhile_are_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let mut runs = ahead_in(&dir, 0, Duration::ZERO, |file| file).runs;
    let change = |sub| ChangeId { revision: EARLIER, sub };
    for (sub, rank) in (0..).zip([2, 0, 1]) {
        runs.push(change(sub), rank, format!("row {rank}").as_bytes());
    }
    runs.end_run();
    runs.write_step().unwrap();
    assert_eq!(runs.take(change(0), 2, 100).unwrap().unwrap(), "row 2");
}

#[test]
fn backup_has_the_same_bytes_with_any_memory_and_timing() {
    let (tables, dir) = (scattered(), tempfile::tempdir().unwrap());
    for revision in [None, Some(EARLIER)] {
        let expected = backup(&tables, revision, None);
        for (memory_bytes, slice_ms) in [(20_000, 0), (20_000, 3), (200_000, 10), (20_000_000, 3_600_000)] {
            let ahead = ahead_in(&dir, memory_bytes, Duration::from_millis(slice_ms), |file| file);
            assert!(
                backup(&tables, revision, Some(ahead)) == expected,
                "{memory_bytes} bytes, {slice_ms} ms"
            );
        }
    }
}

type Fault = fn(&mut Vec<u8>) -> io::Result<()>;

/// A file, what happens to each write, and whether there was one.
struct Faulty(Appender, Fault, Arc<AtomicBool>);

impl Write for Faulty {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut changed = bytes.to_vec();
        self.2.store(true, Ordering::Relaxed);
        self.1(&mut changed)?;
        self.0.write_all(&changed).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn faulty_temporary_file_changes_nothing_and_is_removed() {
    let (tables, dir) = (scattered(), tempfile::tempdir().unwrap());
    let expected = backup(&tables, None, None);
    let faults: [Fault; 4] = [
        |_| Err(io::ErrorKind::StorageFull.into()),
        |bytes| {
            *bytes.last_mut().unwrap() ^= 1;
            Ok(())
        },
        |bytes| {
            bytes[7] ^= 0x80;
            Ok(())
        },
        |bytes| {
            bytes.clear();
            Ok(())
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let was_written = Arc::<AtomicBool>::default();
        let ahead = ahead_in(&dir, 200_000, Duration::from_secs(3_600), |file| {
            Faulty(file, fault, was_written.clone())
        });
        assert!(backup(&tables, None, Some(ahead)) == expected, "with fault {number}");
        assert!(was_written.load(Ordering::Relaxed));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}

#[test]
fn only_a_large_state_of_many_keys_is_sorted() {
    let sorts = |(file_mib, keys): (u64, u64)| memory_bytes_for(file_mib << 20, keys, 128 << 20).is_some();
    assert_eq!([(200, 100_000), (2_000, 1_000_000), (2_000, 10_000)].map(sorts), [false, true, false]);
    assert_eq!([300, 400].map(|mib| memory_bytes_for(mib << 20, 100_000, 0).is_some()), [true, false]);
}
