//! Lists keys in an order other than ascending by key, such as by revision or by value, in bounded memory.
//!
//! The sort works in passes. Each pass scans the whole range and selects the keys that come next in the
//! requested order: as many as the request's limit allows and as fit into memory. A list that fits into
//! memory takes one pass. A pass starts over if it has to wait for a higher memory limit.

use std::cmp::Ordering;

use aspen_model::{KeyValue, RangeRequest, SortOrder, SortTarget};
use bytes::Bytes;

use super::scan::{Pause, Scan};
use super::{Source, is_within};
use crate::mvcc::encoding::KeyMeta;
use crate::mvcc::error::StateError;
use crate::mvcc::read;

/// The initial memory limit for the keys that one pass of a sort selects, in bytes. `grant_memory` raises the
/// limit. While a pass scans the range, it may hold twice the limit before it drops the keys that sort last.
const SMALL_BYTES: usize = if cfg!(test) { 3 * ENTRY_BYTES } else { 32 * 1024 };

/// The most bytes of keys that one pass of a sort may select, however much memory `grant_memory` gives it.
const LARGE_BYTES: usize = if cfg!(test) { 5 * ENTRY_BYTES } else { 32 * 1024 * 1024 };

/// The memory that a sort needs for each key that it holds, in addition to the bytes of the key and its
/// value.
const ENTRY_BYTES: usize = size_of::<Entry>() + 32;

/// Limits the values that one step of a sort by value reads: this many bytes for each row in the step's row
/// budget. That many bytes take about as long to read as a row.
const ROW_BYTES: usize = 512;

/// A key to be sorted, with its metadata. It includes the value only if the keys are sorted by value.
pub(super) type Entry = (KeyValue, KeyMeta);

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
        let ordering = if self.descends { ordering.reverse() } else { ordering };
        ordering.then_with(|| left.key.cmp(&right.key))
    }
}

/// The state of a range read that returns its keys in a requested sort order. Each pass scans the whole range
/// and selects the keys that come next in that order.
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
    after: Option<KeyValue>,
    /// The first key, in sort order, that this pass has dropped for lack of memory or because of the
    /// request's limit. Keys that sort after it are ignored for the rest of the pass.
    cutoff: Option<KeyValue>,
    max_bytes: usize,
    needs_memory: bool,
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
            max_bytes: SMALL_BYTES,
            needs_memory: false,
            count: 0,
        }
    }

    /// Whether the sort is paused until [`Self::grant_memory`] gives it more memory.
    pub(super) fn needs_memory(&self) -> bool {
        self.needs_memory
    }

    pub(super) fn grant_memory(&mut self, bytes: usize) {
        assert!(bytes / 2 > SMALL_BYTES, "a grant is more than a sort has without asking");
        (self.max_bytes, self.needs_memory) = (LARGE_BYTES.min(bytes / 2), false);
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
            self.count += 1;
            if is_within(request, &live) {
                let is_by_value = self.order.target == SortTarget::Value;
                let value = if is_by_value { read::value(source.tables, key, &live)? } else { Bytes::new() };
                value_bytes_left = value_bytes_left.saturating_sub(value.len());
                self.consider((read::key_value(key, live, value), live), wanted);
            }
            Ok(true)
        })?;
        if pause == Pause::Ended {
            self.prune(wanted);
        }
        if self.needs_memory {
            self.begin_pass();
        } else if pause == Pause::Ended {
            self.after = self.entries.last().map(|(kv, _)| kv.clone());
            self.entries.reverse();
        } else {
            self.pass = Some(pass);
        }
        Ok(self.pass.is_none())
    }

    /// The next key to return in sort order, or `None` if the keys selected by the last pass are used up.
    pub(super) fn peek(&self) -> Option<&Entry> {
        self.entries.last()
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

    fn consider(&mut self, entry: Entry, wanted: usize) {
        let compared_with = |other: &KeyValue| self.order.compare(&entry.0, other);
        if self.after.as_ref().is_some_and(|after| compared_with(after).is_le())
            || self.cutoff.as_ref().is_some_and(|cutoff| compared_with(cutoff).is_ge())
        {
            return;
        }
        self.entries_bytes += bytes(&entry);
        self.entries.push(entry);
        if self.entries.len() / 2 >= wanted || self.entries_bytes / 2 >= self.max_bytes {
            self.prune(wanted);
        }
    }

    /// Sorts the collected keys and keeps only the first ones: at most `wanted`, and no more than fit into
    /// the sort's memory limit. The first key is kept even if it alone exceeds that limit. The first key that
    /// is dropped becomes `cutoff`.
    fn prune(&mut self, wanted: usize) {
        self.entries.sort_unstable_by(|(left, _), (right, _)| self.order.compare(left, right));
        let mut kept = 0;
        self.entries_bytes = 0;
        for entry in self.entries.iter().take(wanted) {
            if self.entries_bytes + bytes(entry) > self.max_bytes {
                self.needs_memory = self.max_bytes == SMALL_BYTES;
                if kept > 0 {
                    break;
                }
            }
            self.entries_bytes += bytes(entry);
            kept += 1;
        }
        if let Some((first_left_out, _)) = self.entries.drain(kept..).next() {
            self.cutoff = Some(first_left_out);
        }
    }
}

fn bytes((kv, _): &Entry) -> usize {
    kv.key.len() + kv.value.len() + ENTRY_BYTES
}
