//! Evaluates a transaction against rows that were already read from SQLite. The outcome says which branch
//! runs, what each operation returns, and which changes must be written.
//!
//! The outcome is valid only while the keys that were read are unchanged. The SQL statement that writes the
//! changes checks that. The write's revision is not known in advance, so the reply holds the placeholder
//! [`PENDING`] until [`settle`] fills in the revision.

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::compare::{CompareResult, CompareTarget, TargetUnion};
use aspen_model::request_op::Request as OneOf;
use aspen_model::response_op::Response;
use aspen_model::{
    Compare, DeleteRangeResponse, KeyRange, KeyValue, KvError, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, Revision, TxnRequest, TxnResponse, limits,
};
use bytes::Bytes;

use super::statement::{Guard, Step};
use super::unsupported;
use crate::query::{Found, Seen, Span, Wanted};

/// Maximum number of keys that one range delete may remove. A larger delete is refused, because every key
/// must be read before it is deleted.
const DELETE_MAX_KEYS: usize = 10_000;

/// The placeholder for the revision of a write that is not applied yet.
const PENDING: i64 = i64::MAX;

/// The result of evaluating a transaction: its response, its changes, and the conditions under which they are
/// valid.
#[derive(Clone, Debug)]
pub(super) struct Outcome {
    pub response: TxnResponse,
    pub steps: Vec<Step>,
    pub guards: Vec<Guard>,
    /// The revision at which the keys were read, if the transaction changes nothing.
    pub unchanged_at: Option<Revision>,
}

/// Maps each comparison and operation of a transaction to the key range that is read for it. Each number is
/// an index into the list that `wanted` returns. An operation that needs no read has `None`.
pub(super) struct SpanIndexes {
    compare: Vec<usize>,
    success: Vec<Option<usize>>,
    failure: Vec<Option<usize>>,
}

/// Refuses a transaction that asks for more than this backend can do.
pub(super) fn ensure_supported(txn: &TxnRequest) -> Result<(), KvError> {
    if txn.compare.iter().any(|compare| !compare.range_end.is_empty()) {
        return Err(unsupported("comparisons of ranges"));
    }
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
        Some(OneOf::RequestPut(put)) if *put != plain(put) => Err(unsupported("options of puts")),
        Some(OneOf::RequestDeleteRange(delete)) if delete.prev_kv => Err(unsupported("previous values")),
        Some(OneOf::RequestRange(range)) => ensure_plain(range),
        Some(OneOf::RequestTxn(_)) | None => Err(unsupported("nested transactions")),
        Some(OneOf::RequestPut(_) | OneOf::RequestDeleteRange(_)) => Ok(()),
    })
}

fn plain(put: &PutRequest) -> PutRequest {
    PutRequest::owned(put.key.clone(), put.value.clone())
}

/// Refuses a read that sorts, counts, or filters by revision.
pub(super) fn ensure_plain(range: &RangeRequest) -> Result<(), KvError> {
    let RangeRequest { limit, keys_only, serializable, revision, .. } = *range;
    let plain = RangeRequest { limit, keys_only, serializable, revision, ..range.range().into() };
    if *range == plain { Ok(()) } else { Err(unsupported("reads that sort, count, or select by revision")) }
}

/// Returns the outcome of a transaction that only puts keys and has no comparisons, so that nothing must be
/// read first. Returns `None` for any other transaction.
pub(super) fn blind(txn: &TxnRequest) -> Option<Outcome> {
    if !txn.compare.is_empty() || txn.success.is_empty() {
        return None;
    }
    let steps = txn.success.iter().map(put_step).collect::<Option<Vec<_>>>()?;
    let set = ResponseOp { response: Some(Response::ResponsePut(PutResponse::default())) };
    let response = TxnResponse { header: None, succeeded: true, responses: vec![set; steps.len()] };
    Some(Outcome { response, steps, guards: Vec::new(), unchanged_at: None })
}

fn put_step(op: &RequestOp) -> Option<Step> {
    match &op.request {
        Some(OneOf::RequestPut(PutRequest { key, value, lease, .. })) => {
            Some(Step::Put { key: key.clone(), value: value.clone(), lease: *lease })
        }
        _ => None,
    }
}

/// Returns the list of key ranges (spans) that must be read to evaluate a transaction. Also returns, for each
/// comparison and operation, the index of its range in that list.
pub(super) fn wanted(txn: &TxnRequest) -> (Vec<Wanted>, SpanIndexes) {
    let mut wanted = Vec::new();
    let mut add_span = |want: Wanted| {
        wanted.push(want);
        wanted.len() - 1
    };
    let compare = txn.compare.iter().map(|compare| {
        let span = Span::of(&compare.range()).expect("one key is no empty range");
        let keys_only = compare.target() != CompareTarget::Value;
        add_span(Wanted { span, rows_max_count: 1, bytes_max: limits::RANGE_MAX_BYTES, keys_only })
    });
    let compare = compare.collect();
    let mut of_op = |op: &RequestOp| {
        // Read `spare` more rows than the operation needs, because earlier operations in the transaction may
        // put or delete some of the keys.
        let spare = limits::TXN_OPS_MAX_COUNT;
        let (range, rows, bytes_max, keys_only) = match op.request.as_ref()? {
            OneOf::RequestDeleteRange(delete) => {
                (delete.range(), DELETE_MAX_KEYS, limits::RANGE_MAX_BYTES, true)
            }
            OneOf::RequestRange(range) => {
                (range.range(), page_keys(range), limits::TXN_READ_MAX_BYTES, range.keys_only)
            }
            OneOf::RequestPut(_) | OneOf::RequestTxn(_) => return None,
        };
        let span = Span::of(&range)?;
        Some(add_span(Wanted { span, rows_max_count: rows + spare, bytes_max, keys_only }))
    };
    let success = txn.success.iter().map(&mut of_op).collect();
    let failure = txn.failure.iter().map(&mut of_op).collect();
    (wanted, SpanIndexes { compare, success, failure })
}

/// Returns the maximum number of keys for one read: the request's `limit`, capped at `RANGE_MAX_KEYS`. A
/// request without a limit gets that cap.
pub(super) fn page_keys(request: &RangeRequest) -> usize {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    limit.unwrap_or(usize::MAX).min(limits::RANGE_MAX_KEYS)
}

/// Evaluates a transaction against the rows in `seen`.
///
/// # Errors
/// [`KvError::DeletesTooMuch`].
pub(super) fn run(txn: &TxnRequest, span_indexes: &SpanIndexes, seen: &Seen) -> Result<Outcome, KvError> {
    let mut used: BTreeSet<usize> = span_indexes.compare.iter().copied().collect();
    let holds =
        |(compare, span_index): (&Compare, &usize)| holds(compare, seen.spans[*span_index].rows.first());
    let succeeded = txn.compare.iter().zip(&span_indexes.compare).all(holds);
    let (ops, span_indexes) =
        if succeeded { (&txn.success, &span_indexes.success) } else { (&txn.failure, &span_indexes.failure) };
    let mut run = Run { touched: BTreeMap::new(), steps: Vec::new(), bytes_left: limits::TXN_READ_MAX_BYTES };
    let mut responses = Vec::with_capacity(ops.len());
    for (op, span_index) in ops.iter().zip(span_indexes) {
        used.extend(span_index);
        let response = Some(run.op(op, span_index.map(|span_index| &seen.spans[span_index]))?);
        responses.push(ResponseOp { response });
    }
    let response = TxnResponse { header: None, succeeded, responses };
    let (guards, unchanged_at) = if run.steps.is_empty() {
        // It takes effect at the moment of the read, whatever changes later.
        (Vec::new(), Some(seen.revision))
    } else {
        (used.into_iter().map(|span_index| Guard::of(&seen.spans[span_index])).collect(), None)
    };
    Ok(Outcome { response, steps: run.steps, guards, unchanged_at })
}

/// Whether the transaction has a put or a delete in either branch.
pub(super) fn may_write(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| !matches!(op.request, Some(OneOf::RequestRange(_))))
}

/// Replaces each `PENDING` in a response with the revision at which the write was applied.
pub(super) fn settle(response: &mut TxnResponse, revision: Revision) {
    for op in &mut response.responses {
        let Some(Response::ResponseRange(range)) = &mut op.response else { continue };
        for kv in &mut range.kvs {
            for of in [&mut kv.create_revision, &mut kv.mod_revision] {
                if *of == PENDING {
                    *of = revision.into();
                }
            }
        }
    }
}

fn holds(compare: &Compare, row: Option<&KeyValue>) -> bool {
    let number = |of: fn(&KeyValue) -> i64| row.map_or(0, of);
    // If the comparison gives no operand, compare with 0 or with an empty value.
    let default = match compare.target() {
        CompareTarget::Value => TargetUnion::Value(Default::default()),
        CompareTarget::Version => TargetUnion::Version(0),
        CompareTarget::Create => TargetUnion::CreateRevision(0),
        CompareTarget::Mod => TargetUnion::ModRevision(0),
        CompareTarget::Lease => TargetUnion::Lease(0),
    };
    let ordering = match compare.target_union.as_ref().unwrap_or(&default) {
        // If the key does not exist, any comparison of its value is false.
        TargetUnion::Value(value) => match row {
            None => return false,
            Some(row) => row.value.cmp(value),
        },
        TargetUnion::Version(version) => number(|row| row.version).cmp(version),
        TargetUnion::CreateRevision(revision) => number(|row| row.create_revision).cmp(revision),
        TargetUnion::ModRevision(revision) => number(|row| row.mod_revision).cmp(revision),
        TargetUnion::Lease(lease) => number(|row| row.lease).cmp(lease),
    };
    match compare.result() {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::NotEqual => ordering.is_ne(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
    }
}

/// How earlier operations in the same transaction have changed one key.
#[derive(Default)]
struct Touched {
    /// Whether the transaction has deleted the key at some point. A later put then creates it as a new key,
    /// with a new create revision and version.
    is_new: bool,
    /// The key's latest put in this transaction, or `None` if the latest operation on the key was a delete.
    put: Option<Put>,
}

struct Put {
    value: Bytes,
    lease: i64,
    times: i64,
}

/// The state of a transaction's branch while its operations are evaluated in order.
struct Run {
    touched: BTreeMap<Bytes, Touched>,
    steps: Vec<Step>,
    bytes_left: usize,
}

impl Run {
    fn op(&mut self, op: &RequestOp, found: Option<&Found>) -> Result<Response, KvError> {
        Ok(match op.request.as_ref().expect("the transaction was found to be supported") {
            OneOf::RequestPut(PutRequest { key, value, lease, .. }) => {
                let touched = self.touched.entry(key.clone()).or_default();
                let times = touched.put.as_ref().map_or(0, |put| put.times) + 1;
                touched.put = Some(Put { value: value.clone(), lease: *lease, times });
                self.steps.extend(put_step(op));
                Response::ResponsePut(PutResponse::default())
            }
            OneOf::RequestDeleteRange(delete) => {
                let deleted = self.delete(&delete.range(), found)?;
                Response::ResponseDeleteRange(DeleteRangeResponse {
                    deleted,
                    ..DeleteRangeResponse::default()
                })
            }
            OneOf::RequestRange(range) => Response::ResponseRange(
                found.map_or_else(RangeResponse::default, |found| self.read(found, range)),
            ),
            OneOf::RequestTxn(_) => unreachable!("nested transactions are not supported"),
        })
    }

    fn delete(&mut self, range: &KeyRange, found: Option<&Found>) -> Result<i64, KvError> {
        let (Some(found), Some(span)) = (found, Span::of(range)) else { return Ok(0) };
        let keys: Vec<Bytes> = self.live(found).into_keys().collect();
        if found.more || keys.len() > DELETE_MAX_KEYS {
            let (max_keys, max_bytes) = (DELETE_MAX_KEYS, limits::RANGE_MAX_BYTES);
            return Err(KvError::DeletesTooMuch { max_keys, max_bytes });
        }
        let deleted = i64::try_from(keys.len()).expect("a look is bounded");
        for key in keys {
            self.touched.insert(key, Touched { is_new: true, put: None });
        }
        if deleted > 0 {
            self.steps.push(Step::Delete(span));
        }
        Ok(deleted)
    }

    fn read(&mut self, found: &Found, request: &RangeRequest) -> RangeResponse {
        let mut response = RangeResponse { more: found.more, ..RangeResponse::default() };
        for mut kv in self.live(found).into_values() {
            if request.keys_only {
                kv.value = Bytes::new();
            }
            let cost = kv.key.len() + kv.value.len() + limits::KV_OVERHEAD_BYTES;
            if response.kvs.len() == page_keys(request) || cost > self.bytes_left {
                response.more = true;
                break;
            }
            self.bytes_left -= cost;
            response.kvs.push(kv);
        }
        response
    }

    /// Returns the keys that were read from a range, with the changes of the transaction's earlier operations
    /// applied.
    fn live(&self, found: &Found) -> BTreeMap<Bytes, KeyValue> {
        let mut live: BTreeMap<Bytes, KeyValue> =
            found.rows.iter().map(|row| (row.key.clone(), row.clone())).collect();
        let start = found.covered.start.clone();
        for (key, touched) in self.touched.range(start..).take_while(|(key, _)| found.covered.contains(key)) {
            let before = live.remove(key).filter(|_| !touched.is_new);
            if let Some(put) = &touched.put {
                live.insert(
                    key.clone(),
                    KeyValue {
                        key: key.clone(),
                        value: put.value.clone(),
                        create_revision: before.as_ref().map_or(PENDING, |before| before.create_revision),
                        mod_revision: PENDING,
                        version: before.as_ref().map_or(0, |before| before.version) + put.times,
                        lease: put.lease,
                    },
                );
            }
        }
        live
    }
}
