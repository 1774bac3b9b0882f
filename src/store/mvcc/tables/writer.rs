//! Writes each request's changes to the in-memory layers above the tables on disk. It can roll a request
//! back, and can freeze the changes for a checkpoint to write to disk.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use serde::Serialize;

use super::layer::Layer;
use super::{DiskTables, FrozenChanges, OnDisk, SAME_BELOW, SpillArea, StackedLayer, Tables};
use crate::mvcc::encoding;
use crate::mvcc::error::StateError;
use crate::mvcc::table::Table;

/// Size of the shared buffers into which keys and short rows are copied. A buffer is freed when its last
/// slice is dropped.
const BLOCK_BYTES: usize = 16 * 1024;

/// The most rows in a request's undo list. If a request writes more rows, a rollback instead searches all of
/// the newest in-memory layer for the request's changes.
const WRITTEN_MAX_COUNT: usize = if cfg!(test) { 6 } else { 16 * 1024 };

/// The largest layer that stays in memory as a read cache while nothing is written.
const IDLE_CACHE_MAX_BYTES: usize = 1024 * 1024;

/// The only writer of the tables. A view that is taken from it sees all earlier writes, and no later ones.
#[derive(derive_more::Deref)]
pub(crate) struct TableWriter {
    #[deref]
    tables: Tables,
    /// The undo list: the rows written since the last [`Self::begin`], each as table, key and write number.
    /// It holds at most `WRITTEN_MAX_COUNT` rows, and omits rows that go to a large write's own layer.
    written: Vec<(Table, Bytes, u64)>,
    /// Whether a batch of log entries is only partly applied to the tables, because it is in progress or has
    /// failed.
    is_partial: bool,
    /// The unused end of the shared buffer into which keys and short rows are copied. Clients' values are not
    /// copied there, because a reply that refers to one value would keep the whole buffer in memory.
    block: BytesMut,
    /// A reusable buffer in which `put_header` encodes a row.
    row: Vec<u8>,
    /// Where writes that are too large for memory create temporary files for their changes. If it is `None`,
    /// all changes stay in memory.
    spill_area: Option<SpillArea>,
    placement: Placement,
    /// Whether the current request must not move its changes to a temporary file.
    stays_in_memory: bool,
}

/// Whether the changes since the last savepoint share the newest in-memory layer with earlier changes, or
/// have their own layer.
#[derive(Clone, Copy)]
enum Placement {
    /// The changes share the newest layer with earlier changes, which take `earlier_bytes` of memory.
    Shared { earlier_bytes: usize },
    /// The changes have the newest layer to themselves. Whenever that layer exceeds the memory threshold, its
    /// contents are moved to a temporary file.
    OwnLayer,
}

/// A point to which the tables can be reverted.
#[derive(Clone, Copy)]
pub(crate) struct Savepoint {
    at: u64,
    written: usize,
    layers_count: usize,
}

impl Default for TableWriter {
    /// Creates empty tables that exist only in memory.
    fn default() -> Self {
        Self::over(OnDisk::Nothing)
    }
}

impl TableWriter {
    /// Creates a writer for the tables in `disk`. Its changes stay in memory until a checkpoint writes them
    /// to disk.
    pub(crate) fn on(disk: Arc<DiskTables>) -> Self {
        Self::over(OnDisk::There(disk))
    }

    fn over(disk: OnDisk) -> Self {
        let layers = Arc::new([empty_layer()]);
        Self {
            tables: Tables { at: 0, layers, disk, cached: None },
            written: Vec::new(),
            is_partial: false,
            block: BytesMut::new(),
            row: Vec::new(),
            spill_area: None,
            stays_in_memory: false,
            placement: Placement::Shared { earlier_bytes: 0 },
        }
    }

    /// Lets large writes move their changes from memory to temporary files in `area`.
    pub(crate) fn spilling_to(self, area: SpillArea) -> Self {
        Self { spill_area: Some(area), ..self }
    }

    /// The memory that the changes of one write, or of one batch of small writes, may take. Beyond this, a
    /// large write moves its changes to a temporary file. Returns `usize::MAX` if this writer uses no
    /// temporary files.
    pub(crate) fn spill_threshold_bytes(&self) -> usize {
        self.spill_area.as_ref().map_or(usize::MAX, |area| area.threshold_bytes)
    }

    /// Limits the memory of a large write by moving its changes to a temporary file. The changes since the
    /// last savepoint then take at most about twice `spill_threshold_bytes`. A write must call this between
    /// rows if its changes can be much larger than its request, as when it deletes a range.
    ///
    /// The rows up to the threshold stay in the in-memory layer that they share with earlier writes. Later
    /// rows get a layer of their own, and only that layer is moved to the file. So a rollback can drop that
    /// layer together with the file, and never has to edit the file.
    ///
    /// After an error, the caller must roll the request back.
    pub(crate) fn spill_if_full(&mut self) -> Result<(), StateError> {
        let Some(area) = self.spill_area.as_ref().filter(|_| !self.stays_in_memory) else { return Ok(()) };
        let StackedLayer { layer, spilled, .. } = &self.tables.layers[0];
        match self.placement {
            Placement::Shared { earlier_bytes } if layer.bytes() > earlier_bytes + area.threshold_bytes => {
                if !self.has_disk() {
                    return Err(StateError::NotInMemory);
                }
                self.push(empty_layer());
                self.placement = Placement::OwnLayer;
            }
            Placement::OwnLayer if layer.bytes() > area.threshold_bytes => {
                let spilled = area.spill(layer, spilled.as_ref()).map_err(StateError::NotSpilled)?;
                Arc::make_mut(&mut self.tables.layers)[0] =
                    StackedLayer { spilled: Some(spilled), ..empty_layer() };
            }
            _ => {}
        }
        Ok(())
    }

    /// Keeps all changes in memory, without a temporary file, until the next request begins.
    pub(crate) fn keep_request_in_memory(&mut self) {
        self.stays_in_memory = true;
    }

    fn share_newest_layer(&mut self) {
        self.placement = Placement::Shared { earlier_bytes: self.tables.layers[0].layer.bytes() };
    }

    /// Applies a batch of log entries by running `apply`. If `apply` fails or panics, the tables are left
    /// permanently with a partly applied batch. They must then be neither shown to readers nor checkpointed.
    /// The error `NotInMemory` is the exception: it means that nothing has changed.
    pub(crate) fn batch<T>(
        &mut self,
        apply: impl FnOnce(&mut Self) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        assert!(!self.is_partial, "a batch has failed before: the state takes no more");
        self.is_partial = true;
        let applied = apply(self);
        self.is_partial = !matches!(applied, Ok(_) | Err(StateError::NotInMemory));
        applied
    }

    /// Whether a batch of log entries is only partly applied to the tables, because it has failed or is still
    /// in progress.
    pub(crate) fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Runs `work` without access to the disk. A read that needs the disk fails with `NotInMemory` instead of
    /// blocking.
    pub(crate) fn without_disk<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let in_memory = self.tables.in_memory().disk;
        let disk = std::mem::replace(&mut self.tables.disk, in_memory);
        let done = work(self);
        self.tables.disk = disk;
        done
    }

    /// Begins a request. Returns the savepoint with which `roll_back` undoes the whole request.
    pub(crate) fn begin(&mut self) -> Savepoint {
        self.written.clear();
        self.stays_in_memory = false;
        self.savepoint()
    }

    /// Sets a savepoint within a request.
    pub(crate) fn savepoint(&mut self) -> Savepoint {
        let savepoint = Savepoint {
            at: self.tables.at,
            written: self.written.len(),
            layers_count: self.tables.layers.len(),
        };
        self.share_newest_layer();
        // Later changes get a new write number, so that they do not overwrite earlier versions.
        self.tables.at += 1;
        savepoint
    }

    /// Undoes everything written since `savepoint`, which must belong to the current request.
    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        let own_layers_count = self.tables.layers.len() - savepoint.layers_count;
        if own_layers_count > 0 {
            self.tables.layers = self.tables.layers[own_layers_count..].into();
        }
        self.share_newest_layer();
        let newest = &self.tables.layers[0].layer;
        if self.written.len() == WRITTEN_MAX_COUNT {
            self.written.truncate(savepoint.written);
            return newest.take_back_after(savepoint.at);
        }
        for (table, key, at) in self.written.drain(savepoint.written..).rev() {
            assert!(at > savepoint.at, "writes are counted");
            newest.roll_back(table, &key, at);
        }
    }

    /// Sets a row.
    pub(crate) fn put(&mut self, table: Table, key: &[u8], value: impl Into<Bytes>) {
        self.set(table, key, Some(value.into()));
    }

    /// Sets a row whose value is only a checksum and the encoded `header`.
    pub(crate) fn put_header(&mut self, table: Table, key: &[u8], header: &impl Serialize) {
        self.row = encoding::encode_checksummed_in(std::mem::take(&mut self.row), table, key, header, &[]);
        let row = cut(&mut self.block, &self.row);
        self.set(table, key, Some(row));
    }

    /// Removes a row, if it is there.
    pub(crate) fn remove(&mut self, table: Table, key: &[u8]) {
        self.set(table, key, None);
    }

    fn set(&mut self, table: Table, key: &[u8], value: Option<Bytes>) {
        let at = self.tables.at;
        let key = cut(&mut self.block, key);
        self.tables.layers[0].layer.set(table, key.clone(), value, at);
        if self.written.len() < WRITTEN_MAX_COUNT && matches!(self.placement, Placement::Shared { .. }) {
            self.written.push((table, key, at));
        }
    }

    /// Replaces whole tables. For each pair `(table, source)`, `table` gets the rows of `source`, and
    /// `source` becomes empty. If `source` is `None`, `table` is emptied. This takes constant time, and
    /// cannot be undone.
    pub(crate) fn replace(&mut self, replaced: &[(Table, Option<Table>)]) {
        let mut below = SAME_BELOW;
        for (table, by) in replaced {
            below[table.index()] = *by;
            if let Some(moved) = by {
                below[moved.index()] = None;
            }
        }
        self.written.clear();
        self.push(StackedLayer { below, ..empty_layer() });
    }

    fn push(&mut self, newest: StackedLayer) {
        self.tables.layers = std::iter::once(newest).chain(self.tables.layers.iter().cloned()).collect();
    }

    /// The memory of the changes that no checkpoint has written yet.
    pub(crate) fn unsaved_bytes(&self) -> usize {
        let unsaved = self.tables.layers.iter().filter(|stacked| !stacked.is_saved);
        unsaved.map(StackedLayer::memory_bytes).sum()
    }

    /// An upper estimate of the bytes of pages that a checkpoint copies to write the unsaved changes.
    pub(crate) fn unsaved_copy_bytes(&self) -> u64 {
        let unsaved = self.tables.layers.iter().filter(|stacked| !stacked.is_saved);
        unsaved.map(|stacked| stacked.layer.copy_bytes()).sum()
    }

    /// Like [`Self::unsaved_bytes`], but excludes the oldest oversized layer, if there is one. A layer of
    /// changes is oversized if a single batch of log entries made it far larger than usual. Checkpointing it
    /// takes seconds, and other writes must continue meanwhile.
    pub(crate) fn backlog_bytes(&self) -> usize {
        let oversized = self.tables.layers.iter().rev().find(|stacked| stacked.is_oversized);
        self.unsaved_bytes() - oversized.map_or(0, StackedLayer::memory_bytes)
    }

    /// Marks the newest layer of changes as oversized, so that `backlog_bytes` can exclude it, and starts a
    /// new layer. Call this after a single batch of log entries has changed so much that a checkpoint is due.
    pub(crate) fn end_oversized_layer(&mut self) {
        Arc::make_mut(&mut self.tables.layers)[0].is_oversized = true;
        self.written.clear();
        self.push(empty_layer());
    }

    /// Returns the changes that are not on disk yet, for a checkpoint to write, or `None` if there are none.
    /// Later writes go to a new layer, so the returned changes stay fixed.
    ///
    /// The returned changes replace those of the last checkpoint as the read cache. If there are none, a
    /// large read cache is dropped all the same, so that a burst of writes leaves no memory in use.
    pub(crate) fn freeze(&mut self) -> Option<FrozenChanges> {
        assert!(!self.is_partial, "a checkpoint holds only complete batches");
        let layers: Vec<StackedLayer> =
            self.tables.layers.iter().filter(|stacked| !stacked.is_saved).rev().cloned().collect();
        let is_idle = layers.iter().all(|stacked| {
            stacked.layer.is_empty() && stacked.spilled.is_none() && stacked.below == SAME_BELOW
        });
        if !is_idle || self.tables.layers.iter().any(|it| it.memory_bytes() > IDLE_CACHE_MAX_BYTES) {
            self.tables = self.tables.clone().without_cache();
        }
        if is_idle {
            return None;
        }
        self.written.clear();
        self.push(empty_layer());
        Some(FrozenChanges { layers })
    }

    /// Completes a checkpoint that has written the changes `saved`: reads now use `disk`, which contains
    /// them. The newest layer of `saved` stays in memory as a read cache, and all older layers are dropped.
    pub(crate) fn saved(&mut self, saved: &FrozenChanges, disk: Arc<DiskTables>) {
        let newest = saved.layers.last().expect("it has at least one layer");
        let mut layers = Vec::new();
        for stacked in &*self.tables.layers {
            if Arc::ptr_eq(&stacked.layer, &newest.layer) {
                layers.push(StackedLayer {
                    below: SAME_BELOW,
                    spilled: None,
                    is_saved: true,
                    ..newest.clone()
                });
                break;
            }
            layers.push(stacked.clone());
        }
        let is_own = layers.last().is_some_and(|oldest| Arc::ptr_eq(&oldest.layer, &newest.layer));
        assert!(is_own, "a checkpoint holds the frozen changes of these tables");
        self.tables.layers = layers.into();
        self.tables.disk = OnDisk::There(disk);
    }

    /// Switches to a defragmented copy of the tables on disk.
    pub(crate) fn move_to(&mut self, copy: Arc<DiskTables>) {
        self.tables.disk = OnDisk::There(copy);
    }
}

/// Copies `bytes` into the shared buffer `block`, and returns the copy. If `block` has too little space left,
/// it is first replaced by a new buffer.
fn cut(block: &mut BytesMut, bytes: &[u8]) -> Bytes {
    if block.capacity() < bytes.len() {
        *block = BytesMut::with_capacity(BLOCK_BYTES);
    }
    block.extend_from_slice(bytes);
    block.split().freeze()
}

fn empty_layer() -> StackedLayer {
    StackedLayer {
        layer: Arc::new(Layer::default()),
        spilled: None,
        below: SAME_BELOW,
        is_saved: false,
        is_oversized: false,
    }
}

impl From<&TableWriter> for Tables {
    fn from(writer: &TableWriter) -> Self {
        writer.tables.clone()
    }
}
