//! Lists keys in an order other than ascending by key, such as by revision or by value, in bounded memory.
//!
//! A sort scans the range once, and keeps a short entry for each key. Only if those entries exceed its memory
//! does it take several passes. Each pass then scans the whole range, and selects the keys that come next in
//! the requested order.
//!
//! A sort begins with a little memory, for which it need not ask. If that is too little, it waits for a grant
//! and starts over.
//!
//! # Invariants
//!
//! Writes sort too, without a grant. How many rows such a sort reads, and whether it completes, decides the
//! reply that a session stores. So both must stay the same in all builds.

use std::cmp::Ordering;

use aspen_model::{KeyValue, RangeRequest, Revision, SortOrder, SortTarget};
use bytes::Bytes;

use super::scan::{Pause, Scan};
use super::{Source, is_within};
use crate::mvcc::encoding::{ChangeId, KeyMeta};
use crate::mvcc::error::StateError;
use crate::mvcc::read;
use crate::mvcc::tables::Tables;

/// The memory for the keys that a sort selects without a grant, in bytes. While it scans the range, it may
/// hold twice as much before it drops the keys that sort last. Must stay stable.
const SMALL_BYTES: usize = if cfg!(test) { 3 * WHOLE_ENTRY_BYTES } else { 32 * 1024 };

/// The least memory that is worth a grant.
const SORT_GRANT_MIN_BYTES: usize = 4 * SMALL_BYTES;

/// The most memory that a sort uses, whatever it is granted. It holds the entries of 1.6 million keys.
pub const SORT_GRANT_MAX_BYTES: usize = 64 * 1024 * 1024;

/// What an entry with its key and metadata counts for, in addition to the bytes of the key and the value.
/// Must stay stable.
const WHOLE_ENTRY_BYTES: usize = 168;

/// What the allocator adds to a value that an entry holds.
const ALLOCATION_BYTES: usize = 32;

/// Limits the values that one step of a sort reads: this many bytes for each row in the step's row budget.
/// That many bytes take about as long to read as a row.
const ROW_BYTES: usize = 512;

/// A key to be sorted.
#[derive(Clone, Debug)]
struct Entry {
    rank: Rank,
    /// The number of keys before this one in the range. It breaks ties, and is the same in every pass.
    position: u64,
    key: Key,
}

/// What a key is sorted by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Number(u64),
    Value(Box<[u8]>),
}

#[derive(Clone, Debug)]
enum Key {
    /// The key and its metadata, which a sort without a grant keeps.
    Whole(Box<(Bytes, KeyMeta)>),
    /// The change whose row has the key and its metadata. A nested [`ChangeId`] would add padding.
    InChange { revision: Revision, sub: u32 },
}

/// A requested sort order other than ascending by key, which is the table's own order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Order {
    pub(crate) target: SortTarget,
    descends: bool,
}

impl Order {
    pub(crate) fn of(request: &RangeRequest) -> Option<Self> {
        let descends = request.sort_order() == SortOrder::Descend;
        request.is_sorted().then(|| Self { target: request.sort_target(), descends })
    }

    /// Compares by the sort target, and breaks ties by key.
    pub(crate) fn compare(self, left: &KeyValue, right: &KeyValue) -> Ordering {
        let ordering = match self.target {
            SortTarget::Key => left.key.cmp(&right.key),
            SortTarget::Version => left.version.cmp(&right.version),
            SortTarget::Create => left.create_revision.cmp(&right.create_revision),
            SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
            SortTarget::Value => left.value.cmp(&right.value),
        };
        self.direct(ordering).then_with(|| left.key.cmp(&right.key))
    }

    fn compare_entries(self, left: &Entry, right: &Entry) -> Ordering {
        self.direct(left.rank.cmp(&right.rank)).then(left.position.cmp(&right.position))
    }

    fn direct(self, ordering: Ordering) -> Ordering {
        if self.descends { ordering.reverse() } else { ordering }
    }
}

/// The state of a range read that returns its keys in a requested sort order.
#[derive(Clone, Debug)]
pub(super) struct Sort {
    order: Order,
    whole: Scan,
    /// The scan of the current pass over the whole range. It is `None` between passes, while the keys that
    /// the last pass selected are being returned.
    pass: Option<Scan>,
    /// During a pass over the range, the candidate keys, unsorted. After the pass, the selected keys in
    /// reverse sort order, so that the next key to return is the last element.
    entries: Vec<Entry>,
    entries_bytes: usize,
    /// The last key, in sort order, that earlier passes have selected. The next pass considers only keys that
    /// sort after it.
    after: Option<Entry>,
    /// The first key, in sort order, that this pass has dropped for lack of memory or because of the
    /// request's limit. Keys that sort after it are ignored for the rest of the pass.
    cutoff: Option<Entry>,
    granted_bytes: Option<usize>,
    needs_memory: bool,
    longest_value_bytes: usize,
    /// The number of keys in the range, once a pass is complete.
    pub(super) count: u64,
}

impl Sort {
    pub(super) fn new(order: Order, whole: Scan) -> Self {
        Self {
            order,
            pass: Some(whole.clone()),
            whole,
            entries: Vec::new(),
            entries_bytes: 0,
            after: None,
            cutoff: None,
            granted_bytes: None,
            needs_memory: false,
            longest_value_bytes: 0,
            count: 0,
        }
    }

    /// Returns a scan of the whole range, unless this sort may already have returned a key.
    pub(super) fn unsorted(&self) -> Option<Scan> {
        self.after.is_none().then(|| self.whole.clone())
    }

    /// Whether the sort is paused until [`Self::grant_memory`] gives it more memory.
    pub(super) fn needs_memory(&self) -> bool {
        self.needs_memory
    }

    /// The least memory that this sort can work in. Besides its entries, it holds up to three values: that of
    /// the key it has reached, and those of `after` and `cutoff`.
    pub(super) fn grant_min_bytes(&self) -> usize {
        SORT_GRANT_MIN_BYTES.max(4 * self.longest_value_bytes)
    }

    pub(super) fn grant_memory(&mut self, bytes: usize) {
        assert!(bytes >= SORT_GRANT_MIN_BYTES, "a grant is more than a sort has without asking");
        // Tests take several passes over a few keys.
        let max_bytes = if cfg!(test) { 10 * size_of::<Entry>() } else { SORT_GRANT_MAX_BYTES };
        (self.granted_bytes, self.needs_memory) = (Some(bytes.min(max_bytes)), false);
    }

    /// Continues the current pass, which scans the whole range to select the next keys in sort order, at most
    /// `wanted` of them. Returns whether the pass is complete.
    pub(super) fn select(
        &mut self,
        source: &Source<'_>,
        request: &RangeRequest,
        wanted: usize,
        rows_left: &mut usize,
    ) -> Result<bool, StateError> {
        if self.needs_memory {
            return Ok(false);
        }
        let Some(mut pass) = self.pass.take() else { return Ok(true) };
        let mut value_bytes_left = rows_left.saturating_mul(ROW_BYTES);
        let pause = pass.run(source.tables, source.next, rows_left, |key, live| {
            if value_bytes_left == 0 || self.needs_memory {
                return Ok(false);
            }
            if is_within(request, &live) {
                let entry = self.entry(source.tables, key, live)?;
                let value_bytes = entry.value().map_or(0, <[u8]>::len);
                value_bytes_left = value_bytes_left.saturating_sub(value_bytes);
                self.longest_value_bytes = self.longest_value_bytes.max(value_bytes);
                self.consider(entry, wanted);
            }
            self.count += 1;
            Ok(true)
        })?;
        if pause == Pause::Ended {
            self.prune(wanted, self.granted_bytes.unwrap_or(SMALL_BYTES));
        }
        if self.needs_memory {
            self.begin_pass();
        } else if pause == Pause::Ended {
            self.after = self.entries.last().cloned();
            self.entries.reverse();
        } else {
            self.pass = Some(pass);
        }
        Ok(self.pass.is_none())
    }

    /// Whether all keys that the last pass selected have been returned.
    pub(super) fn is_drained(&self) -> bool {
        self.entries.is_empty()
    }

    /// The next key in sort order. Returns `None` if there is none, or if it must be read and no rows are
    /// left.
    pub(super) fn peek(
        &self,
        tables: &Tables,
        rows_left: &mut usize,
    ) -> Result<Option<(Bytes, KeyMeta)>, StateError> {
        match self.entries.last().map(|entry| &entry.key) {
            Some(Key::Whole(whole)) => Ok(Some((**whole).clone())),
            Some(&Key::InChange { revision, sub }) if *rows_left > 0 => {
                let (key, live, row_bytes) = read::put_at(tables, ChangeId { revision, sub })?;
                *rows_left = rows_left.saturating_sub(1 + row_bytes / ROW_BYTES);
                Ok(Some((key, live)))
            }
            _ => Ok(None),
        }
    }

    pub(super) fn advance(&mut self) {
        self.entries.pop();
    }

    /// Whether the last pass had to leave out keys, for lack of memory or because of the request's limit.
    pub(super) fn has_more(&self) -> bool {
        self.cutoff.is_some()
    }

    pub(super) fn begin_pass(&mut self) {
        (self.entries, self.entries_bytes, self.cutoff, self.count) = (Vec::new(), 0, None, 0);
        self.pass = Some(self.whole.clone());
    }

    /// The entry for the key that the pass has reached.
    fn entry(&self, tables: &Tables, key: &[u8], live: KeyMeta) -> Result<Entry, StateError> {
        let ChangeId { revision, sub } = live.changed;
        let rank = match self.order.target {
            SortTarget::Key => Rank::Number(self.count),
            SortTarget::Version => Rank::Number(live.version),
            SortTarget::Create => Rank::Number(live.create_revision.0),
            SortTarget::Mod => Rank::Number(revision.0),
            SortTarget::Value => Rank::Value(Vec::from(read::value(tables, key, &live)?).into()),
        };
        let key = match self.granted_bytes {
            Some(_) => Key::InChange { revision, sub },
            None => Key::Whole(Box::new((Bytes::copy_from_slice(key), live))),
        };
        Ok(Entry { rank, position: self.count, key })
    }

    fn consider(&mut self, entry: Entry, wanted: usize) {
        let compared_with = |other: &Entry| self.order.compare_entries(&entry, other);
        if self.after.as_ref().is_some_and(|after| compared_with(after).is_le())
            || self.cutoff.as_ref().is_some_and(|cutoff| compared_with(cutoff).is_ge())
        {
            return;
        }
        self.entries_bytes += entry.bytes();
        self.entries.push(entry);
        let (full_bytes, kept_bytes) = match self.granted_bytes {
            Some(bytes) => (bytes, bytes / 4 * 3),
            None => (2 * SMALL_BYTES, SMALL_BYTES),
        };
        if self.entries.len() / 2 >= wanted || self.entries_bytes >= full_bytes {
            self.prune(wanted, kept_bytes);
        }
    }

    /// Sorts the collected keys and keeps only the first ones: at most `wanted`, and no more than fit into
    /// `max_bytes`. The first key is kept even if it alone exceeds that limit. The first key that is dropped
    /// becomes `cutoff`.
    fn prune(&mut self, wanted: usize, max_bytes: usize) {
        self.entries.sort_unstable_by(|left, right| self.order.compare_entries(left, right));
        let mut kept = 0;
        self.entries_bytes = 0;
        for entry in self.entries.iter().take(wanted) {
            if self.entries_bytes + entry.bytes() > max_bytes {
                self.needs_memory = self.granted_bytes.is_none();
                if kept > 0 {
                    break;
                }
            }
            self.entries_bytes += entry.bytes();
            kept += 1;
        }
        if let Some(first_left_out) = self.entries.drain(kept..).next() {
            self.cutoff = Some(first_left_out);
        }
    }
}

impl Entry {
    fn value(&self) -> Option<&[u8]> {
        match &self.rank {
            Rank::Number(_) => None,
            Rank::Value(value) => Some(value),
        }
    }

    /// The memory that this entry counts for.
    fn bytes(&self) -> usize {
        match (&self.key, self.value()) {
            (Key::Whole(whole), value) => WHOLE_ENTRY_BYTES + whole.0.len() + value.map_or(0, <[u8]>::len),
            (Key::InChange { .. }, None) => size_of::<Self>(),
            (Key::InChange { .. }, Some(value)) => size_of::<Self>() + ALLOCATION_BYTES + value.len(),
        }
    }
}

const _: () = assert!(size_of::<Entry>() <= 40, "`SORT_GRANT_MAX_BYTES` and the manual count on this size");
