//! Changes of rows in memory. One thread writes them, while others read what was there after an earlier write.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use smallvec::SmallVec;

use super::RowBounds;
use crate::mvcc::table::Table;

/// Rows that a scan copies at a time. The writer waits for some microseconds at the most.
pub(super) const SCAN_ROWS: usize = 64;

/// Memory that a change takes beside the bytes of its key and its value.
const CHANGE_OVERHEAD_BYTES: usize = 128;

/// What a row became by each write that changed it, in their order: a value, or none where it was removed.
pub(super) type Versions = SmallVec<[(u64, Option<Bytes>); 1]>;

type Changes = BTreeMap<Bytes, Versions>;

/// Changed rows, in the order of their keys.
#[derive(Default)]
pub(super) struct Layer {
    tables: RwLock<[Changes; Table::COUNT]>,
    bytes: AtomicUsize,
}

impl Layer {
    /// What it says of a row as of a write; none if it says nothing.
    pub(super) fn get(&self, table: Table, key: &[u8], at: u64) -> Option<Option<Bytes>> {
        as_of(self.read()[table.index()].get(key)?, at).cloned()
    }

    /// Notes what a row becomes by a write, which is the newest one.
    pub(super) fn set(&self, table: Table, key: Bytes, value: Option<Bytes>, at: u64) {
        let value_bytes = value.as_ref().map_or(0, Bytes::len);
        self.bytes.fetch_add(key.len() + value_bytes + CHANGE_OVERHEAD_BYTES, Ordering::Relaxed);
        let mut tables = self.write();
        let versions = tables[table.index()].entry(key).or_default();
        match versions.last_mut() {
            Some((last, newest)) if *last == at => *newest = value,
            _ => versions.push((at, value)),
        }
    }

    /// Takes back what the newest write did to a row.
    pub(super) fn take_back(&self, table: Table, key: &Bytes, at: u64) {
        let mut tables = self.write();
        let changes = &mut tables[table.index()];
        let Some(versions) = changes.get_mut(key) else { return };
        if versions.last().is_some_and(|(last, _)| *last == at) {
            versions.pop();
        }
        if versions.is_empty() {
            changes.remove(key);
        }
    }

    /// Takes back all writes after one. It goes through the whole layer, and releases the lock between two tables only.
    pub(super) fn take_back_after(&self, at: u64) {
        for table in Table::ALL {
            self.write()[table.index()].retain(|_, versions| {
                versions.retain(|(write, _)| *write <= at);
                !versions.is_empty()
            });
        }
    }

    /// Memory that its changes take, roughly.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.read().iter().all(BTreeMap::is_empty)
    }

    /// Shows what the rows of a table became in the end, in the order of their keys.
    pub(super) fn newest<E>(
        &self,
        table: Table,
        mut visit: impl FnMut(&Bytes, Option<&Bytes>) -> Result<(), E>,
    ) -> Result<(), E> {
        let tables = self.read();
        let mut changes = tables[table.index()].iter();
        changes.try_for_each(|(key, versions)| match versions.last() {
            Some((_, newest)) => visit(key, newest.as_ref()),
            None => Ok(()),
        })
    }

    fn read(&self) -> RwLockReadGuard<'_, [Changes; Table::COUNT]> {
        self.tables.read().expect("no code panics while it holds this lock")
    }

    fn write(&self) -> RwLockWriteGuard<'_, [Changes; Table::COUNT]> {
        self.tables.write().expect("no code panics while it holds this lock")
    }
}

fn as_of(versions: &Versions, at: u64) -> Option<&Option<Bytes>> {
    let seen = versions.partition_point(|(write, _)| *write <= at);
    seen.checked_sub(1).map(|newest| &versions[newest].1)
}

/// The changes of a range of rows, in the order of their keys, as of one write.
pub(super) struct Scan {
    layer: Arc<Layer>,
    table: Table,
    at: u64,
    copied: VecDeque<(Bytes, Option<Bytes>)>,
    /// The key from which the next rows are copied, and the end; none where all were.
    rest: Option<(Bytes, Bound<Bytes>)>,
}

impl Scan {
    pub(super) fn new(layer: Arc<Layer>, table: Table, bounds: RowBounds<'_>, at: u64) -> Self {
        let mut scan = Self { layer, table, at, copied: VecDeque::new(), rest: None };
        scan.copy_rows(bounds);
        scan
    }

    /// The key of the next row.
    pub(super) fn next_key(&mut self) -> Option<&Bytes> {
        while self.copied.is_empty()
            && let Some((from, to)) = self.rest.take()
        {
            self.copy_rows((Bound::Included(&from), to.as_ref().map(|key| &key[..])));
        }
        self.copied.front().map(|(key, _)| key)
    }

    /// What the row of this key became, if it is the next one.
    pub(super) fn take(&mut self, key: &Bytes) -> Option<Option<Bytes>> {
        self.copied.pop_front_if(|(next, _)| next == key).map(|(_, value)| value)
    }

    fn copy_rows(&mut self, bounds: RowBounds<'_>) {
        let tables = self.layer.read();
        for (number, (key, versions)) in tables[self.table.index()].range::<[u8], _>(bounds).enumerate() {
            if number == SCAN_ROWS {
                self.rest = Some((key.clone(), bounds.1.map(Bytes::copy_from_slice)));
                return;
            }
            if let Some(value) = as_of(versions, self.at) {
                self.copied.push_back((key.clone(), value.clone()));
            }
        }
    }
}
