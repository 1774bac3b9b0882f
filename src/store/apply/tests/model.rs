//! etcd's key-value semantics once more, as plainly as they can be written, and random transactions on both.

use aspen_model::compare::{CompareResult, CompareTarget, TargetUnion};
use aspen_model::request_op::Request as OneOf;
use aspen_model::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyRange, KeyValue, LeaseGrantRequest, PutRequest,
    PutResponse, RangeRequest, RangeResponse, Request, RequestOp, ResponseOp, SortOrder, SortTarget,
    TxnRequest, TxnResponse,
};
use bytes::Bytes;

use super::*;
use crate::mvcc::listing::{Allowance, Censuses};
use crate::state::query::{self, PartialResponse, Query};

type Keys = BTreeMap<Bytes, KeyValue>;

/// The store as it is and as it was. It has granted lease 1 and no other.
#[derive(Default)]
struct Model {
    now: Keys,
    /// The keys at each revision, from 0 on.
    history: Vec<Keys>,
    compacted: i64,
}

impl Model {
    fn revision(&self) -> i64 {
        i64::try_from(self.history.len()).unwrap() - 1
    }

    /// Runs a transaction, or says which error refuses it.
    fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, &'static str> {
        let before = self.now.clone();
        let next = self.revision() + 1;
        let mut changed = false;
        match self.run(txn, &before, next, &mut changed) {
            Ok(response) => {
                if changed {
                    self.history.push(self.now.clone());
                }
                Ok(response)
            }
            Err(code) => {
                self.now = before;
                Err(code)
            }
        }
    }

    fn run(
        &mut self,
        txn: &TxnRequest,
        before: &Keys,
        next: i64,
        changed: &mut bool,
    ) -> Result<TxnResponse, &'static str> {
        let succeeded = txn.compare.iter().all(|compare| holds(before, compare));
        let mut response = TxnResponse { succeeded, ..TxnResponse::default() };
        for op in if succeeded { &txn.success } else { &txn.failure } {
            let done = match op.request.as_ref().unwrap() {
                OneOf::RequestRange(range) => Response::ResponseRange(self.range(range)?),
                OneOf::RequestPut(put) => {
                    let old = self.now.get(&put.key).cloned();
                    if (put.ignore_value || put.ignore_lease) && !before.contains_key(&put.key) {
                        return Err("key_not_found");
                    }
                    if put.lease > 1 {
                        return Err("lease_not_found");
                    }
                    let was = old.clone().unwrap_or_default();
                    let kv = KeyValue {
                        key: put.key.clone(),
                        value: if put.ignore_value { was.value } else { put.value.clone() },
                        lease: if put.ignore_lease { was.lease } else { put.lease },
                        create_revision: if old.is_some() { was.create_revision } else { next },
                        mod_revision: next,
                        version: was.version + 1,
                    };
                    self.now.insert(put.key.clone(), kv);
                    *changed = true;
                    Response::ResponsePut(PutResponse { header: None, prev_kv: old.filter(|_| put.prev_kv) })
                }
                OneOf::RequestDeleteRange(delete) => {
                    let gone: Vec<KeyValue> = within(&self.now, &delete.range()).cloned().collect();
                    gone.iter().for_each(|kv| drop(self.now.remove(&kv.key)));
                    *changed |= !gone.is_empty();
                    let deleted = i64::try_from(gone.len()).unwrap();
                    let prev_kvs = if delete.prev_kv { gone } else { Vec::new() };
                    Response::ResponseDeleteRange(DeleteRangeResponse { header: None, deleted, prev_kvs })
                }
                OneOf::RequestTxn(txn) => Response::ResponseTxn(self.run(txn, before, next, changed)?),
            };
            response.responses.push(ResponseOp { response: Some(done) });
        }
        Ok(response)
    }

    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, &'static str> {
        let keys = match request.revision {
            0 => &self.now,
            future if future > self.revision() => return Err("future_revision"),
            compacted if compacted < self.compacted => return Err("compacted"),
            revision => &self.history[usize::try_from(revision).unwrap()],
        };
        let all: Vec<&KeyValue> = within(keys, &request.range()).collect();
        let count = i64::try_from(all.len()).unwrap();
        if request.count_only {
            return Ok(RangeResponse { count, ..RangeResponse::default() });
        }
        let is_between = |revision: i64, min: i64, max: i64| revision >= min && (max == 0 || revision <= max);
        let mut kvs: Vec<KeyValue> = all
            .into_iter()
            .filter(|kv| is_between(kv.mod_revision, request.min_mod_revision, request.max_mod_revision))
            .filter(|kv| {
                is_between(kv.create_revision, request.min_create_revision, request.max_create_revision)
            })
            .cloned()
            .collect();
        let descends = request.sort_order() == SortOrder::Descend;
        kvs.sort_by(|left, right| {
            let order = match request.sort_target() {
                SortTarget::Key => left.key.cmp(&right.key),
                SortTarget::Version => left.version.cmp(&right.version),
                SortTarget::Create => left.create_revision.cmp(&right.create_revision),
                SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
                SortTarget::Value => left.value.cmp(&right.value),
            };
            if descends { order.reverse() } else { order }
        });
        let limit = if request.limit == 0 { kvs.len() } else { usize::try_from(request.limit).unwrap() };
        let more = kvs.len() > limit;
        kvs.truncate(limit);
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        Ok(RangeResponse { header: None, kvs, more, count })
    }
}

fn within<'k>(keys: &'k Keys, range: &KeyRange) -> impl Iterator<Item = &'k KeyValue> {
    let range = range.clone();
    keys.values().filter(move |kv| range.contains(&kv.key))
}

fn holds(keys: &Keys, compare: &Compare) -> bool {
    let found: Vec<&KeyValue> = within(keys, &compare.range()).collect();
    let absent = KeyValue::default();
    if found.is_empty() {
        return compare.target() != CompareTarget::Value && holds_for(&absent, compare);
    }
    found.into_iter().all(|kv| holds_for(kv, compare))
}

fn holds_for(kv: &KeyValue, compare: &Compare) -> bool {
    let order = match compare.target_union.as_ref().unwrap() {
        TargetUnion::Version(operand) => kv.version.cmp(operand),
        TargetUnion::CreateRevision(operand) => kv.create_revision.cmp(operand),
        TargetUnion::ModRevision(operand) => kv.mod_revision.cmp(operand),
        TargetUnion::Value(operand) => kv.value.cmp(operand),
        TargetUnion::Lease(operand) => kv.lease.cmp(operand),
    };
    match compare.result() {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}

fn any_key() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec!["a", "aa", "ab", "b", "ba", "c"])
}

fn any_range() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        3 => any_key().prop_map(KeyRange::key),
        2 => any_key().prop_map(KeyRange::prefix),
        1 => (any_key(), prop::option::of(any_key()))
            .prop_map(|(start, end)| KeyRange::owned_span(start.into(), end.map(Bytes::from))),
        1 => Just(KeyRange::all()),
    ]
}

fn any_read() -> impl Strategy<Value = RangeRequest> {
    let bound = || prop_oneof![4 => Just(0_i64), 1 => 1_i64..9];
    let flags = (any::<bool>(), prop::bool::weighted(0.2));
    let bounds = (bound(), bound(), bound(), bound());
    (any_range(), 0_i64..4, bound(), 0..3, 0..5, flags, bounds).prop_map(
        |(range, limit, revision, sort_order, sort_target, (keys_only, count_only), bounds)| RangeRequest {
            limit,
            revision,
            sort_order,
            sort_target,
            keys_only,
            count_only,
            min_mod_revision: bounds.0,
            max_mod_revision: bounds.1,
            min_create_revision: bounds.2,
            max_create_revision: bounds.3,
            ..range.into()
        },
    )
}

fn any_compare() -> impl Strategy<Value = Compare> {
    let operand = prop_oneof![
        (0_i64..4).prop_map(TargetUnion::Version),
        (0_i64..9).prop_map(TargetUnion::CreateRevision),
        (0_i64..9).prop_map(TargetUnion::ModRevision),
        "[a-c]?".prop_map(|value| TargetUnion::Value(value.into())),
        (0_i64..3).prop_map(TargetUnion::Lease),
    ];
    (any_range(), 0..4, operand).prop_map(|(range, result, operand)| {
        let KeyRange { key, range_end } = range;
        Compare { range_end, ..Compare::new(key, CompareResult::try_from(result).unwrap(), operand) }
    })
}

fn any_op() -> impl Strategy<Value = RequestOp> {
    let keeps = || prop::bool::weighted(0.1);
    let put = (any_key(), "[a-c]{0,2}", 0_i64..3, any::<bool>(), keeps(), keeps()).prop_map(
        |(key, value, lease, prev_kv, ignore_value, ignore_lease)| {
            let value = if ignore_value { String::new() } else { value };
            let lease = if ignore_lease { 0 } else { lease };
            PutRequest { lease, prev_kv, ignore_value, ignore_lease, ..PutRequest::new(key, value) }
        },
    );
    prop_oneof![
        4 => put.prop_map(RequestOp::from),
        2 => (any_range(), any::<bool>())
            .prop_map(|(range, prev_kv)| DeleteRangeRequest { prev_kv, ..range.into() }.into()),
        2 => any_read().prop_map(RequestOp::from),
    ]
}

/// Transactions that a member takes.
pub(super) fn txn() -> impl Strategy<Value = TxnRequest> {
    let txn = |op: BoxedStrategy<RequestOp>| {
        (vec(any_compare(), 0..2), vec(op.clone(), 0..4), vec(op, 0..3))
            .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
    };
    let nested = prop_oneof![6 => any_op(), 1 => txn(any_op().boxed()).prop_map(RequestOp::from)];
    txn(nested.boxed()).prop_filter("a member refuses it", |txn| {
        let request = Request::new(txn.clone());
        request.validate().is_ok() && request.ensure_distinct_keys().is_ok()
    })
}

/// Reads the missing keys of a response in the smallest steps, from tables that may have later writes.
fn with_all_keys(tables: &Tables, censuses: &Censuses, mut found: PartialResponse) -> Response {
    let source = Source::new(tables, Head::load(tables).unwrap().revisions, Some(censuses));
    let mut operations = query::operations(&mut found.response);
    for (operation, mut listing) in found.missing {
        let mut kvs = Vec::new();
        while !listing.is_done() {
            if listing.needs_sort_memory() {
                listing.grant_sort_memory(usize::MAX);
            }
            let mut allowance = Allowance { bytes: listing.needs_bytes().unwrap_or(0), rows: 2 };
            listing.step(&source, &mut allowance, &mut kvs).unwrap();
        }
        query::complete(operations[operation], kvs, &listing);
    }
    found.response
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn keys_that_are_read_later_and_in_steps_are_those_that_the_transaction_saw(txns in vec(txn(), 1..30)) {
        let (mut tables, censuses) = (TableWriter::default(), Censuses::default());
        let mut model = Model { history: vec![Keys::new(); 2], ..Model::default() };
        apply(&mut tables, &Request::new(LeaseGrantRequest { ttl: 60, id: 1 })).unwrap();
        // The first step has no memory, so all keys that the write did not return are left to later steps.
        let begin = |tables: &Tables, query: &Query| {
            let source = Source::new(tables, Head::load(tables).unwrap().revisions, Some(&censuses));
            query.run_within(&source, Allowance { bytes: 0, rows: 1 }, &|| true).unwrap()
        };
        let mut begun = Vec::new();
        for txn in txns {
            let expected = model.txn(&txn).map(Response::ResponseTxn);
            let found = if txn.only_reads() {
                begin(&tables, &Query::Txn(txn))
            } else {
                let request = Request { follows_version_2: true, may_defer_keys: true, ..Request::new(txn.clone()) };
                apply(&mut tables, &request).and_then(|reply| {
                    let Some(reply::Outcome::Txn(ran)) = reply.outcome else { panic!("it is a transaction") };
                    begin(&tables, &Query::Deferred(OneOf::RequestTxn(txn), Response::ResponseTxn(ran)))
                })
            };
            begun.push((found, expected));
        }
        for (found, expected) in begun {
            let response = found.map(|found| with_all_keys(&tables, &censuses, found));
            prop_assert_eq!(response.map_err(|error| error.code()), expected);
        }
    }

    #[test]
    fn transactions_do_what_those_of_etcd_do(txns in vec(txn(), 1..30), compact_at in 0_usize..30) {
        let mut tables = TableWriter::default();
        let mut model = Model { history: vec![Keys::new(); 2], ..Model::default() };
        apply(&mut tables, &Request::new(LeaseGrantRequest { ttl: 60, id: 1 })).unwrap();
        for (number, txn) in txns.iter().enumerate() {
            if number == compact_at {
                model.compacted = model.revision();
                compact(&mut tables, model.compacted.try_into().unwrap()).unwrap();
            }
            let expected = model.txn(txn);
            match apply(&mut tables, &Request::new(txn.clone())) {
                Ok(reply) => {
                    prop_assert_eq!(reply.revision, model.revision());
                    let Some(reply::Outcome::Txn(response)) = reply.outcome else { panic!("it is a transaction") };
                    prop_assert_eq!(Ok(response), expected);
                }
                Err(error) => prop_assert_eq!(Err(error.code()), expected),
            }
        }
    }
}
