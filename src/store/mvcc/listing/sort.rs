//! Lists keys in an order other than ascending by key, such as by revision or by value, in bounded memory.
//!
//! The sort works in passes. Each pass scans the whole range and selects the keys that come next in the requested order: as many
//! as the request's limit allows and as fit into memory. A list that fits into memory takes one pass.

use std::cmp::Ordering;

use aspen_model::{KeyValue, RangeRequest, SortOrder, SortTarget};
use bytes::Bytes;

use super::scan::{Pause, Scan};
use super::{Source, is_within};
use crate::mvcc::encoding::KeyMeta;
use crate::mvcc::error::StateError;
use crate::mvcc::read;

/// The most bytes of keys that one pass of a sort may select, until `grant_memory` raises that limit. While the pass scans, it
/// may hold twice as much before it drops the keys that sort last.
const SMALL_BYTES: usize = if cfg!(test) { 3 * ENTRY_BYTES } else { 32 * 1024 };

/// The most bytes of keys that one pass of a sort may select, however much memory `grant_memory` gives it.
const LARGE_BYTES: usize = if cfg!(test) { 5 * ENTRY_BYTES } else { 32 * 1024 * 1024 };

/// Memory that a selected key takes beside its bytes.
const ENTRY_BYTES: usize = size_of::<Entry>() + 32;

/// When a sort by value limits the work of a step, this many bytes of values count as one row, because they take about as long
/// to read.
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

/// A sorted list in progress.
#[derive(Clone, Debug)]
pub(super) struct Sort {
    order: Order,
    whole: Scan,
    /// The scan of the current pass over the whole range. It is `None` between passes, while the keys that the last pass
    /// selected are being returned.
    pass: Option<Scan>,
    /// During a pass, the candidates in any order. After the pass, the selected keys in reverse order.
    entries: Vec<Entry>,
    entries_bytes: usize,
    /// The last key that an earlier pass selected.
    after: Option<KeyValue>,
    /// The first key, in sort order, that this pass has dropped for lack of memory or because of the limit. Keys that sort after
    /// it are ignored for the rest of the pass.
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

    /// Continues the pass in progress, which selects up to `wanted` keys. Returns whether it is complete.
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

    /// The next key of those that the last pass selected.
    pub(super) fn peek(&self) -> Option<&Entry> {
        self.entries.last()
    }

    pub(super) fn advance(&mut self) {
        self.entries.pop();
    }

    /// Whether keys follow those that the last pass selected.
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

    /// Sorts the collected keys, and keeps at most the first `wanted` of them, as far as they fit into the sort's memory.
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
