//! Transactions of `POST /write` that etcd's API refuses: keys that are written twice, and ranges that are
//! cut.

use aspen_model::messages::etcdserverpb::watch_request::RequestUnion;
use aspen_model::messages::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use aspen_model::{EventType, KeyRange, KeyValue};
use serde_json::{Value, json};

use crate::support::bearer::text;
use crate::support::grpc_stream::GrpcStream;
use crate::support::node::Node;

fn put(key: &str, value: &str) -> Value {
    json!({ "put": { "key": key, "value": value } })
}

fn write(node: &Node, ops: &[Value]) -> Value {
    node.post("/write", &json!({ "txn": { "success": ops } })).ok()
}

/// The keys under `k/` at a revision, each as `key=value vVERSION`.
fn keys_at(node: &Node, revision: &Value) -> Vec<String> {
    let reply = node.post("/read", &json!({ "range": { "prefix": "k/" }, "revision": revision })).ok();
    let show = |kv: &Value| format!("{}={} v{}", kv["key"], kv["value"], kv["version"]).replace('"', "");
    reply["kvs"].as_array().unwrap().iter().map(show).collect()
}

async fn watch(node: &Node, start_revision: i64) -> GrpcStream {
    let KeyRange { key, range_end } = KeyRange::prefix("k/");
    let create = WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let mut stream = GrpcStream::open(node.http(), "etcdserverpb.Watch/Watch", "").await;
    stream.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    assert!(stream.next::<WatchResponse>().await.unwrap().created);
    stream
}

/// The next events, each as `key: before -> after`.
async fn events(stream: &mut GrpcStream) -> Vec<String> {
    let value =
        |kv: Option<&KeyValue>| kv.map_or("none".to_owned(), |kv| kv.value.escape_ascii().to_string());
    let response: WatchResponse = stream.next().await.unwrap();
    let events = response.events.iter().map(|event| {
        let after = event.kv.as_ref().filter(|_| event.r#type() == EventType::Put);
        let key = event.kv.as_ref().unwrap().key.escape_ascii();
        format!("{key}: {} -> {}", value(event.prev_kv.as_ref()), value(after))
    });
    events.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_written_twice_has_both_changes_in_its_history_and_watches() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    let before = write(&node, &[put("k/a", "old"), put("k/b", "old")])["revision"].clone();
    let mut live = watch(&node, 0).await;

    let reply = write(
        &node,
        &[
            json!({ "delete_prefix": { "prefix": "k/" } }),
            put("k/a", "1"),
            put("k/a", "2"),
            put("k/c", "1"),
            json!({ "delete": { "key": "k/c" } }),
            json!({ "get": { "key": "k/a" } }),
        ],
    );
    let (revision, results) = (&reply["revision"], &reply["results"]);
    assert_eq!((&results[0]["delete"]["deleted"], &results[4]["delete"]["deleted"]), (&json!(2), &json!(1)));
    assert_eq!(results[5]["range"]["kvs"][0]["create_revision"], *revision);
    assert_eq!(keys_at(&node, &before), ["k/a=old v1", "k/b=old v1"]);
    assert_eq!(keys_at(&node, revision), ["k/a=2 v2"]);
    let expected = [
        "k/a: old -> none",
        "k/b: old -> none",
        "k/a: none -> 1",
        "k/a: 1 -> 2",
        "k/c: none -> 1",
        "k/c: 1 -> none",
    ];
    assert_eq!(events(&mut live).await, expected);
    assert_eq!(events(&mut watch(&node, revision.as_i64().unwrap()).await).await, expected);

    // A watch may begin at the compacted revision.
    node.post("/write", &json!({ "compact": { "revision": revision } })).ok();
    assert_eq!(events(&mut watch(&node, revision.as_i64().unwrap()).await).await.len(), expected.len());

    let pairs = json!([{ "key": "k/d", "value": "1" }, { "key": "k/d", "value": "2" }]);
    let last = node.post("/write", &json!({ "set_multi": { "pairs": pairs } })).ok()["revision"].clone();
    node.post("/write", &json!({ "compact": { "revision": last } })).ok();
    assert_eq!(keys_at(&node, &last), ["k/a=2 v2", "k/d=2 v2"]);

    let of_etcd = json!({ "request_put": { "key": text("k/a") } });
    let refused = node.post("/v3/kv/txn", &json!({ "success": [of_etcd, of_etcd] }));
    assert!(refused.body.contains("duplicate key given in txn request"), "{refused:?}");

    drop(live);
    assert!(node.terminate().success(), "{}", node.log());
    assert_eq!(aspen_store::offline::verify::verify(&node.dir).unwrap().damage, []);
}

#[test]
fn a_key_that_is_written_twice_has_the_lease_of_the_last_write() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    for id in [1, 2] {
        node.post("/v3/lease/grant", &json!({ "ID": id, "TTL": 3600 })).ok();
    }
    let leased = |key, lease: u64| json!({ "put": { "key": key, "value": "v", "lease": lease } });
    let delete = json!({ "delete": { "key": "k/gone" } });
    let moves = [leased("k/moved", 1), leased("k/moved", 2), leased("k/free", 1), put("k/free", "v")];
    write(&node, &[&moves[..], &[leased("k/gone", 1), delete]].concat());

    let refused =
        node.post("/write", &json!({ "txn": { "success": [put("k/free", "w"), leased("k/free", 3)] } }));
    assert_eq!(refused.json()["error"]["code"], "lease_not_found");
    node.post("/v3/lease/revoke", &json!({ "ID": 1 })).ok();
    assert_eq!(keys_at(&node, &Value::Null), ["k/free=v v2", "k/moved=v v2"]);
    node.post("/v3/lease/revoke", &json!({ "ID": 2 })).ok();
    assert_eq!(keys_at(&node, &Value::Null), ["k/free=v v2"]);
}

#[test]
fn a_range_that_is_too_large_for_a_write_is_cut() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    for key in ["k/1", "k/2", "k/3"] {
        node.put(key, &"x".repeat(800_000));
    }
    let ops =
        [json!({ "range": { "prefix": "k/" } }), put("done", "yes"), json!({ "get": { "key": "done" } })];
    let reply = write(&node, &ops);
    let page = |op: usize| {
        let range = &reply["results"][op]["range"];
        (range["kvs"].as_array().unwrap().len(), range["more"].as_bool().unwrap())
    };
    assert_eq!((page(0), page(2)), ((2, true), (1, false)));
    assert_eq!(node.value("done").as_deref(), Some("yes"));

    let range = json!({ "request_range": { "key": text("k/"), "range_end": text("k0") } });
    let put = json!({ "request_put": { "key": text("done") } });
    let of_etcd = node.post("/v3/kv/txn", &json!({ "success": [range, put] })).ok();
    assert_eq!(of_etcd["responses"][0]["response_range"]["kvs"].as_array().unwrap().len(), 3);
}

fn of_etcd(kind: &str, key: &str, range_end: &str) -> Value {
    json!({ format!("request_{kind}"): { "key": text(key), "range_end": text(range_end) } })
}

/// The revisions in the headers of a transaction's ranges, puts and deletes.
fn revisions_in(txn: &Value) -> Vec<u64> {
    let of_op = |op: &Value| match op.as_object().unwrap().iter().next().unwrap() {
        (kind, nested) if kind == "response_txn" => revisions_in(nested),
        (_, response) => vec![response["header"]["revision"].as_str().unwrap().parse().unwrap()],
    };
    txn["responses"].as_array().unwrap().iter().flat_map(of_op).collect()
}

#[test]
fn operations_before_the_first_change_name_the_revision_before_the_transaction() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    // The value is too large for the applied reply, so a range of it is read from the history afterwards.
    node.put("large", &"x".repeat(100_000));
    let run = |ops: Value| revisions_in(&node.post("/v3/kv/txn", &json!({ "success": ops })).ok());
    let (get, large) = (of_etcd("range", "a", ""), of_etcd("range", "large", ""));
    let (put, delete) = (of_etcd("put", "a", ""), of_etcd("delete_range", "a", ""));
    let nothing = of_etcd("delete_range", "absent", "");
    assert_eq!(run(json!([get, large, nothing, put, get, large, nothing])), [2, 2, 2, 3, 3, 3, 3]);
    assert_eq!(run(json!([get, { "request_txn": { "success": [get, delete] } }, get])), [3, 3, 4, 4]);
    assert_eq!(run(json!([get, delete, get])), [4, 4, 4]);
    assert_eq!(run(json!([get, large])), [4, 4]);
}

#[test]
fn etcd_transaction_deletes_a_range_without_an_end_and_puts_a_key_in_it() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    node.put("k/old", "v");
    let run = |ops: Value| node.post("/v3/kv/txn", &json!({ "success": ops }));
    let keys_after = |ops: Value| {
        let revision: u64 = run(ops).ok()["header"]["revision"].as_str().unwrap().parse().unwrap();
        keys_at(&node, &json!(revision))
    };
    let (put, rest) = (of_etcd("put", "k/new", ""), of_etcd("delete_range", "k/", "\0"));
    assert_eq!(keys_after(json!([rest, put])), ["k/new= v1"]);
    assert_eq!(keys_after(json!([put, rest])), [""; 0]);
    let refused = run(json!([of_etcd("delete_range", "k/", "k0"), put]));
    assert!(refused.body.contains("duplicate key given in txn request"), "{refused:?}");
}
