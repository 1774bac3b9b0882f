//! Snapshots that are sent while they are written and built while they arrive, with power cuts and flipped
//! bits.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use openraft::storage::{RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine};

use super::faults::{apply, disk, entry};
use super::store::{Store, dir, snapshot_dir};
use crate::copies::snapshot::{IncomingSnapshot, Resumed};
use crate::files::disk::SimulatedDisk;
use crate::mvcc::tables::Row;
use crate::state::store::NEW_STATE_FILE;
use crate::types::SnapshotMeta;

/// Each such value has a chunk of its own.
const VALUE_BYTES: usize = 140_000;
const PIECE_BYTES: usize = 200_000;

struct Sent {
    meta: SnapshotMeta,
    bytes: Vec<u8>,
    rows: Vec<Row>,
}

async fn leader(disk: &SimulatedDisk, value_bytes: usize) -> Store {
    let mut store = Store::open(disk).unwrap();
    let entries = || (0..3).map(|index| entry(index, value_bytes));
    store.log.blocking_append(entries()).await.unwrap();
    apply(&mut store, entries()).await.unwrap();
    store
}

impl Sent {
    async fn with_values_of(value_bytes: usize) -> Self {
        let mut store = leader(&disk(), value_bytes).await;
        let built = store.state.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let pieces: Vec<Bytes> = built.snapshot.chunks().try_collect().await.unwrap();
        Self { meta: built.meta, bytes: pieces.concat(), rows: store.state.dump() }
    }

    /// Transfers and builds the bytes before `end`. Also returns the offset at which it began.
    async fn transfer(&self, store: &Store, end: usize) -> io::Result<(IncomingSnapshot, usize)> {
        let resumed = store.state.inbox().resume(self.meta.clone(), u64::MAX, None).await?;
        let Resumed::Partial(mut incoming) = resumed else { panic!("there is no checksum to compare") };
        let offset = usize::try_from(incoming.received_bytes()).unwrap();
        let preparation = store.state.reader().prepare_install(&incoming);
        for piece in self.bytes[offset..end].chunks(PIECE_BYTES) {
            incoming.write(Bytes::copy_from_slice(piece)).await?;
            preparation.step(incoming.received_bytes()).await?;
        }
        Ok((incoming, offset))
    }

    async fn install(&self, store: &mut Store) -> io::Result<usize> {
        let (incoming, offset) = self.transfer(store, self.bytes.len()).await?;
        let preparation = store.state.reader().prepare_install(&incoming);
        let data = incoming.finish().await?;
        preparation.finish(self.meta.clone(), data.len()).await?;
        store.state.install_snapshot(&self.meta, data).await?;
        preparation.end().await;
        Ok(offset)
    }
}

fn has_new_database(disk: &SimulatedDisk) -> bool {
    disk.mount().exists(&dir().join(NEW_STATE_FILE)).unwrap()
}

#[tokio::test]
async fn a_power_cut_at_any_operation_of_a_transfer_leaves_the_old_state_or_the_new_one() {
    let (sent, mut resumed) = (Sent::with_values_of(VALUE_BYTES).await, 0);
    for n in 1.. {
        let disk = SimulatedDisk::new(dir(), n);
        let mut store = Store::open(&disk).unwrap();
        let old = store.state.dump();
        disk.cut_power_at(n);
        let is_installed = sent.install(&mut store).await.is_ok();
        let was_cut = !disk.is_on();
        disk.clear_due_fault();
        disk.cut_power();
        drop(store);
        disk.restore_power();

        let mut store = Store::open(&disk).unwrap();
        assert!(!has_new_database(&disk), "operation {n}");
        if !is_installed && store.state.dump() == old {
            resumed += sent.install(&mut store).await.unwrap();
        }
        assert!(store.state.dump() == sent.rows, "operation {n}");
        if !was_cut {
            assert!(is_installed && resumed > 0);
            return;
        }
    }
}

#[tokio::test]
async fn a_flipped_bit_in_a_transfer_is_never_installed() {
    let mut sent = Sent::with_values_of(VALUE_BYTES).await;
    let len = sent.bytes.len();
    for at in (0..40).chain((40..len).step_by(30_011)).chain((len - 30..len).step_by(3)) {
        let disk = disk();
        let mut store = Store::open(&disk).unwrap();
        sent.bytes[at] ^= 1 << (at % 8);
        assert!(sent.install(&mut store).await.is_err(), "byte {at}");
        sent.bytes[at] ^= 1 << (at % 8);
        assert!(store.state.reader().applied_index().is_none() && !has_new_database(&disk), "byte {at}");
    }
}

#[tokio::test]
async fn parts_of_two_snapshots_with_the_same_metadata_are_never_mixed() {
    let (first, second) =
        (Sent::with_values_of(VALUE_BYTES).await, Sent::with_values_of(VALUE_BYTES + 1).await);
    let mut store = Store::open(&disk()).unwrap();
    drop(first.transfer(&store, PIECE_BYTES).await.unwrap());
    assert!(second.install(&mut store).await.is_err());

    println!("the database of one is not taken for the other");
    let mut store = Store::open(&disk()).unwrap();
    let _prepared = first.transfer(&store, first.bytes.len()).await.unwrap();
    let mut incoming = store.state.inbox().begin().await.unwrap();
    incoming.write(second.bytes.into()).await.unwrap();
    store.state.install_snapshot(&second.meta, incoming.finish().await.unwrap()).await.unwrap();
    assert!(store.state.dump() == second.rows);
}

#[tokio::test]
async fn a_snapshot_is_read_before_it_is_complete_and_a_power_cut_ends_the_reading() {
    for is_cut in [false, true] {
        let disk = disk();
        let mut store = leader(&disk, VALUE_BYTES).await;
        store.state.checkpoint_builder().build_snapshot().await.unwrap();
        disk.hold_syncs(crate::state::store::SNAPSHOT_DIR);
        let reader = store.state.reader();
        let writing = tokio::spawn(async move { reader.write_snapshot_if_missing().await });
        tokio::time::timeout(Duration::from_secs(30), store.state.reader().snapshot_begun()).await.unwrap();

        let growing = store.state.get_current_snapshot().await.unwrap().unwrap().snapshot;
        let mut pieces = store.state.reader().throttled_chunks(growing.clone(), 0);
        let first = pieces.next().await.unwrap().unwrap();
        assert!(!growing.is_complete());
        if is_cut {
            disk.cut_power();
        }
        disk.release_syncs();
        let rest: io::Result<Vec<Bytes>> = pieces.try_collect().await;
        assert_eq!((rest.is_err(), writing.await.unwrap().is_err()), (is_cut, is_cut));
        assert_eq!(store.state.get_current_snapshot().await.unwrap().unwrap().snapshot.has_file(), !is_cut);
        if let Ok(rest) = rest {
            assert!(store.state.reader().is_current_snapshot(&growing));
            let files = disk.mount().list(&snapshot_dir()).unwrap();
            assert!(disk.read_file(&files[0]).unwrap() == [first.to_vec(), rest.concat()].concat());
        }
    }
}
