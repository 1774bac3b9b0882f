//! Writes whose changes go to a temporary file, compared with the same writes in memory.

use aspen_model::{
    DeleteRangeRequest, HistoryPurge, KvError, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp,
};

use super::*;
use crate::apply::batch::{self, BatchEntry, BatchPayload};
use crate::files::disk::SimulatedDisk;
use crate::mvcc::tables::{TableWriter, dump};
use crate::types::Applied;

const ROOT: &str = "/node";
const KEYS_COUNT: usize = 60;
/// The changes of about ten deleted keys.
const THRESHOLD_BYTES: usize = 6_000;

/// A state that spills, and tables that keep the same writes in memory.
struct Pair {
    disk: SimulatedDisk,
    watermarks: Arc<Watermarks>,
    state: StateMachine,
    model: TableWriter,
    index: u64,
}

fn open(disk: &SimulatedDisk, spill_threshold_bytes: usize, watermarks: Arc<Watermarks>) -> StateMachine {
    let checkpoint_interval = Duration::from_secs(3_600);
    let options = StorageOptions { spill_threshold_bytes, checkpoint_interval, ..StorageOptions::default() };
    watermarks.set_flushed(Some(u64::MAX - 1));
    store::open_on(disk.mount(), Path::new(ROOT), options, watermarks).unwrap()
}

fn temporary_files_count(disk: &SimulatedDisk) -> usize {
    let files = disk.mount().list(&Path::new(ROOT).join(store::SNAPSHOT_DIR)).unwrap();
    files.iter().filter(|file| file.extension().unwrap() == "tmp").count()
}

impl Pair {
    fn new(threshold_bytes: usize, seed: u64) -> Self {
        let (disk, watermarks) = (SimulatedDisk::new(ROOT, seed), Arc::<Watermarks>::default());
        let state = open(&disk, threshold_bytes, watermarks.clone());
        Self { disk, watermarks, state, model: TableWriter::default(), index: 0 }
    }

    /// All keys have lease 1, and are in the last checkpoint.
    fn filled(seed: u64) -> Self {
        let mut pair = Self::new(THRESHOLD_BYTES, seed);
        pair.write(Request::new(LeaseGrantRequest { ttl: 60, id: 1 })).unwrap();
        pair.write(put_all(|name| PutRequest { lease: 1, ..PutRequest::new(&name, name.repeat(200)) }))
            .unwrap();
        assert!(pair.state.state.checkpoint().unwrap());
        pair
    }

    fn next_entry(&mut self, request: Request) -> BatchEntry {
        self.index += 1;
        BatchEntry::awaited(log_id(self.index), BatchPayload::Request(request.into()))
    }

    /// Applies a request as a node does, and compares its result and all rows with the model.
    fn write(&mut self, request: Request) -> Result<(), KvError> {
        let entries = [self.next_entry(request)];
        let store = &self.state.state;
        let in_task = store.apply_in_task(&entries).unwrap().pop();
        let result = in_task.unwrap_or_else(|| store.apply(&entries).unwrap().remove(0));
        let expected = batch::apply(&mut self.model, &entries).unwrap().results.remove(0);
        let (Applied::Request(result), Applied::Request(expected)) = (result, expected) else {
            panic!("a reply is missing")
        };
        assert_eq!(result, expected);
        assert!(self.state.dump() == dump(&self.model).unwrap());
        result.map(drop)
    }

    fn assert_checkpoint_has_all(&self) {
        assert!(self.state.state.checkpoint().unwrap());
        assert!(self.state.dump() == dump(&self.model).unwrap());
        assert!(self.rows_after_power_cut() == dump(&self.model).unwrap());
        assert_eq!(temporary_files_count(&self.disk), 0);
    }

    fn rows_after_power_cut(&self) -> Vec<Row> {
        open(&self.disk.after_power_cut(), THRESHOLD_BYTES, Arc::default()).dump()
    }
}

fn put_all(put: impl Fn(String) -> PutRequest) -> Request {
    Request::all((0..KEYS_COUNT).map(|number| put(format!("k{number:02}")).into()).collect())
}

fn delete_all() -> RequestOp {
    DeleteRangeRequest::from(KeyRange::all()).into()
}

fn large_writes() -> [Request; 4] {
    let list = RangeRequest::from(KeyRange::all());
    [
        Request::delete(KeyRange::all()),
        Request::new(LeaseRevokeRequest { id: 1 }),
        put_all(|name| PutRequest { ignore_value: true, ..PutRequest::new(name, "") }),
        Request::all(vec![delete_all(), PutRequest::new("k30", "again").into(), list.into(), delete_all()]),
    ]
}

#[test]
fn large_writes_spill_until_the_next_checkpoint_and_can_be_compacted_before_it() {
    for request in large_writes() {
        let mut pair = Pair::filled(0);
        pair.write(request).unwrap();
        assert_eq!(temporary_files_count(&pair.disk), 1);
        pair.write(put("k31", "later")).unwrap();
        pair.write(Request::compact(pair.state.reader().revision())).unwrap();
        pair.write(Request::new(HistoryPurge {})).unwrap();
        pair.assert_checkpoint_has_all();
    }
}

#[test]
fn a_transaction_that_is_refused_after_its_spilled_delete_leaves_no_trace() {
    let mut pair = Pair::filled(0);
    pair.write(put("k05", "unsaved")).unwrap();
    let operations = pair.disk.operations();
    let refused = pair
        .write(Request::all(vec![delete_all(), PutRequest { lease: 9, ..PutRequest::new("z", "") }.into()]));
    assert_eq!(refused, Err(KvError::LeaseNotFound));
    assert!(pair.disk.operations() > operations, "the delete was spilled");
    assert_eq!(temporary_files_count(&pair.disk), 0);
    assert_eq!(pair.state.reader().read(&KeyRange::all().into()).unwrap().1.kvs.len(), KEYS_COUNT);
    pair.assert_checkpoint_has_all();
}

#[test]
fn spilled_changes_reach_the_state_only_once_their_entry_is_durable() {
    let mut pair = Pair::filled(0);
    let before = pair.state.dump();
    pair.watermarks.set_flushed(Some(pair.index));
    pair.write(Request::delete(KeyRange::all())).unwrap();
    assert!(!pair.state.state.checkpoint().unwrap());
    assert!(pair.rows_after_power_cut() == before);
    pair.watermarks.set_flushed(Some(pair.index));
    pair.assert_checkpoint_has_all();
}

#[test]
fn a_power_cut_at_any_step_of_a_spilled_write_leaves_all_of_it_or_none() {
    for step in 1.. {
        let mut pair = Pair::filled(step);
        let (before, entries) = (pair.state.dump(), [pair.next_entry(Request::delete(KeyRange::all()))]);
        batch::apply(&mut pair.model, &entries).unwrap();
        let Pair { disk, state, model, .. } = pair;
        disk.cut_power_at(step);
        let is_saved = state.state.apply(&entries).and_then(|_| state.state.checkpoint()).unwrap_or(false);
        if disk.is_fault_due() {
            assert!(is_saved && step > 20, "the write has only {step} steps");
            return;
        }
        drop(state);
        disk.restore_power();
        let state = open(&disk, THRESHOLD_BYTES, Arc::default());
        assert_eq!(temporary_files_count(&disk), 0);
        if !is_saved && state.dump() == before {
            state.state.apply(&entries).unwrap();
        }
        assert!(state.dump() == dump(&model).unwrap(), "step {step}");
    }
}

#[test]
fn a_large_write_stays_in_memory_if_the_disk_is_full() {
    let mut pair = Pair::filled(0);
    pair.disk.set_capacity(Some(pair.disk.allocated_bytes()));
    pair.write(Request::delete(KeyRange::all())).unwrap();
    assert_eq!(temporary_files_count(&pair.disk), 0);
    pair.disk.set_capacity(None);
    pair.assert_checkpoint_has_all();
}

#[test]
fn a_large_write_survives_an_error_at_any_step_of_its_spill() {
    for step in 1.. {
        let mut pair = Pair::filled(step);
        pair.disk.fail_at(step);
        pair.write(Request::delete(KeyRange::all())).unwrap();
        if pair.disk.is_fault_due() {
            return assert!(step > 10, "the spill has only {step} steps");
        }
        pair.assert_checkpoint_has_all();
    }
}

#[test]
fn a_batch_of_small_writes_ends_at_the_threshold() {
    let mut pair = Pair::filled(0);
    let delete = |number| pair.next_entry(Request::delete(KeyRange::key(key(&format!("k{number:02}")))));
    let entries: Vec<_> = (0..KEYS_COUNT).map(delete).collect();
    assert!((5..20).contains(&pair.state.state.apply(&entries).unwrap().len()));
}

#[test]
fn a_snapshot_has_spilled_changes_and_replaces_those_of_its_receiver() {
    let [mut sender, mut receiver] = [0, 1].map(Pair::filled);
    let [delete, revoke, copy, _] = large_writes();
    sender.write(copy).unwrap();
    receiver.write(revoke).unwrap();
    run(async {
        let taken = snapshot(&mut sender.state).await;
        let data = received(&taken, &receiver.state).await;
        receiver.state.install_snapshot(&taken.meta, data).await.unwrap();
    });
    receiver.model = sender.model;
    let files_count = temporary_files_count(&receiver.disk);
    receiver.write(delete).unwrap();
    assert_eq!(temporary_files_count(&receiver.disk), files_count + 1);
}

#[test]
fn a_defragmentation_gets_the_spilled_changes_of_a_checkpoint() {
    use crate::files::format::blocks::{Part, read_block};
    use crate::mvcc::tables::{DiskTables, Tables, create_all, encode_changes, write_change_block};

    let pair = Pair::new(THRESHOLD_BYTES, 0);
    let mut tables =
        TableWriter::default().spilling_to(pair.state.state.snapshots().spill_area(THRESHOLD_BYTES));
    let [.., delete_twice] = large_writes();
    for request in [put_all(|name| PutRequest::new(name, "v")), delete_twice] {
        crate::apply::tests::apply(&mut tables, &request).unwrap();
    }
    assert_eq!(temporary_files_count(&pair.disk), 1);
    let mut backlog = Vec::new();
    encode_changes(&tables.freeze().unwrap(), &mut backlog).unwrap();

    let copy = redb::Builder::new().create_with_backend(redb::backends::InMemoryBackend::new()).unwrap();
    let (transaction, mut unread) = (copy.begin_write().unwrap(), &backlog[..]);
    create_all(&transaction).unwrap();
    while !unread.is_empty() {
        write_change_block(&transaction, &read_block(&mut unread, Part::Header).unwrap().unwrap().1).unwrap();
    }
    transaction.commit().unwrap();
    assert!(
        dump(&Tables::on(DiskTables::open(&copy, Arc::new(())).unwrap())).unwrap() == dump(&tables).unwrap()
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn any_requests_have_the_same_results_with_any_threshold(
        (requests, checkpoints) in batches(), threshold_bytes in 0_usize..600,
    ) {
        let mut pair = Pair::new(threshold_bytes, 0);
        let puts = ["a", "ab", "b", "bb", "c"].map(|name| PutRequest::new(name, "v").into());
        for (number, request) in requests.into_iter().enumerate() {
            // Deletes then find enough keys to spill.
            if number % 3 == 0 {
                pair.write(Request::all(puts.to_vec())).ok();
            }
            pair.write(request).ok();
            if checkpoints.contains(&number) {
                pair.state.state.checkpoint().unwrap();
            }
        }
        pair.assert_checkpoint_has_all();
    }
}
