//! A data directory of format 1, as the build that fixed the format wrote it, opens and says the same.
//!
//! Once a version is released, `tests/fixtures/data-dir-v1` must never be written again: it stands for stores
//! that are out there. A new format gets a directory of its own, written by
//!
//! ```text
//! ASPEN_WRITE_FIXTURE=$PWD/tests/fixtures/data-dir-v2 cargo test --package aspen-store fixture
//! ```
//!
//! and a test beside the one here.

use std::fs;
use std::path::Path;

use aspen_model::request::Op;
use aspen_model::{KeyRange, NodeId, RangeRequest, Request, Revision, Session};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};

use super::store::{Closed, KEY, Open, Store, id, run};
use crate::apply::batch::{BatchEntry, BatchPayload};
use crate::copies::snapshot::format;
use crate::mvcc::encoding::decode_request;
use crate::offline::verify::verify;
use crate::types::{Applied, Vote};

fn fixture() -> Store {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/data-dir-v1");
    Store::copy_of(&dir)
}

fn read(open: &Open, request: RangeRequest) -> Vec<(String, i64, i64, i64, String)> {
    let (_, reply) = open.state.reader().read(&request).unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (reply.kvs.iter())
        .map(|kv| {
            let value = text(&kv.value);
            let start = value.trim_end_matches('x').trim_end().to_owned();
            (text(&kv.key), kv.create_revision, kv.mod_revision, kv.version, start)
        })
        .collect()
}

fn key(name: &str) -> Bytes {
    Bytes::from(name.to_owned())
}

#[test]
fn a_store_of_format_1_is_whole() {
    let report = verify(fixture().dir()).unwrap();
    assert_eq!(report.damage, []);
    assert_eq!((report.revision, report.keys), (Some(Revision(57)), Some(8)));
}

#[test]
fn a_store_of_format_1_has_its_metadata_log_and_vote() {
    let store = fixture();
    let mut open = Open::at(store.dir()).unwrap();
    assert_eq!((open.metadata.node_id(), open.metadata.public_key()), (NodeId(1), KEY));
    assert_eq!(open.metadata.cluster_id().unwrap().0.as_u128(), 77);
    assert_eq!(open.metadata.peers()[0].info.addresses, ["192.0.2.7:4601".parse().unwrap()]);
    let mut reader = run(open.log.get_log_reader());
    assert_eq!(run(reader.read_vote()).unwrap(), Some(Vote::new_committed(2, NodeId(1))));
    assert_eq!(run(open.log.read_committed()).unwrap(), Some(id(59)));
    assert_eq!(run(open.log.get_log_state()).unwrap().last_purged_log_id, Some(id(20)));
    let entries = run(reader.try_get_log_entries(..)).unwrap();
    assert_eq!(
        entries.iter().map(|entry| entry.log_id).collect::<Vec<_>>(),
        (21..60).map(id).collect::<Vec<_>>()
    );
    let EntryPayload::Normal(proposal) = &entries[0].payload else { panic!("{:?}", entries[0]) };
    let request = decode_request(proposal).unwrap().request;
    assert_eq!(request.session.as_ref().unwrap().sequence, 21);
    let Op::Put(put) = request.op() else { panic!("{request:?}") };
    assert_eq!((&*put.key, put.value.starts_with(b"value 21 xx")), (&b"key-1"[..], true));
}

#[test]
fn a_store_of_format_1_has_its_keys_and_history() {
    let store = fixture();
    let open = Open::at(store.dir()).unwrap();
    let reader = open.state.reader();
    assert_eq!((reader.revision(), reader.compacted_revision()), (Revision(57), Revision(10)));
    let all = read(&open, RangeRequest::from(KeyRange::all()));
    assert_eq!(all.len(), 8, "key-5 is deleted: {all:?}");
    let newest = ("key-3".to_owned(), 41, 51, 2, "value 53".to_owned());
    assert_eq!(read(&open, RangeRequest::get(key("key-3"))), [newest]);
    let before = RangeRequest::get(key("key-3")).at(Revision(20));
    assert_eq!(read(&open, before), [("key-3".to_owned(), 3, 12, 2, "value 13".to_owned())]);
}

#[test]
fn a_store_of_format_1_answers_a_retry_as_it_did_first() {
    let store = fixture();
    let open = Open::at(store.dir()).unwrap();
    let tag = Session::of(uuid::Uuid::from_u128(2), 56, Revision(0));
    let retry = Request::put(key("key-6"), Bytes::from("other")).within(tag);
    let applied = open
        .state
        .on_disk()
        .apply(&[BatchEntry::awaited(id(60), BatchPayload::Request(retry.into()))])
        .unwrap();
    let [Applied::Request(Ok(reply))] = &applied[..] else { panic!("{applied:?}") };
    assert!(reply.replayed && reply.revision == 54, "{reply:?}");
    assert_eq!(open.state.reader().revision(), Revision(57), "it was applied once");
}

#[test]
fn a_store_of_format_1_has_its_snapshot() {
    let store = fixture();
    let mut open = Open::at(store.dir()).unwrap();
    let current = run(open.state.get_current_snapshot()).unwrap().unwrap();
    assert_eq!(current.meta.last_log_id, Some(id(29)));
    assert_eq!(current.meta.last_membership.voter_ids().collect::<Vec<_>>(), [NodeId(1)]);
    let mut rows = 0;
    let meta = format::read(current.snapshot.reader(), |_, _, _| {
        rows += 1;
        Ok(())
    });
    assert_eq!((meta.unwrap(), rows), (current.meta, 45));
}

#[test]
fn a_fixture_is_written_where_it_is_asked_for() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = match std::env::var_os("ASPEN_WRITE_FIXTURE") {
        Some(dir) => Path::new(env!("CARGO_MANIFEST_DIR")).join(dir),
        None => scratch.path().join("fixture"),
    };
    assert!(!dir.exists(), "{} stands already, and a fixture is never changed", dir.display());
    let store = Store::written(Closed::Cleanly);
    for (path, bytes) in super::files(store.dir()) {
        let to = dir.join(path.strip_prefix(store.dir()).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::write(to, bytes).unwrap();
    }
    assert_eq!(super::files(&dir).len(), super::files(store.dir()).len());
}
