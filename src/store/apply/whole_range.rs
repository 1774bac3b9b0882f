//! Reads a range of keys as a part of a write, such as a transaction. The whole result goes into the write's
//! reply.
//!
//! A write is refused if its reads exceed its [`Budget`], which limits how much the write may scan and
//! return. This module must always charge the same costs to the budget in the same order. Any change would
//! alter the outcome of writes that are already logged.

use aspen_model::{KeyValue, KvError, RangeRequest, RangeResponse, SortTarget, limits};
use bytes::Bytes;

use super::Failure;
use super::budget::Budget;
use crate::mvcc::encoding::KeyMeta;
use crate::mvcc::error::StateError;
use crate::mvcc::listing::{Order, Pause, Scan, Source, is_within};
use crate::mvcc::read::{cost, key_value, value};
use crate::mvcc::tables::Tables;

/// Reads the keys that a range request inside a write asks for. If they exceed the write's `budget`, the
/// write is refused. But if `budget.cuts_ranges` is set and the request needs no sorting, a result that is
/// too large to return is cut to its first keys instead.
pub(super) fn read(
    source: &Source<'_>,
    request: &RangeRequest,
    budget: &mut Budget,
) -> Result<RangeResponse, Failure> {
    let before = source.point_of(request)?;
    let is_old = before < source.next;
    let mut rows_left = if is_old { budget.old_rows } else { usize::MAX };
    let mut whole = Whole {
        tables: source.tables,
        request,
        order: Order::of(request),
        response: RangeResponse::default(),
        unsorted: Vec::new(),
        unsorted_bytes: 0,
        keys_max_count: usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX),
        budget,
    };
    let mut refusal = None;
    let mut scan = Scan::new(request.range(), before);
    let pause = scan.run(source.tables, source.next, &mut rows_left, |key, live| {
        refusal = whole.add(key, live)?.err();
        Ok(refusal.is_none())
    })?;
    if pause == Pause::OutOfRows {
        let requested = request.revision.into();
        let max_rows = limits::READ_ROWS_MAX_COUNT;
        return Err(KvError::HistoryTooLong { requested, max_rows }.into());
    }
    if is_old {
        whole.budget.old_rows = rows_left;
    }
    let is_cut = whole.budget.cuts_ranges
        && whole.order.is_none()
        && matches!(refusal, Some(KvError::ReturnsTooMuch { .. }));
    let response = whole.finish()?;
    if is_cut {
        // The response holds only the keys that fit into the budget. The remaining keys are not counted, just
        // as in one page of a paginated read.
        return Ok(RangeResponse { more: true, count: 0, ..response });
    }
    refusal.map_or(Ok(response), |refusal| Err(refusal.into()))
}

/// Builds the response to a range read inside a write, one key at a time, and charges the keys to the write's
/// budget.
struct Whole<'r> {
    tables: &'r Tables,
    request: &'r RangeRequest,
    order: Option<Order>,
    response: RangeResponse,
    /// The candidate keys for a sorted response, in no particular order yet. It stays empty if the request
    /// asks for no sorting.
    unsorted: Vec<(KeyValue, KeyMeta)>,
    unsorted_bytes: usize,
    keys_max_count: usize,
    budget: &'r mut Budget,
}

impl Whole<'_> {
    /// Counts a scanned key, and keeps it for the response if it passes the request's filters and limit.
    /// `Ok(Err(_))` means that the write has scanned or returned more than its `Budget` allows.
    fn add(&mut self, key: &[u8], live: KeyMeta) -> Result<Result<(), KvError>, StateError> {
        if let Err(refusal) = self.budget.scan(key.len()) {
            return Ok(Err(refusal));
        }
        self.response.count += 1;
        if self.request.count_only || !is_within(self.request, &live) {
            return Ok(Ok(()));
        }
        if let Some(order) = self.order {
            let value = if order.target == SortTarget::Value {
                value(self.tables, key, &live)?
            } else {
                Bytes::new()
            };
            return Ok(self.add_candidate(order, key_value(key, live, value), live));
        }
        if self.response.kvs.len() == self.keys_max_count {
            self.response.more = true;
            return Ok(Ok(()));
        }
        let value = if self.request.keys_only { Bytes::new() } else { value(self.tables, key, &live)? };
        let kv = key_value(key, live, value);
        Ok(self.budget.count_returned(cost(&kv)).map(|()| self.response.kvs.push(kv)))
    }

    /// Keeps a key for a sorted response. Whether it is within the request's limit is decided later, by
    /// sorting.
    fn add_candidate(&mut self, order: Order, kv: KeyValue, live: KeyMeta) -> Result<(), KvError> {
        self.unsorted_bytes += cost(&kv);
        self.unsorted.push((kv, live));
        // Prune the candidates in bulk, which keeps the cost proportional to that of the scan. Pruning is due
        // when their number reaches twice the request's limit, or when their size exceeds twice the bytes
        // that the write may still return.
        let is_due = self.unsorted.len() / 2 >= self.keys_max_count;
        if is_due || self.unsorted_bytes / 2 > self.budget.returned_bytes.left() {
            self.prune(order);
            { *self.budget }.count_returned(self.unsorted_bytes)?;
        }
        Ok(())
    }

    /// Drops the collected keys that sort too late to be within the request's limit.
    fn prune(&mut self, order: Order) {
        if self.unsorted.len() <= self.keys_max_count {
            return;
        }
        self.response.more = true;
        let last = self.keys_max_count - 1;
        self.unsorted.select_nth_unstable_by(last, |(left, _), (right, _)| order.compare(left, right));
        self.unsorted.truncate(self.keys_max_count);
        self.unsorted_bytes = self.unsorted.iter().map(|(kv, _)| cost(kv)).sum();
    }

    fn finish(mut self) -> Result<RangeResponse, Failure> {
        if let Some(order) = self.order {
            self.prune(order);
            self.unsorted.sort_unstable_by(|(left, _), (right, _)| order.compare(left, right));
            for (mut kv, live) in std::mem::take(&mut self.unsorted) {
                if order.target != SortTarget::Value && !self.request.keys_only {
                    kv.value = value(self.tables, &kv.key, &live)?;
                }
                self.budget.count_returned(cost(&kv))?;
                self.response.kvs.push(kv);
            }
        }
        if self.request.keys_only {
            self.response.kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        Ok(self.response)
    }
}
