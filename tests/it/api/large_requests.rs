//! Requests and replies of etcd's API at the sizes that real programs bring.

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::messages::etcdserverpb::{
    LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeStreamResponse,
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request,
};
use aspen_model::response_op::Response;
use aspen_model::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, DeleteRangeResponse, KeyRange,
    KeyValue, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, SortOrder, SortTarget, TxnRequest, TxnResponse, limits,
};
use bytes::Bytes;
use data_encoding::BASE64;
use futures::future::join_all;
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use prost::Message;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::cluster::Cluster;
use crate::support::grpc::{self, Grpc, Status};
use crate::support::http::request;
use crate::support::memory::{SIZES, growth_max_mib};
use crate::support::node::Node;
use crate::support::noise;
use crate::support::programs;

async fn single(flags: &[&str]) -> (TempDir, Node, Grpc) {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), flags);
    node.start_serving();
    let client = Grpc::connect(node.http()).await;
    (dir, node, client)
}

/// A value that differs from those of other numbers. Of the long ones, only those of odd numbers can be
/// compressed.
fn value(number: usize, bytes: usize) -> Bytes {
    if bytes > 100 && number.is_multiple_of(2) {
        noise(number, bytes).into()
    } else {
        vec![u8::try_from(number % 251).unwrap(); bytes].into()
    }
}

fn key(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:06}")
}

fn all_of(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

async fn txn(client: &Grpc, txn: &TxnRequest) -> Result<TxnResponse, Status> {
    client.call("KV/Txn", txn).await
}

async fn range(client: &Grpc, range: &RangeRequest) -> RangeResponse {
    client.call("KV/Range", range).await.unwrap()
}

async fn put(client: &Grpc, put: &PutRequest) -> Result<PutResponse, Status> {
    client.call("KV/Put", put).await
}

async fn fill(client: &Grpc, prefix: &str, count: usize, bytes: usize, lease: i64) {
    let numbers: Vec<usize> = (0..count).collect();
    let writes = numbers.chunks((1_000_000 / (bytes + 50)).clamp(1, 128)).map(|numbers| async move {
        let put = |number: &usize| PutRequest {
            lease,
            ..PutRequest::new(key(prefix, *number), value(*number, bytes))
        };
        txn(client, &all_of(numbers.iter().map(|number| put(number).into()).collect())).await.unwrap();
    });
    stream::iter(writes).for_each_concurrent(4, |write| write).await;
}

/// The keys are those that [`fill`] wrote with these numbers, in this order.
#[track_caller]
fn assert_filled(kvs: &[KeyValue], prefix: &str, numbers: impl Iterator<Item = usize>, bytes: usize) {
    let expected: Vec<_> = numbers.collect();
    assert_eq!(kvs.len(), expected.len());
    for (kv, number) in kvs.iter().zip(expected) {
        assert!(
            kv.key == key(prefix, number) && kv.value == value(number, bytes),
            "{:?} is not {number}",
            kv.key
        );
    }
}

fn responses(txn: TxnResponse) -> Vec<Response> {
    txn.responses.into_iter().map(|op| op.response.unwrap()).collect()
}

fn gateway(node: &Node, method: &str, body: &Value) -> Value {
    request(node.http(), "POST", &format!("/v3/{method}"), "", body.to_string().as_bytes()).ok()
}

fn prefix_json(prefix: &'static str) -> Value {
    let range = KeyRange::prefix(prefix);
    json!({ "key": BASE64.encode(&range.key), "range_end": BASE64.encode(&range.range_end) })
}

async fn applied(client: &Grpc) -> u64 {
    use aspen_model::messages::etcdserverpb::{StatusRequest, StatusResponse};
    client.call::<StatusResponse>("Maintenance/Status", &StatusRequest {}).await.unwrap().raft_applied_index
}

#[tokio::test(flavor = "multi_thread")]
async fn reply_above_64_mib_is_of_one_revision_although_that_is_deleted_and_compacted_meanwhile() {
    const BYTES: usize = 950_000;
    let (_dir, node, client) = single(&[]).await;
    fill(&client, "s/", 72, BYTES, 0).await;
    let all = RangeRequest::from(KeyRange::prefix("s/"));
    let page = client.begin("KV/Range", &RangeRequest { limit: 71, ..all.clone() }).await;
    let streamed = client.begin("KV/RangeStream", &all).await;

    println!("neither reply is read while the keys go");
    let deleted: DeleteRangeResponse =
        client.call("KV/DeleteRange", &DeleteRangeRequest::from(all.range())).await.unwrap();
    let revision = deleted.header.unwrap().revision;
    let compaction = CompactionRequest { revision, physical: true };
    client.call::<CompactionResponse>("KV/Compact", &compaction).await.unwrap();
    node.post("/nodes/1/snapshot", &json!({})).ok();

    let page: RangeResponse = grpc::messages(page).await.unwrap().remove(0);
    assert_filled(&page.kvs, "s/", 0..71, BYTES);
    assert_eq!((page.count, page.more, page.header.unwrap().revision), (72, true, revision - 1));
    let chunks: Vec<RangeStreamResponse> = grpc::messages(streamed).await.unwrap();
    let chunks: Vec<_> = chunks.into_iter().map(|chunk| chunk.range_response.unwrap()).collect();
    let (last, others) = chunks.split_last().unwrap();
    assert!(others.len() > 30 && others.iter().all(|chunk| chunk.header.is_none() && chunk.count == 0));
    assert_eq!((last.count, last.more, last.header.unwrap().revision), (72, false, revision - 1));
    assert_filled(&chunks.into_iter().flat_map(|chunk| chunk.kvs).collect::<Vec<_>>(), "s/", 0..72, BYTES);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_list_from_disk_has_values_of_every_stored_form() {
    let (_dir, mut node, client) = single(&[]).await;
    // Rows of 4 KiB and 70 KB are stored in two parts, unless they are compressed. The list is longer than
    // what is kept from its first pass.
    let noise: Bytes = (0..80_000).map(|_| rand::random::<u8>()).collect();
    let value_of = |number: usize| match [0, 100, 4_096, 3_000, 70_000, 4_500, 600_000][number % 7] {
        bytes if bytes > noise.len() || number.is_multiple_of(3) => value(number, bytes),
        bytes => noise.slice(number..number + bytes),
    };
    for first in (0..126).step_by(14) {
        let puts =
            (first..first + 14).map(|number| PutRequest::new(key("f/", number), value_of(number)).into());
        txn(&client, &all_of(puts.collect())).await.unwrap();
    }
    drop(client);
    assert!(node.terminate().success());
    node.start_serving();

    let list = range(&Grpc::connect(node.http()).await, &KeyRange::prefix("f/").into()).await;
    assert_eq!(list.kvs.len(), 126);
    for (number, kv) in list.kvs.iter().enumerate() {
        assert!(kv.key == key("f/", number) && kv.value == value_of(number), "key {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_at_once_beyond_the_memory_for_replies_all_succeed() {
    let (_dir, node, client) = single(&[]).await;
    fill(&client, "p/", 100, 100_000, 0).await;
    let all = RangeRequest::from(KeyRange::prefix("p/"));
    let begun = join_all((0..32).map(|_| client.begin("KV/Range", &all))).await;
    node.put("small", "is served meanwhile");
    assert_eq!(range(&client, &RangeRequest::get(key("p/", 7))).await.kvs[0].value, value(7, 100_000));
    let lists = begun.into_iter().map(|response| async {
        let list: RangeResponse = grpc::messages(response).await.unwrap().remove(0);
        assert_filled(&list.kvs, "p/", 0..100, 100_000);
    });
    join_all(lists).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_lists_have_their_order_limit_and_count_as_grpc_and_as_json() {
    let (_dir, node, client) = single(&[]).await;
    fill(&client, "k/", 12_000, 20, 0).await;
    let all = RangeRequest::from(KeyRange::prefix("k/"));
    let revision = put(&client, &PutRequest::new("k/later", "")).await.unwrap().header.unwrap().revision - 1;
    for from in [0, 11_000, 5_000, 11_995] {
        let page =
            range(&client, &RangeRequest { key: key("k/", from).into(), limit: 5, revision, ..all.clone() })
                .await;
        assert_filled(&page.kvs, "k/", from..from + 5, 20);
        assert_eq!((page.count, page.more), (12_000 - i64::try_from(from).unwrap(), from < 11_995));
    }
    let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), revision, ..all.clone() };
    assert_filled(&range(&client, &sorted).await.kvs, "k/", (0..12_000).rev(), 20);
    let by_value = RangeRequest { sort_target: SortTarget::Value.into(), limit: 3, revision, ..all };
    assert_filled(&range(&client, &by_value).await.kvs, "k/", [0, 251, 502].into_iter(), 20);
    let refused = client.call::<RangeStreamResponse>("KV/RangeStream", &sorted).await.unwrap_err();
    assert_eq!(refused, (12, "RangeStream does not support custom sort orders".to_owned()));

    let mut request = prefix_json("k/");
    request["limit"] = 11_000.into();
    let page = gateway(&node, "kv/range", &request);
    assert_eq!((&page["count"], &page["more"]), (&json!("12001"), &json!(true)));
    assert_eq!(page["kvs"].as_array().unwrap().len(), 11_000);
    assert_eq!(page["kvs"][10_999]["key"], BASE64.encode(key("k/", 10_999).as_bytes()));
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_through_a_follower_return_what_each_operation_saw_whatever_its_size() {
    const BYTES: usize = 200_000;
    let cluster = Cluster::start(3, &[]).await;
    let follower = &cluster.nodes[(cluster.leader().await + 1) % 3];
    let client = Grpc::connect(follower.http()).await;
    // More than one message between nodes holds.
    fill(&client, "a/", 90, BYTES, 0).await;
    fill(&client, "b/", 3, BYTES, 0).await;
    let list = |prefix| RequestOp::from(RangeRequest::from(KeyRange::prefix(prefix)));
    let delete = DeleteRangeRequest { prev_kv: true, ..KeyRange::prefix("a/").into() };
    let replace = PutRequest { prev_kv: true, ..PutRequest::new(key("b/", 1), "new") };
    let ops = vec![list("b/"), all_of(vec![delete.into(), replace.into()]).into(), list("a/"), list("b/")];
    let ran = responses(txn(&client, &all_of(ops)).await.unwrap());
    let [
        Response::ResponseRange(before),
        Response::ResponseTxn(nested),
        Response::ResponseRange(gone),
        Response::ResponseRange(after),
    ] = &ran[..]
    else {
        panic!("the responses are of other kinds")
    };
    let [Response::ResponseDeleteRange(deleted), Response::ResponsePut(replaced)] =
        &responses(nested.clone())[..]
    else {
        panic!("the nested responses are of other kinds")
    };
    assert_filled(&before.kvs, "b/", 0..3, BYTES);
    assert_filled(&deleted.prev_kvs, "a/", 0..90, BYTES);
    assert_filled(replaced.prev_kv.as_slice(), "b/", 1..2, BYTES);
    assert_eq!((before.count, deleted.deleted, gone.count, after.count), (3, 90, 0, 3));
    assert_eq!(after.kvs[1].value, "new");

    println!("the same as JSON");
    let mut delete = prefix_json("b/");
    delete["prev_kv"] = true.into();
    let nested = json!({ "request_txn": { "success": [{ "request_delete_range": delete }] } });
    let ran =
        gateway(follower, "kv/txn", &json!({ "success": [{ "request_range": prefix_json("b/") }, nested] }));
    let listed = &ran["responses"][0]["response_range"];
    let deleted = &ran["responses"][1]["response_txn"]["responses"][0]["response_delete_range"];
    assert_eq!(
        (&ran["succeeded"], &listed["count"], &deleted["deleted"]),
        (&json!(true), &json!("3"), &json!("3"))
    );
    assert!(
        listed["kvs"] == deleted["prev_kvs"] && listed["kvs"][2]["value"] == BASE64.encode(&value(2, BYTES))
    );
    put(&client, &PutRequest::new("c", value(1, BYTES))).await.unwrap();
    let replaced = gateway(follower, "kv/put", &json!({ "key": "Yw==", "prev_kv": true }));
    assert!(replaced["prev_kv"]["value"] == BASE64.encode(&value(1, BYTES)));
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_is_nested_too_deep_for_the_log_is_refused() {
    let cluster = Cluster::start(2, &[]).await;
    let nested = |depth| {
        let innermost = all_of(vec![PutRequest::new("k", "v").into(), RangeRequest::get("k").into()]);
        (1..depth).fold(innermost, |inner, _| all_of(vec![inner.into()]))
    };
    for node in &cluster.nodes {
        let client = Grpc::connect(node.http()).await;
        for depth in [limits::TXN_DEPTH_MAX_COUNT + 1, limits::TXN_DEPTH_MAX_COUNT + 2] {
            let (code, message) = txn(&client, &nested(depth)).await.unwrap_err();
            assert!(code == 3 && message.contains("nested more than 49 levels deep"), "{code}: {message}");
        }
        txn(&client, &nested(limits::TXN_DEPTH_MAX_COUNT)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_only_reads_is_not_logged_and_needs_no_quorum_if_it_is_serializable() {
    let mut cluster = Cluster::start(2, &[]).await;
    let client = Grpc::connect(cluster.nodes[0].http()).await;
    fill(&client, "c/", 30, 100_000, 0).await;
    let read = |serializable| TxnRequest {
        compare: vec![Compare::new(key("c/", 0), CompareResult::Equal, TargetUnion::Version(2))],
        success: Vec::new(),
        failure: vec![RangeRequest { serializable, ..KeyRange::prefix("c/").into() }.into()],
    };
    let assert_read = |ran: TxnResponse| match (ran.succeeded, &responses(ran)[..]) {
        (false, [Response::ResponseRange(range)]) => assert_filled(&range.kvs, "c/", 0..30, 100_000),
        _ => panic!("the wrong branch ran"),
    };
    let before = applied(&client).await;
    for _ in 0..10 {
        assert_read(txn(&client, &read(false)).await.unwrap());
    }
    let own = cluster.nodes[0].client().txn(read(false)).await.unwrap();
    assert_read(TxnResponse { responses: own.responses().to_vec(), ..TxnResponse::default() });
    // The cluster may log a few entries of its own.
    assert!(applied(&client).await < before + 5, "reads were logged");

    cluster.nodes[1].kill();
    assert_read(txn(&client, &read(true)).await.unwrap());
    assert_eq!(txn(&client, &read(false)).await.unwrap_err().0, 14);
    let keep_alive = request(
        cluster.nodes[0].http(),
        "POST",
        "/v3/lease/keepalive",
        "grpc-metadata-hasleader: true\r\n",
        b"{}",
    );
    let error = &keep_alive.json()["error"];
    assert_eq!((keep_alive.status, &error["http_code"], &error["grpc_code"]), (503, &json!(503), &json!(14)));
    assert_eq!(error["message"], "etcdserver: no leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_of_kubernetes_wait_for_a_commit_that_is_held_up() {
    // The follower is paused for less than an election timeout.
    let cluster = Cluster::start(2, &["--network-profile", "wan"]).await;
    let leader = cluster.leader().await;
    let (client, follower) = (Grpc::connect(cluster.nodes[leader].http()).await, &cluster.nodes[1 - leader]);
    let update = |number| TxnRequest {
        compare: vec![Compare::new(key("pods/", number), CompareResult::Equal, TargetUnion::ModRevision(0))],
        success: vec![PutRequest::new(key("pods/", number), "spec").into()],
        failure: vec![RangeRequest::get(key("pods/", number)).into()],
    };
    // Unlike the status, the metrics do not wait for the follower's report.
    let logged = || cluster.nodes[leader].figure("aspen_raft_last_log_index");
    let before = logged();
    follower.signal("STOP");
    let updates: Vec<_> = (0..300).map(update).collect();
    let resumed = async {
        crate::support::eventually("all updates are in flight", async || logged() >= before + 300.0).await;
        follower.signal("CONT");
    };
    let (ran, ()) = tokio::join!(join_all(updates.iter().map(|update| txn(&client, update))), resumed);
    assert!(ran.into_iter().all(|ran| ran.unwrap().succeeded));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_requests_on_one_connection_wait_for_memory_and_all_succeed() {
    const REQUESTS_COUNT: usize = 200;
    const BODY_BYTES: usize = 1_000_000;
    // A request that waits fills its stream's window.
    const GROWTH_MAX_MIB: u64 =
        growth_max_mib(SIZES.input_bytes + REQUESTS_COUNT * SIZES.stream_window_bytes);
    // If no request waited, the bodies alone would take twice the limit.
    const _: () = assert!((REQUESTS_COUNT * BODY_BYTES) as u64 >> 20 > 2 * GROWTH_MAX_MIB);

    let cluster = Cluster::start_with_fixed_memory(1, &[]).await;
    let node = &cluster.nodes[0];
    let client = Grpc::connect(node.http()).await;
    let before_mib = node.peak_mib();
    // They take the memory of large bodies, and write nothing.
    let compare =
        vec![Compare::new("absent", CompareResult::Equal, TargetUnion::Value(value(0, BODY_BYTES)))];
    let write = TxnRequest { compare, ..all_of(vec![RangeRequest::get("a").into()]) };
    for ran in join_all((0..REQUESTS_COUNT).map(|_| txn(&client, &write))).await {
        assert!(!ran.unwrap().succeeded);
    }
    let grown_mib = node.peak_mib() - before_mib;
    println!("the node has grown by {grown_mib} of {GROWTH_MAX_MIB} MiB");
    assert!(grown_mib < GROWTH_MAX_MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_and_revocation_take_many_keys_at_one_revision() {
    const KEYS: usize = limits::DELETE_MAX_KEYS + 1_000;
    let (_dir, _node, client) = single(&[]).await;
    client
        .call::<LeaseGrantResponse>("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 600, id: 7 })
        .await
        .unwrap();
    fill(&client, "d/", KEYS, 0, 0).await;
    fill(&client, "l/", KEYS, 0, 7).await;
    let lease = LeaseTimeToLiveRequest { id: 7, keys: true };
    let lease: LeaseTimeToLiveResponse = client.call("Lease/LeaseTimeToLive", &lease).await.unwrap();
    assert_eq!(lease.keys.len(), KEYS);

    let delete = DeleteRangeRequest { prev_kv: true, ..KeyRange::prefix("d/").into() };
    let deleted: DeleteRangeResponse = client.call("KV/DeleteRange", &delete).await.unwrap();
    assert_filled(&deleted.prev_kvs, "d/", 0..KEYS, 0);
    let revoked: LeaseRevokeResponse =
        client.call("Lease/LeaseRevoke", &LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(revoked.header.unwrap().revision, lease.header.unwrap().revision + 2);
    assert_eq!(range(&client, &KeyRange::all().into()).await.count, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_or_value_may_fill_a_request_and_more_is_refused_as_etcd_does() {
    let (_dir, _node, client) = single(&[]).await;
    let most = limits::REQUEST_MAX_BYTES - 16;
    let long_key = value(1, most);
    for fills in [PutRequest::new(&long_key, ""), PutRequest::new("k", value(2, most))] {
        put(&client, &fills).await.unwrap();
        assert!(range(&client, &RangeRequest::get(fills.key)).await.kvs[0].value == fills.value);
    }
    let create = WatchCreateRequest { key: long_key, ..WatchCreateRequest::default() };
    let watch = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let first = client.begin("Watch/Watch", &watch).await.into_body().frame().await.unwrap().unwrap();
    let created = WatchResponse::decode(first.into_data().unwrap().slice(5..)).unwrap();
    assert!(created.created && !created.canceled, "{created:?}");

    let keep = |key: &Bytes| PutRequest { ignore_value: true, ..PutRequest::new(key, "") }.into();
    put(&client, &PutRequest::new("l", value(3, most))).await.unwrap();
    txn(&client, &all_of(["k".into(), "l".into()].iter().map(keep).collect())).await.unwrap();

    let refused = put(&client, &PutRequest::new("k", value(0, most + 20))).await.unwrap_err();
    assert_eq!(refused, (3, "etcdserver: request is too large".to_owned()));
    assert_eq!(put(&client, &PutRequest::new("k", value(0, 3 << 20))).await.unwrap_err().0, 8);
    let puts = (0..129).map(|number| PutRequest::new(key("k", number), "").into()).collect();
    let refused = txn(&client, &all_of(puts)).await.unwrap_err();
    assert_eq!(refused, (3, "etcdserver: too many operations in txn request".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_at_the_highest_settings_are_replicated_restarted_and_restored() {
    let most = limits::REQUEST_CEILING_BYTES;
    let flags =
        ["--max-request-bytes", &most.to_string(), "--max-txn-ops", "5000", "--network-profile", "wan"];
    let mut cluster = Cluster::start(2, &flags).await;
    let follower = 1 - cluster.leader().await;
    let client = Grpc::connect(cluster.nodes[follower].http()).await;
    let large = PutRequest::new(value(1, 5_000), value(2, most - 5_020));
    put(&client, &large).await.unwrap();
    let puts = (0..5_000).map(|number| PutRequest::new(key("k", number), "").into()).collect();
    txn(&client, &all_of(puts)).await.unwrap();
    let node = &mut cluster.nodes[follower];
    node.post(&format!("/nodes/{}/snapshot", node.id), &json!({})).ok();
    node.kill();
    node.start_serving();

    let (dir, other, restored) = single(&[]).await;
    let backup = dir.path().join("backup");
    for (node, command) in [(&*node, "backup"), (&other, "restore")] {
        let mut aspen = std::process::Command::new(programs::ASPEN);
        aspen.env("XDG_STATE_HOME", dir.path()).args(["--addr", &node.http().to_string(), command]);
        let output = aspen.arg(&backup).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let all = range(&restored, &KeyRange::all().into()).await;
    assert!(all.count == 5_001 && all.kvs[0].value == large.value);
    let page = other.client().read(KeyRange::all().into()).await.unwrap().range;
    assert!(page.more && page.kvs[0].value == large.value, "a page of Aspen's own API has at least one key");
}
