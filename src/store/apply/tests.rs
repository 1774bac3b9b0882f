//! What requests do, in memory: the redb backend is compared with this one elsewhere.

use std::collections::BTreeMap;

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::response_op::Response;
use aspen_model::{
    Admission, AuthChange, BackupTotals, ClusterVersion, CompactionRequest, Compare, DeleteRangeRequest,
    HistoryPurge, Joiner, KeyRange, KvError, LeaseGrantRequest, LeaseRevokeRequest, MemberRecord, NodeId,
    PublicKey, PutRequest, RangeRequest, RangeResponse, Reply, Request, RequestOp, RestoreId, RestoreStep,
    Revision, SecretHash, Session, SortTarget, TicketId, TxnRequest, limits, reply, request,
};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use uuid::Uuid;

use super::COMPACT_STEP_MAX_RECORDS;
use super::budget::Budget;
use super::*;
use crate::copies::backup::BackupRow;
use crate::files::format::blocks::Totals;
use crate::mvcc::listing::Source;
use crate::mvcc::table::Table;
use crate::mvcc::tables::{TableWriter, Tables, dump};

mod auth_changes;
mod leasing;
mod model;

/// Transactions over few keys, with lease 1 or none.
pub(crate) fn txns() -> impl Strategy<Value = TxnRequest> {
    model::txn()
}

/// Applies one request as a batch of its own.
pub(crate) fn apply(tables: &mut TableWriter, request: &Request) -> Result<Reply, KvError> {
    apply_logged(tables, &request.clone().into())
}

pub(crate) fn apply_logged(tables: &mut TableWriter, logged: &LoggedRequest) -> Result<Reply, KvError> {
    let mut applier = Applier::begin(tables).unwrap();
    let reply = applier.apply_logged(logged).unwrap();
    applier.finish();
    reply
}

pub(crate) fn key(key: &str) -> Bytes {
    Bytes::from(key.to_owned())
}

pub(crate) fn put_op(k: &str, v: &str) -> RequestOp {
    PutRequest::new(k, v.to_owned()).into()
}

pub(crate) fn put(k: &str, v: &str) -> Request {
    Request::put(k, v.to_owned())
}

fn delete_op(k: &str) -> RequestOp {
    DeleteRangeRequest::from(KeyRange::key(key(k))).into()
}

fn prefix(bytes: &'static str) -> KeyRange {
    KeyRange::prefix(Bytes::from_static(bytes.as_bytes()))
}

fn range_op(range: KeyRange, limit: i64) -> RequestOp {
    RangeRequest { limit, ..range.into() }.into()
}

/// What the reads of a transaction found.
fn found(reply: &Reply) -> Vec<&RangeResponse> {
    let Some(reply::Outcome::Txn(txn)) = &reply.outcome else { panic!("{reply:?}") };
    txn.responses
        .iter()
        .filter_map(|response| match &response.response {
            Some(Response::ResponseRange(range)) => Some(range),
            _ => None,
        })
        .collect()
}

fn deleted(reply: &Reply) -> i64 {
    match &reply.outcome {
        Some(reply::Outcome::DeleteRange(response)) => response.deleted,
        other => panic!("{other:?}"),
    }
}

fn compact(tables: &mut TableWriter, revision: u64) -> Result<Reply, KvError> {
    apply(tables, &Request::compact(Revision(revision)))
}

/// One step of clearing up. Returns whether there is more to do.
fn purge(tables: &mut TableWriter) -> bool {
    match apply(tables, &Request::new(HistoryPurge {})).unwrap().outcome {
        Some(reply::Outcome::HistoryPurge(purged)) => purged.more,
        other => panic!("{other:?}"),
    }
}

fn read_at(tables: &Tables, range: KeyRange, at: Option<u64>) -> Result<RangeResponse, KvError> {
    let request = RangeRequest { revision: at.map_or(0, |at| Revision(at).into()), ..range.into() };
    crate::mvcc::listing::read(tables, &request).unwrap().map(|(_, reply)| reply)
}

/// Keys and values as text.
fn pairs(reply: &RangeResponse) -> Vec<(String, String)> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    reply.kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

fn rows(tables: &Tables, table: Table) -> usize {
    dump(tables).unwrap().iter().filter(|row| row.0 == table).count()
}

#[test]
fn put_counts_versions_and_revisions_and_begins_anew_after_a_delete() {
    let mut tables = TableWriter::default();
    apply(&mut tables, &put("a", "1")).unwrap();
    assert_eq!(apply(&mut tables, &put("a", "2")).unwrap().revision, 3);
    let kv = &read_at(&tables, KeyRange::key(key("a")), None).unwrap().kvs[0];
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 3, 2));

    let reply = apply(&mut tables, &Request::delete(KeyRange::key(key("a")))).unwrap();
    assert_eq!(deleted(&reply), 1);
    apply(&mut tables, &put("a", "3")).unwrap();
    let kv = &read_at(&tables, KeyRange::key(key("a")), None).unwrap().kvs[0];
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (5, 5, 1));
}

#[test]
fn command_that_changes_nothing_leaves_the_revision() {
    let mut tables = TableWriter::default();
    apply(&mut tables, &put("a", "1")).unwrap();
    let reply = apply(&mut tables, &Request::delete(prefix("z"))).unwrap();
    assert_eq!(reply.revision, 2);
    let reply = apply(&mut tables, &Request::all(vec![range_op(prefix(""), 0)])).unwrap();
    assert_eq!(reply.revision, 2);
}

#[test]
fn later_operations_of_a_transaction_see_earlier_ones() {
    let mut tables = TableWriter::default();
    apply(&mut tables, &put("a", "1")).unwrap();
    let ops = vec![
        range_op(prefix(""), 0),
        delete_op("a"),
        range_op(prefix(""), 0),
        put_op("b", "2"),
        range_op(prefix(""), 0),
        RangeRequest::from(prefix("")).at(Revision(2)).into(),
    ];
    let reply = apply(&mut tables, &Request::all(ops)).unwrap();
    assert_eq!(reply.revision, 3, "all of it is one revision");
    let before = [("a".to_owned(), "1".to_owned())];
    let expected = [&before[..], &[], &[("b".to_owned(), "2".to_owned())], &before];
    assert_eq!(found(&reply).into_iter().map(pairs).collect::<Vec<_>>(), expected);
    assert_eq!(pairs(&read_at(&tables, prefix(""), Some(2)).unwrap()), before, "all of it can be undone");
}

#[test]
fn write_that_is_refused_changes_nothing() {
    let mut tables = TableWriter::default();
    apply(&mut tables, &put("a", "1")).unwrap();
    let stands = dump(&tables).unwrap();
    let keeps = PutRequest { ignore_value: true, ..PutRequest::new("absent", "") };
    for (op, code) in [
        (keeps.into(), "key_not_found"),
        (RangeRequest::from(prefix("")).at(Revision(3)).into(), "future_revision"),
    ] {
        let refused = Request::all(vec![put_op("b", "2"), delete_op("a"), op]);
        assert_eq!(apply(&mut tables, &refused).unwrap_err().code(), code);
        assert_eq!(dump(&tables).unwrap(), stands);
    }
}

/// Members of two versions of the program apply the same log. A new value here needs a new cluster version,
/// and the old one holds until the cluster has it.
#[test]
fn bounds_that_decide_what_a_write_does_are_those_of_cluster_version_1() {
    let budget = Budget::FIRST_VERSION;
    let bounds = [
        ("deleted keys", budget.deleted_keys.max as u64, 20_000),
        ("deleted bytes", budget.deleted_bytes.max as u64, 16 << 20),
        ("returned bytes", budget.returned_bytes.max as u64, 1_792 << 10),
        ("bytes that a key counts for", limits::KV_OVERHEAD_BYTES as u64, 64),
        ("scanned bytes", budget.scanned_bytes.max as u64, 128 << 20),
        ("old rows", budget.old_rows as u64, 250_000),
        ("purged changes", COMPACT_STEP_MAX_RECORDS as u64, 1_000),
        ("sessions", limits::SESSIONS_MAX_COUNT, 10_000),
        ("bytes of their replies", limits::SESSION_REPLIES_MAX_BYTES, 64 << 20),
        ("join tickets", members::JOIN_TICKETS_MAX_COUNT as u64, 1_024),
        ("time that they are remembered", members::JOIN_REMEMBERED_MS, 24 * 60 * 60 * 1_000),
        ("former members", members::FORMER_MEMBERS_MAX_COUNT as u64, 1_024),
        ("members", crate::metadata::PEERS_MAX_COUNT as u64, 1_024),
        ("gap of a restore", RESTORE_REVISION_GAP, 1_000_000_000),
        ("revision of a restore", restore::RESTORE_REVISION_MAX, 1 << 61),
        ("revision of a backup", limits::BACKUP_REVISION_MAX, 1 << 62),
    ];
    for (bound, value, of_version_1) in bounds {
        assert_eq!(value, of_version_1, "{bound}");
    }
}

#[test]
fn bounds_that_decide_what_a_write_does_are_those_of_cluster_version_2() {
    let Budget { deleted_keys, deleted_bytes, scanned_bytes, .. } = Budget::SECOND_VERSION;
    assert_eq!((deleted_keys.max, deleted_bytes.max, scanned_bytes.max), (1 << 20, 256 << 20, 2 << 30));
    assert_eq!((COPY_CEILING_BYTES, limits::REQUEST_CEILING_BYTES), (192 << 20, 10 << 20));
}

#[test]
fn in_version_2_a_large_delete_is_one_revision_and_can_be_taken_back() {
    let mut tables = TableWriter::default();
    let total = limits::DELETE_MAX_KEYS + 1;
    let mut applier = Applier::begin(&mut tables).unwrap();
    applier.apply(&Request::new(LeaseGrantRequest { ttl: 60, id: 7 }).into()).unwrap().unwrap();
    for number in 0..2 * total {
        let put = PutRequest::new(format!("{}{number:06}", ["k", "l"][number % 2]), "");
        applier
            .apply(&Request::new(PutRequest { lease: [0, 7][number % 2], ..put }).into())
            .unwrap()
            .unwrap();
    }
    applier.finish();
    let raised = |request| Request { follows_version_2: true, ..request };
    let stands = dump(&tables).unwrap();
    let keeps = PutRequest { ignore_value: true, ..PutRequest::new("absent", "") };
    let refused = Request::all(vec![DeleteRangeRequest::from(prefix("k")).into(), keeps.into()]);
    assert_eq!(apply(&mut tables, &raised(refused)).unwrap_err().code(), "key_not_found");
    assert!(dump(&tables).unwrap() == stands, "a refused write leaves no trace");

    let reply = apply(&mut tables, &raised(Request::delete(prefix("k")))).unwrap();
    assert_eq!(deleted(&reply), i64::try_from(total).unwrap());
    let revoked = apply(&mut tables, &raised(Request::new(LeaseRevokeRequest { id: 7 }))).unwrap();
    assert_eq!(revoked.revision, reply.revision + 1);
    assert_eq!([Table::Keys, Table::LeaseKeys, Table::Leases].map(|table| rows(&tables, table)), [0; 3]);
}

#[test]
fn delete_of_more_than_one_write_deletes_is_refused() {
    let mut tables = TableWriter::default();
    let total = limits::DELETE_MAX_KEYS + 1;
    let mut applier = Applier::begin(&mut tables).unwrap();
    for number in 0..total {
        applier.apply(&put(&format!("k{number:06}"), "").into()).unwrap().unwrap();
    }
    applier.finish();
    let error = apply(&mut tables, &Request::delete(prefix("k"))).unwrap_err();
    assert_eq!(error.code(), "deletes_too_much");
    let most = KeyRange::starting_at("k000001");
    assert_eq!(deleted(&apply(&mut tables, &Request::delete(most)).unwrap()), (total - 1) as i64);
}

#[test]
fn reads_of_a_transaction_share_one_bound() {
    let mut tables = TableWriter::default();
    let half = "x".repeat(limits::TXN_READ_MAX_BYTES / 2);
    apply(&mut tables, &put("a", &half)).unwrap();
    apply(&mut tables, &put("b", &half)).unwrap();
    let reads = |limit| Request::all(vec![range_op(KeyRange::key("a"), 0), range_op(prefix(""), limit)]);
    for limit in [0, 1] {
        assert_eq!(apply(&mut tables, &reads(limit)).unwrap_err().code(), "returns_too_much");
    }
    let again = Request::all(vec![
        put_op("c", &half),
        range_op(KeyRange::key("c"), 0),
        range_op(KeyRange::key("c"), 0),
    ]);
    assert_eq!(
        apply(&mut tables, &again).unwrap_err().code(),
        "returns_too_much",
        "what it puts counts as well"
    );
    let returned = PutRequest { prev_kv: true, ..PutRequest::new("b", "") }.into();
    let both = Request::all(vec![range_op(KeyRange::key("a"), 0), returned]);
    assert_eq!(apply(&mut tables, &both).unwrap_err().code(), "returns_too_much");
}

#[test]
fn write_that_looks_at_too_much_is_refused_and_taken_back() {
    let mut tables = TableWriter::default();
    let value = "x".repeat(limits::VALUE_MAX_BYTES);
    let keys = limits::TXN_OPS_MAX_COUNT + 2;
    for number in 0..keys {
        apply(&mut tables, &put(&format!("k{number:03}"), &value)).unwrap();
    }
    let stands = dump(&tables).unwrap();
    let is_short = |range| {
        let operand = TargetUnion::Value("y".into());
        let KeyRange { key, range_end } = range;
        Compare { range_end, ..Compare::new(key, CompareResult::Less, operand) }
    };
    let success = vec![put_op("new", "")];
    let looks = TxnRequest { compare: vec![is_short(prefix("k"))], success, failure: Vec::new() };
    assert_eq!(apply(&mut tables, &Request::new(looks)).unwrap_err().code(), "reads_too_much");
    assert!(dump(&tables).unwrap() == stands, "a refused write leaves no trace");
}

#[test]
fn sorted_read_after_puts_that_would_be_too_long_is_refused() {
    let mut tables = TableWriter::default();
    for (k, bytes) in [("a", 1), ("b", 1), ("c", 1_000_000), ("d", 1_000_000)] {
        apply(&mut tables, &put(k, &"x".repeat(bytes))).unwrap();
    }
    let oldest =
        RangeRequest { limit: 2, sort_target: SortTarget::Mod.into(), ..RangeRequest::from(prefix("")) };
    assert_eq!(found(&apply(&mut tables, &Request::all(vec![oldest.clone().into()])).unwrap())[0].count, 4);
    let stands = dump(&tables).unwrap();
    let moves = Request::all(vec![put_op("a", "2"), put_op("b", "2"), oldest.into()]);
    assert_eq!(apply(&mut tables, &moves).unwrap_err().code(), "returns_too_much");
    assert_eq!(dump(&tables).unwrap(), stands);
}

#[test]
fn read_limit_and_empty_spans() {
    let mut tables = TableWriter::default();
    for k in ["a", "b", "c"] {
        apply(&mut tables, &put(k, k)).unwrap();
    }
    let request = RangeRequest { limit: 2, ..RangeRequest::from(prefix("")) };
    let (_, reply) = crate::mvcc::listing::read(&tables, &request).unwrap().unwrap();
    assert_eq!((reply.kvs.len(), reply.more), (2, true));
    let span = |start: &'static str, end: &'static str| KeyRange::span(start, end);
    assert_eq!(read_at(&tables, span("a", "c"), None).unwrap().kvs.len(), 2);
    assert!(read_at(&tables, span("c", "a"), None).unwrap().kvs.is_empty());
    assert!(read_at(&tables, span("c", "a"), Some(1)).unwrap().kvs.is_empty());
    let reply = apply(&mut tables, &Request::delete(span("c", "a"))).unwrap();
    assert_eq!(deleted(&reply), 0);
}

#[test]
fn write_that_reads_an_older_revision_goes_through_so_many_rows_and_no_more() {
    let mut tables = TableWriter::default();
    for k in ["a", "b", "c"] {
        apply(&mut tables, &put(k, "old")).unwrap();
    }
    for _ in 0..10 {
        apply(&mut tables, &put("c", "new")).unwrap();
    }
    let read = |range, max_rows| {
        let request = RangeRequest::from(range).at(Revision(4));
        let source = Source::new(&tables, Head::load(&tables).unwrap().revisions, None);
        let budget = &mut Budget { old_rows: max_rows, ..Budget::FIRST_VERSION };
        whole_range::read(&source, &request, budget).map_err(|failure| match failure {
            Failure::Refused(error) => error,
            Failure::Broken(error) => panic!("{error}"),
        })
    };
    let all = read(prefix(""), 13).unwrap();
    assert_eq!((all.kvs.len(), all.more), (3, false), "three keys and ten changes");
    assert_eq!(read(prefix(""), 12).unwrap_err().code(), "history_too_long");
    let error = read(KeyRange::key(key("c")), 10).unwrap_err();
    let max_rows = limits::READ_ROWS_MAX_COUNT;
    assert_eq!(
        error,
        KvError::HistoryTooLong { requested: Revision(4), max_rows },
        "not what was left of it"
    );
    assert_eq!(read(KeyRange::key(key("c")), 11).unwrap().kvs.len(), 1);
}

#[test]
fn damaged_value_is_an_error_and_no_answer() {
    let mut tables = TableWriter::default();
    apply(&mut tables, &put("a", "1")).unwrap();
    let mut sealed = tables.get(Table::Keys, b"a").unwrap().unwrap().to_vec();
    *sealed.last_mut().unwrap() ^= 1;
    tables.put(Table::Keys, b"a", sealed);
    let error = crate::mvcc::listing::read(&tables, &RangeRequest::get(key("a"))).unwrap_err().to_string();
    assert!(error.contains("keys") && error.contains("checksum"), "{error}");
}

#[test]
fn compaction_takes_effect_at_once_and_is_cleared_up_in_steps() {
    let mut tables = TableWriter::default();
    let keys = COMPACT_STEP_MAX_RECORDS + 500;
    let mut applier = Applier::begin(&mut tables).unwrap();
    for number in 0..keys {
        applier.apply(&put(&format!("k{number:06}"), "1").into()).unwrap().unwrap();
    }
    applier.finish();
    let before = keys as u64 + 1;
    apply(&mut tables, &Request::delete(prefix("k"))).unwrap();
    let deleted_at = before + 1;
    apply(&mut tables, &put("k000000", "again")).unwrap();
    assert_eq!(rows(&tables, Table::Tombstones), keys - 1);

    compact(&mut tables, deleted_at).unwrap();
    let mut steps = 1;
    while purge(&mut tables) {
        let (requested, compacted) = (Revision(before), Revision(deleted_at));
        let error = read_at(&tables, prefix("k"), Some(before)).unwrap_err();
        assert_eq!(error, KvError::Compacted { requested, compacted });
        assert!(read_at(&tables, prefix("k"), Some(deleted_at)).unwrap().kvs.is_empty());
        steps += 1;
    }
    assert_eq!(steps, 3, "3000 records at 1000 a step");
    assert_eq!(rows(&tables, Table::Tombstones), keys - 1, "a watch may begin at the deletion");
    compact(&mut tables, deleted_at + 1).unwrap();
    while purge(&mut tables) {}
    assert_eq!(rows(&tables, Table::Tombstones), 0);
    assert_eq!(rows(&tables, Table::Changes), 1);
}

#[test]
fn compaction_in_the_middle_of_a_purge_leaves_no_deletion_behind() {
    let mut tables = TableWriter::default();
    for number in 0..COMPACT_STEP_MAX_RECORDS * 3 / 2 {
        apply(&mut tables, &put(&format!("k{number:06}"), "1")).unwrap();
    }
    let deleted_at = Revision::from(apply(&mut tables, &Request::delete(prefix("k"))).unwrap().revision);
    apply(&mut tables, &put("other", "")).unwrap();
    let compact = |revision| Request { follows_version_2: true, ..Request::compact(revision) };
    apply(&mut tables, &compact(deleted_at)).unwrap();
    assert!(purge(&mut tables) && purge(&mut tables), "the second step ends among the deletions");
    apply(&mut tables, &compact(deleted_at.next())).unwrap();
    while purge(&mut tables) {}
    assert_eq!((rows(&tables, Table::Tombstones), rows(&tables, Table::Changes)), (0, 1));
}

#[test]
fn purge_of_large_values_takes_several_steps() {
    let mut tables = TableWriter::default();
    for _ in 0..20 {
        apply(&mut tables, &put("a", &"x".repeat(1 << 20))).unwrap();
    }
    compact(&mut tables, 21).unwrap();
    apply(&mut tables, &Request { follows_version_2: true, ..Request::new(HistoryPurge {}) }).unwrap();
    assert_eq!(rows(&tables, Table::Changes), 5, "16 changes were read, and 15 had one before them");
}

#[test]
fn compaction_back_or_ahead_is_refused() {
    let mut tables = TableWriter::default();
    for v in ["1", "2", "3"] {
        apply(&mut tables, &put("a", v)).unwrap();
    }
    compact(&mut tables, 3).unwrap();
    for revision in [0, 2, 3] {
        assert_eq!(compact(&mut tables, revision).unwrap_err().code(), "compacted");
    }
    let error = compact(&mut tables, 5).unwrap_err();
    assert_eq!(error, KvError::FutureRevision { requested: Revision(5), current: Revision(4) });
    assert!(matches!(read_at(&tables, prefix(""), Some(5)), Err(KvError::FutureRevision { .. })));
}

fn session(id: u128, sequence: u64, since: u64, request: Request) -> Request {
    request.within(Session::of(Uuid::from_u128(id), sequence, Revision(since)))
}

#[test]
fn retry_in_a_session_gets_the_first_reply_and_changes_nothing() {
    let mut tables = TableWriter::default();
    let first = session(1, 1, 0, put("a", "1"));
    let reply = apply(&mut tables, &first).unwrap();
    apply(&mut tables, &put("a", "2")).unwrap();
    let stands = dump(&tables).unwrap();
    let again = apply(&mut tables, &first).unwrap();
    assert_eq!(again, Reply { replayed: true, ..reply });
    assert_eq!(dump(&tables).unwrap(), stands);

    apply(&mut tables, &session(1, 5, 0, put("a", "5"))).unwrap();
    let error = apply(&mut tables, &first).unwrap_err();
    assert_eq!(error, KvError::SequenceTooOld { sequence: 1, last: 5 });
}

#[test]
fn refusal_is_remembered_as_a_reply() {
    let mut tables = TableWriter::default();
    let ahead = session(1, 1, 0, Request::compact(Revision(2)));
    let error = apply(&mut tables, &ahead).unwrap_err();
    apply(&mut tables, &put("a", "1")).unwrap();
    assert_eq!(apply(&mut tables, &ahead).unwrap_err(), error, "it could be done now, but was answered");
}

#[test]
fn session_from_the_future_is_refused() {
    let mut tables = TableWriter::default();
    let error = apply(&mut tables, &session(1, 1, 3, put("a", "1"))).unwrap_err();
    assert_eq!(error, KvError::FutureRevision { requested: Revision(3), current: Revision(1) });
}

/// Fills the session table up, with a write that may change something or not, and one session more.
fn overfill(tables: &mut TableWriter, write: impl Fn(u64) -> Request) {
    for id in 0..=limits::SESSIONS_MAX_COUNT {
        let since = Head::load(tables).unwrap().revisions.current.0;
        apply(tables, &session(u128::from(id) + 1, 1, since, write(id))).unwrap();
    }
    assert_eq!(rows(tables, Table::Sessions) as u64, limits::SESSIONS_MAX_COUNT);
    assert_eq!(rows(tables, Table::SessionOrder) as u64, limits::SESSIONS_MAX_COUNT);
}

#[test]
fn forgotten_write_is_never_applied_again_but_new_sessions_are() {
    let mut tables = TableWriter::default();
    let first = session(1, 1, 0, put("a", "first"));
    apply(&mut tables, &first).unwrap();
    overfill(&mut tables, |id| if id == 0 { put("a", "first") } else { put("b", "") });
    let error = apply(&mut tables, &first).unwrap_err();
    assert_eq!(error, KvError::SessionExpired { forgotten: Revision(2) });
    assert!(apply(&mut tables, &session(77_777, 1, 2, put("a", "new"))).is_ok(), "at the floor");
    let now = Head::load(&tables).unwrap().revisions.current.0;
    assert!(apply(&mut tables, &session(77_778, 1, now, put("a", "new"))).is_ok());
}

#[test]
fn forgotten_write_without_effect_is_not_applied_either_but_new_sessions_are() {
    let mut tables = TableWriter::default();
    apply(&mut tables, &put("a", "1")).unwrap();
    let nothing = || Request::delete(prefix("absent"));
    overfill(&mut tables, |_| nothing());
    // Nothing has changed since, so a fresh `since` is no higher than that of the forgotten write; the
    // store has made a revision for the difference.
    let error = apply(&mut tables, &session(1, 1, 2, nothing())).unwrap_err();
    assert_eq!(error, KvError::SessionExpired { forgotten: Revision(3) });
    let now = Head::load(&tables).unwrap().revisions.current;
    assert_eq!(now, Revision(3));
    assert!(apply(&mut tables, &session(77_777, 1, now.0, nothing())).is_ok());
    assert_eq!(pairs(&read_at(&tables, prefix(""), Some(2)).unwrap()), [("a".into(), "1".into())]);
}

#[test]
fn session_in_use_is_not_the_one_forgotten() {
    let mut tables = TableWriter::default();
    overfill(&mut tables, |_| put("b", ""));
    // Session 2 is now the oldest; using it makes session 3 the oldest.
    let since = Head::load(&tables).unwrap().revisions.current.0;
    apply(&mut tables, &session(2, 2, 0, put("b", ""))).unwrap();
    apply(&mut tables, &session(99_999, 1, since, put("b", ""))).unwrap();
    assert!(apply(&mut tables, &session(2, 2, 0, put("b", ""))).unwrap().replayed);
    assert!(matches!(
        apply(&mut tables, &session(3, 1, 2, put("b", ""))),
        Err(KvError::SessionExpired { .. })
    ));
}

#[test]
fn replies_of_sessions_are_bounded_in_bytes() {
    let mut tables = TableWriter::default();
    let large = "x".repeat(limits::VALUE_MAX_BYTES);
    apply(&mut tables, &put("large", &large)).unwrap();
    let read = Request::all(vec![range_op(prefix(""), 0)]);
    for id in 1..=80 {
        let since = Head::load(&tables).unwrap().revisions.current.0;
        apply(&mut tables, &session(id, 1, since, read.clone())).unwrap();
    }
    let totals = Head::load(&tables).unwrap().sessions;
    let one = large.len() as u64 + 1_024;
    assert!(totals.reply_bytes < limits::SESSION_REPLIES_MAX_BYTES + one, "{totals:?}");
    assert_eq!(totals.count, rows(&tables, Table::Sessions) as u64);
}

/// Requests over few keys, so that they meet.
pub(crate) fn requests() -> impl Strategy<Value = Vec<Request>> {
    let op = prop_oneof![
        12 => model::txn().prop_map(request::Op::Txn),
        1 => (0_i64..20).prop_map(|revision| CompactionRequest { revision, physical: false }.into()),
        1 => Just(HistoryPurge {}.into()),
        3 => admission().prop_map(request::Op::from),
        2 => (1_i64..3).prop_map(|id| LeaseGrantRequest { ttl: 60, id }.into()),
        1 => (1_i64..3).prop_map(|id| LeaseRevokeRequest { id }.into()),
        2 => auth_changes::change().prop_map(|change| request::Op::Auth(AuthChange::new(change))),
    ];
    let session = prop::option::of(
        (0_u128..3, 1_u64..4)
            .prop_map(|(id, sequence)| Session::of(Uuid::from_u128(id), sequence, Revision(0))),
    );
    let single = (session, 0_u64..80, op)
        .prop_map(|(session, accepted_at_ms, op)| Request { session, accepted_at_ms, ..Request::new(op) })
        .boxed();
    let raise = (0_u128..3).prop_map(|id| RestoreStep::raise_revision(RestoreId(Uuid::from_u128(id))));
    let group = prop_oneof![
        24 => single.clone().prop_map(|request| vec![request]),
        1 => raise.prop_map(|step| vec![Request::new(step)]),
        2 => restore(single),
    ];
    vec(group, 1..40).prop_map(|groups| groups.into_iter().flatten().collect())
}

/// Tickets and nodes, few enough that they meet, and times at which some have expired.
fn admission() -> impl Strategy<Value = Admission> {
    let hash = || (0_u8..3).prop_map(|secret| SecretHash([secret; 32]));
    let node = || (1_u8..4).prop_map(|node| PublicKey([node; 32]));
    let version = || (1..=ClusterVersion::NEWEST.0).prop_map(ClusterVersion);
    let node_id = || (1_u64..4).prop_map(NodeId);
    let joiner = (node(), 0_u64..3, any::<bool>(), version());
    let joiner = joiner.prop_map(|(public_key, incarnation, wants_vote, supports)| Joiner {
        public_key,
        incarnation,
        wants_vote,
        supports,
    });
    let member = (1_u64..4, node(), 0_u64..3, 1_u64..4, version());
    let member = member.prop_map(|(node_id, key, incarnation, starts, supports)| MemberRecord {
        node_id,
        public_key: Bytes::copy_from_slice(&key.0),
        incarnation,
        starts,
        supports: supports.0,
    });
    prop_oneof![
        3 => (hash(), 0_u64..100, 0_u32..3).prop_map(|(hash, until, uses)| Admission::issue(&hash, until, uses)),
        3 => (hash(), joiner).prop_map(|(hash, joiner)| Admission::redeem(&hash, &joiner)),
        1 => vec(member, 0..3).prop_map(Admission::record),
        1 => hash().prop_map(|hash| Admission::revoke(TicketId::of(&hash))),
        1 => version().prop_map(Admission::raise_version),
        1 => (node_id(), prop::option::of(node_id())).prop_map(|(id, successor)| Admission::depart(id, successor)),
        1 => node_id().prop_map(Admission::stay),
    ]
}

/// The steps of a restore of few keys, with a write after each of them, and one of the steps left out or
/// sent twice.
fn restore(write: impl Strategy<Value = Request>) -> impl Strategy<Value = Vec<Request>> {
    let chunks = vec(prop::sample::subsequence(vec!["a", "ab", "b", "bb", "c"], 1..4), 0..3);
    let again = any::<prop::sample::Index>();
    (0_u128..3, chunks, vec(write, 8), again, 0_usize..3, any::<bool>()).prop_map(
        |(id, chunks, writes, again, times, aborts)| {
            let mut steps = restore_steps(RestoreId(Uuid::from_u128(id)), &chunks);
            if aborts {
                steps.pop();
                steps.push(RestoreStep::abort(None));
            }
            let again = again.index(steps.len());
            let step = steps.remove(again);
            steps.splice(again..again, std::iter::repeat_n(step, times));
            let steps = steps.into_iter().map(Request::new);
            steps.zip(writes).flat_map(|(step, write)| [step, write]).collect()
        },
    )
}

/// The steps of a restore; each chunk has these keys, behind those of the chunk before.
pub(crate) fn restore_steps(id: RestoreId, chunks: &[Vec<&'static str>]) -> Vec<RestoreStep> {
    let mut steps = vec![RestoreStep::begin(id, Revision(9), true)];
    let mut totals = Totals::default();
    for (number, keys) in (0..).zip(chunks) {
        let mut rows = Vec::new();
        for key in keys {
            let key = format!("{number}{key}");
            let row = BackupRow {
                key: key.as_bytes(),
                create_revision: Revision(3),
                mod_revision: Revision(7),
                version: 2,
                lease: 2,
                lease_ttl_s: 60,
                value: b"restored",
            };
            row.encode(&mut rows);
            totals.rows += 1;
        }
        let checksum = crc32c::crc32c(&rows);
        totals.add_chunk(checksum);
        steps.push(RestoreStep::chunk(id, number, checksum, rows.into()));
    }
    let Totals { rows: keys, chunks, checksum } = totals;
    steps.push(RestoreStep::commit(id, BackupTotals { keys, chunks, checksum }));
    steps
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_revision_reads_as_it_was_until_it_is_compacted(requests in requests(), up_to in 0_u64..40) {
        let mut tables = TableWriter::default();
        let mut model: BTreeMap<u64, RangeResponse> = BTreeMap::new();
        model.insert(1, RangeResponse::default());
        for request in &requests {
            if matches!(request.op(), request::Op::Txn(_)) {
                let _ = apply(&mut tables, request);
            }
            let current = Head::load(&tables).unwrap().revisions.current.0;
            let newest = read_at(&tables, prefix(""), None).unwrap();
            if let Some(stands) = model.insert(current, newest.clone()) {
                prop_assert_eq!(stands, newest, "a state changed without a revision");
            }
        }
        let current = *model.keys().next_back().unwrap();
        let compacted = up_to.min(current);
        if compacted > 0 {
            compact(&mut tables, compacted).unwrap();
        }
        for _ in 0..2 {
            for (revision, stood) in model.range(compacted.max(1)..) {
                let read = read_at(&tables, prefix(""), Some(*revision)).unwrap();
                prop_assert_eq!(&read, stood, "at revision {}", revision);
                let part = read_at(&tables, prefix("a"), Some(*revision)).unwrap();
                let of_part = stood.kvs.iter().filter(|kv| kv.key.starts_with(b"a"));
                prop_assert!(part.kvs.iter().eq(of_part));
            }
            prop_assert!(!purge(&mut tables), "a step is enough for so few changes");
        }
        // 0 stands for the newest revision.
        for revision in 1..compacted {
            prop_assert!(matches!(
                read_at(&tables, prefix(""), Some(revision)),
                Err(KvError::Compacted { .. })
            ), "at revision {}", revision);
        }
    }
}
