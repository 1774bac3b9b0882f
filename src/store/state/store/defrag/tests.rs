//! The copy has the same rows, gives space back, lets reads and writes go on, and survives a crash.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use aspen_model::{BackupOrigin, HistoryPurge, KeyRange, NodeId, RangeRequest, Request, Revision};
use bytes::Bytes;
use openraft::vote::RaftLeaderId;
use tempfile::TempDir;

use super::*;
use crate::StorageOptions;
use crate::apply::COMPACT_STEP_MAX_RECORDS;
use crate::apply::batch::{BatchEntry, BatchPayload};
use crate::apply::tests::restore_steps;
use crate::files::background::periodic::Trigger;
use crate::files::corruption::{CorruptionAlarm, FaultLocation};
use crate::files::disk::{Disk, RealDisk};
use crate::files::durability::watermarks::Watermarks;
use crate::mvcc::tables::{TableWriter, write_changes};
use crate::state::store::{NEW_STATE_FILE, OpenStore, STATE_FILE, start_periodic};
use crate::types::{LogId, TypeConfig};

const VALUE_BYTES: usize = 1_024;

/// A store whose log is always on disk, and the index of its next entry.
struct Store {
    state: Option<OpenStore>,
    watermarks: Arc<Watermarks>,
    next: u64,
    options: StorageOptions,
    dir: TempDir,
}

impl Store {
    fn new() -> Self {
        let watermarks = Arc::new(Watermarks::default());
        watermarks.set_flushed(Some(u64::MAX - 1));
        let mut store = Self {
            state: None,
            watermarks,
            next: 0,
            options: StorageOptions::default(),
            dir: tempfile::tempdir().unwrap(),
        };
        store.open();
        store
    }

    fn open(&mut self) {
        self.open_checking(u64::MAX);
    }

    fn open_checking(&mut self, whole_check_max_bytes: u64) {
        let checkpoint_interval = Duration::from_secs(3_600);
        let options = StorageOptions { checkpoint_interval, ..self.options };
        let (disk, watermarks) = (Arc::new(RealDisk), self.watermarks.clone());
        let state =
            OpenStore::open(disk, self.dir.path(), options, watermarks, whole_check_max_bytes).unwrap();
        self.next = state.summary().applied_index().map_or(0, |index| index + 1);
        self.state = Some(state);
    }

    fn state(&self) -> &OpenStore {
        self.state.as_ref().unwrap()
    }

    fn apply(&mut self, requests: Vec<Request>) {
        let first = self.next;
        self.next += requests.len() as u64;
        apply(self.state(), first, requests);
    }

    fn put(&mut self, keys: std::ops::Range<u64>) {
        self.apply(keys.map(put).collect());
    }

    /// Leaves a file that is mostly empty: many keys are deleted, and forgotten.
    fn put_and_delete(&mut self, keys: u64, kept: u64) {
        for from in (0..keys).step_by(1_000) {
            self.put(from..keys.min(from + 1_000));
            // Until then they are in memory, and take up nothing in the file.
            assert!(self.state().checkpoint().unwrap());
        }
        let span = KeyRange::starting_at(name(kept));
        self.apply(vec![Request::delete(span)]);
        let revision = self.state().summary().revision();
        let steps = usize::try_from(keys).unwrap() / COMPACT_STEP_MAX_RECORDS * 2 + 1;
        let purges = std::iter::repeat_n(Request::new(HistoryPurge {}), steps);
        self.apply([Request::compact(revision)].into_iter().chain(purges).collect());
        assert_eq!(self.state().summary().compacted(), revision);
        assert!(self.state().checkpoint().unwrap());
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }
}

fn apply(state: &OpenStore, first: u64, requests: Vec<Request>) {
    let leader = openraft::alias::LeaderIdOf::<TypeConfig>::new(1, NodeId(1));
    let entry = |(index, request)| {
        BatchEntry::awaited(LogId::new(leader, index), BatchPayload::Request(Request::into(request)))
    };
    let entries: Vec<BatchEntry> = (first..).zip(requests).map(entry).collect();
    let mut left = &entries[..];
    while !left.is_empty() {
        left = &left[state.apply(left).unwrap().len()..];
    }
}

fn name(number: u64) -> Vec<u8> {
    format!("key-{number:08}").into_bytes()
}

fn put(number: u64) -> Request {
    Request::put(Bytes::from(name(number)), Bytes::from(vec![7; VALUE_BYTES]))
}

#[test]
fn a_file_is_due_when_it_is_large_and_mostly_empty() {
    let min = DEFRAG_MIN_BYTES;
    assert!(!is_due(min - 1, 0), "not worth the work");
    assert!(is_due(min, min / 4));
    assert!(!is_due(min, min / 2), "pages are half full at worst");
}

#[test]
fn an_old_snapshot_neither_causes_nor_prevents_a_copy() {
    let mut store = Store::new();
    store.put(0..1);
    store.state().build_snapshot().unwrap();
    store.apply((0..70).map(|number| Request::put(name(number), vec![7; 1_000_000])).collect());
    assert!(store.state().checkpoint().unwrap());
    assert!(store.state().file_bytes().unwrap() > DEFRAG_MIN_BYTES);
    assert_eq!(store.state().store.rows_bytes_if_due().unwrap(), None, "the file is full");

    store.state().build_snapshot().unwrap();
    store.state().store.defragment_if_due();
    store.put_and_delete(1, 1);
    store.state().store.defragment_if_due();
    assert!(store.state().file_bytes().unwrap() < DEFRAG_MIN_BYTES / 8);
}

/// A copy of the rows as they are now.
fn begin_copy(store: &crate::state::store::Store) -> Copy<'_> {
    let tables = store
        .checkpoint_then(|checkpointer| checkpointer.backlog_file = Some(BacklogFile::default()))
        .unwrap();
    let path = store.path.with_file_name(SHRUNK_STATE_FILE);
    let handle = create_database(&store.disk, &path, store.options, &store.alarm).unwrap();
    let copy = Copy { store, path, handle, caught_up: 0 };
    copy.copy_rows(&tables).unwrap();
    copy
}

#[test]
fn a_copy_catches_up_with_more_changes_than_fit_into_memory() {
    let mut store = Store::new();
    (store.state, store.options.unsaved_max_bytes) = (None, 256 * 1024);
    store.open();
    let inner = store.state().store.clone();
    let mut copy = begin_copy(&inner);
    let restore = restore_steps(aspen_model::RestoreId(uuid::Uuid::from_u128(1)), &[vec!["a"]]);
    store.apply(restore.into_iter().map(Request::new).collect());
    assert_eq!(store.state().begin_read_for_test()().1.kvs.len(), 1, "the restore has moved tables");
    store.put_and_delete(2_000, 1_500);
    copy.catch_up().unwrap();
    store.put(0..10);
    assert!(store.state().checkpoint().unwrap());
    let rows = store.state().dump();
    copy.replace().unwrap();
    drop((inner, store.state.take()));
    store.open();
    assert!(store.state().dump() == rows);
}

#[test]
fn a_backlog_without_space_ends_the_copy_and_not_the_checkpoint() {
    let mut store = Store::new();
    let inner = store.state().store.clone();
    let copy = begin_copy(&inner);
    let probe = || Ok(disk::Capacity { total_bytes: 1 << 30, free_bytes: 0 });
    inner.keep_within(Arc::new(Space::watch(Box::new(probe), None, Arc::default()).unwrap()));
    store.put(0..10);
    assert!(store.state().checkpoint().unwrap());
    assert!(matches!(copy.replace(), Err(DefragError::Backlog(_))));
}

#[test]
fn writes_that_a_copy_has_stopped_resume_when_its_file_is_gone() {
    // The reserve is 16 MiB, and a recovery usually takes 20 MiB.
    let free_mib = Arc::new(std::sync::atomic::AtomicU64::new(18));
    let asked = free_mib.clone();
    let probe =
        move || Ok(disk::Capacity { total_bytes: 64 << 20, free_bytes: asked.load(Ordering::Relaxed) << 20 });
    let space = Space::watch(Box::new(probe), None, Arc::default()).unwrap();
    ensure_fits(&space, 10 << 20).unwrap();
    let accepts_writes_with = |mib| {
        free_mib.store(mib, Ordering::Relaxed);
        space.measure().unwrap().fullness == crate::state::disk_space::Fullness::Ok
    };
    assert_eq!([8, 18].map(accepts_writes_with), [false, true]);
}

#[test]
fn the_space_of_deleted_keys_is_given_back_and_every_row_stays() {
    let mut store = Store::new();
    store.put_and_delete(8_000, 100);
    let before = store.state().dump();
    let defragmented = store.state().store.defragment().unwrap();
    assert!(defragmented.after_bytes * 4 < defragmented.before_bytes, "{defragmented:?}");
    assert_eq!(RealDisk.allocated_bytes(&store.path(STATE_FILE)).unwrap(), defragmented.after_bytes);
    assert!(!store.path(SHRUNK_STATE_FILE).exists());
    assert_eq!(store.state().dump(), before);

    store.put(0..50);
    let after = store.state().dump();
    drop(store.state.take());
    store.open();
    assert_eq!(store.state().dump(), after, "what was applied to the copy is there after a start");
}

#[test]
fn reads_and_writes_go_on_while_the_state_is_copied() {
    let mut store = Store::new();
    store.put_and_delete(6_000, 3_000);
    let mut twin = Store::new();
    twin.put_and_delete(6_000, 3_000);

    let first = store.next;
    let (done, began_read) = (AtomicBool::new(false), store.state().begin_read_for_test());
    let state = store.state.as_ref().unwrap();
    let written = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut written = 0;
            while written < 20 || !done.load(Ordering::Relaxed) {
                apply(state, first + written, vec![put(written % 5_000)]);
                let (revision, _) = state.read(&RangeRequest::get(Bytes::from(name(1)))).unwrap().unwrap();
                assert_eq!(revision, state.summary().revision());
                written += 1;
            }
            written
        });
        let defragmented = state.store.defragment();
        done.store(true, Ordering::Relaxed);
        let written = writer.join().unwrap();
        defragmented.unwrap();
        written
    });
    assert_eq!(began_read().1.kvs.len(), 3_000, "a read that had begun ends on the old file");
    twin.apply((0..written).map(|number| put(number % 5_000)).collect());
    assert_eq!(store.state().dump(), twin.state().dump());
}

#[test]
fn a_crash_before_the_exchange_leaves_the_old_file_and_after_it_the_new_one() {
    let mut store = Store::new();
    store.put_and_delete(2_000, 100);
    assert!(store.state().checkpoint().unwrap());
    let rows = store.state().dump();
    // Cut off in the middle: half a copy lies beside the state.
    store.state().cut_power();
    drop(store.state.take());
    for leftover in [SHRUNK_STATE_FILE, NEW_STATE_FILE] {
        fs::write(store.path(leftover), b"half a copy").unwrap();
    }
    store.open();
    assert!(!store.path(SHRUNK_STATE_FILE).exists());
    assert_eq!(store.state().dump(), rows);

    store.state().store.defragment().unwrap();
    store.put(0..10);
    store.state().cut_power();
    drop(store.state.take());
    store.open();
    assert_eq!(store.state().dump(), rows, "the copy was durable, and what came later was not");
}

#[test]
fn a_copy_is_given_up_when_the_state_is_replaced() {
    let mut store = Store::new();
    store.put(0..100);
    let (meta, data) = store.state().build_snapshot().unwrap();
    let inner = &store.state().store;
    let tables = inner
        .checkpoint_then(|checkpointer| checkpointer.backlog_file = Some(BacklogFile::default()))
        .unwrap();
    let path = store.path(SHRUNK_STATE_FILE);
    let copy = || Copy {
        store: inner,
        caught_up: 0,
        path: path.clone(),
        handle: create_database(&inner.disk, &path, StorageOptions::default(), &CorruptionAlarm::default())
            .unwrap(),
    };
    let replaced = copy();
    store.state().install_snapshot(&meta, &data).unwrap();
    assert!(matches!(replaced.copy_rows(&tables), Err(DefragError::Superseded)));
    assert!(matches!(replaced.replace(), Err(DefragError::Superseded)));
    assert_eq!(store.state().summary().revision(), Revision(101));
}

/// A store with a row that is not what was written.
fn damaged() -> Store {
    let mut store = Store::new();
    store.put(0..10);
    assert!(store.state().checkpoint().unwrap());
    let mut writer = TableWriter::default();
    writer.put(Table::Keys, &name(3), &b"anything"[..]);
    let changes = writer.freeze().unwrap();
    store.state().store.handle().commit(|transaction| write_changes(transaction, &changes)).unwrap();
    // What is in memory would hide it.
    drop(store.state.take());
    store.open_checking(0);
    store
}

#[test]
fn damage_is_not_copied_and_raises_the_alarm() {
    let store = damaged();
    let error = store.state().store.defragment().unwrap_err();
    assert!(matches!(error, DefragError::State(StateError::Checksum { .. })), "{error}");
    assert!(!store.path(SHRUNK_STATE_FILE).exists());
    assert_eq!(alarmed(&store), FaultLocation::row(Table::Keys, &name(3)));
}

fn alarmed(store: &Store) -> FaultLocation {
    let damage = store.state().alarm().get().expect("the alarm was raised");
    assert!(damage.is_corruption(), "{damage}");
    damage.place.clone()
}

#[test]
fn damage_that_a_snapshot_or_a_backup_meets_raises_the_alarm() {
    type Work = fn(&OpenStore, BackupOrigin) -> bool;
    let origin = BackupOrigin { cluster_id: None, node_id: NodeId(1), created_ms: 0 };
    let works: [(&str, Work); 4] = [
        ("a snapshot", |state, _| state.build_snapshot().is_err()),
        ("the length of a snapshot", |state, _| state.measure_snapshot().is_err()),
        ("the length of a backup", |state, origin| state.measure_backup(origin.into()).is_err()),
        ("a backup", |state, origin| {
            let (write, _pieces) = state.begin_backup(Arc::new(Space::unlimited()), origin.into()).unwrap();
            write();
            true
        }),
    ];
    for (what, work) in works {
        let store = damaged();
        assert!(work(store.state(), origin), "{what}");
        assert_eq!(alarmed(&store), FaultLocation::row(Table::Keys, &name(3)), "{what}");
    }
}

#[test]
fn a_table_that_has_not_the_rows_that_it_says_raises_the_alarm() {
    let store = damaged();
    let rows = StateError::Rows { table: Table::Keys, expected: 10, found: 9 };
    let error = store.state().store.raise_alarm_for_copy(rows.into());
    assert!(error.to_string().contains("has 9 rows, expected 10"), "{error}");
    assert_eq!(alarmed(&store), FaultLocation::File);
}

#[test]
fn work_beside_the_state_that_panics_raises_the_alarm() {
    let store = damaged();
    let trigger = Arc::<Trigger>::default();
    let hour = Duration::from_secs(3_600);
    let inner = &store.state().store;
    let periodic = start_periodic(inner, "test", trigger.clone(), hour, |_| panic!("no such page")).unwrap();
    trigger.fire();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let alarm = store.state().alarm().clone();
    let raised = async { tokio::time::timeout(Duration::from_secs(10), alarm.raised()).await };
    let damage = runtime.block_on(raised).expect("the alarm was raised");
    assert!(damage.to_string().ends_with("state.redb is corrupt: no such page"), "{damage}");
    drop(periodic);
}
