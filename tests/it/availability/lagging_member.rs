//! A member that is far behind, here because its disk takes no entries, still serves its clients through the
//! leader.

use std::fmt::Debug;

use aspen_model::messages::etcdserverpb::watch_request::RequestUnion;
use aspen_model::messages::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use aspen_model::{KeyRange, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use prost::Message;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::bearer::{begin, post, read_until, text};
use crate::support::cluster::Cluster;
use crate::support::disk::Disk;
use crate::support::grpc::Grpc;
use crate::support::grpc_stream::GrpcStream;
use crate::support::node::Node;
use crate::support::wait_until;

/// Three nodes, of which the first leads, and the disk of the last.
pub(crate) async fn three(test: &str) -> Option<(Disk, Cluster)> {
    let dir = TempDir::new().unwrap();
    let disk = Disk::mount(&dir.path().join("n3"), "size=64m", test)?;
    Some((disk, Cluster::start_in(dir, 3, &[]).await))
}

pub(crate) fn stop_entries(disk: &Disk, member: &Node) {
    disk.fill_up_to(0);
    wait_until("the disk is exhausted", || member.get("/cluster").ok()["disk"]["state"] == "exhausted");
}

async fn assert_same<A: Message + Default + PartialEq>(
    nodes: [&Node; 2],
    method: &str,
    request: &(impl Message + Debug),
    without_header: impl Fn(A) -> A,
) {
    let call = async |node: &Node| Grpc::connect(node.http()).await.call::<A>(method, request).await.unwrap();
    assert!(without_header(call(nodes[0]).await) == without_header(call(nodes[1]).await), "{request:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_member_answers_reads_of_any_size_and_its_watches_continue_from_them() {
    let Some((disk, cluster)) = three("lagging_member_answers_reads").await else { return };
    let (leader, member) = (&cluster.nodes[0], &cluster.nodes[2]);
    stop_entries(&disk, member);
    let applied = member.status().await.revision;
    // More than is kept from the first pass of a gRPC reply, so the rest is measured.
    for number in 0..20 {
        leader.put(&format!("k{number:02}"), &format!("{number:02}").repeat(250_000));
    }
    leader.put("watched", "before");

    assert_eq!(member.value("watched").as_deref(), Some("before"));
    let all = RangeRequest::from(KeyRange::prefix("k"));
    assert_same([leader, member], "KV/Range", &all, |range| RangeResponse { header: None, ..range }).await;
    let few = RangeRequest { limit: 3, ..all };
    let txn = TxnRequest { success: vec![few.clone().into(), few.clone().into()], ..TxnRequest::default() };
    assert_same([leader, member], "KV/Txn", &txn, |txn| TxnResponse { header: None, ..txn }).await;
    let page = json!({ "key": text("k"), "range_end": text("l"), "limit": 2 });
    let (expected, found) =
        (leader.post("/v3/kv/range", &page).ok(), member.post("/v3/kv/range", &page).ok());
    assert!(expected["kvs"] == found["kvs"] && found["count"] == "20" && found["more"] == true);

    println!("phase: a write whose reply is read after it was applied");
    let txn =
        TxnRequest { success: vec![PutRequest::new("k00", "x").into(), few.into()], ..TxnRequest::default() };
    let written: TxnResponse = Grpc::connect(member.http()).await.call("KV/Txn", &txn).await.unwrap();
    assert!(written.encoded_len() > 1_000_000);
    let seen = written.header.unwrap().revision;

    println!("phase: watches begin after what the member has returned");
    let mut events = begin(member.http(), "", "GET", "/watch?key=watched", &json!({}));
    read_until(&mut events, &format!("id: {seen}"));
    let mut watches = Vec::new();
    for start_revision in [0, seen + 1] {
        let mut watch = GrpcStream::open(member.http(), "etcdserverpb.Watch/Watch", "").await;
        let create = WatchCreateRequest { key: "watched".into(), start_revision, ..Default::default() };
        watch.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        assert_eq!(watch.next::<WatchResponse>().await.unwrap().header.unwrap().revision, seen);
        watches.push(watch);
    }
    assert_eq!(member.status().await.revision, applied, "it has applied none of this");
    assert!(member.figure("aspen_reads_through_leader_total") >= 5.0);

    leader.put("watched", "after");
    disk.remount("size=256m");
    assert!(!read_until(&mut events, "after").contains("before"));
    for mut watch in watches {
        let first = watch.next::<WatchResponse>().await.unwrap().events.remove(0);
        assert_eq!(first.kv.unwrap().value, "after");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_member_uses_the_permissions_of_the_leader() {
    let Some((disk, cluster)) = three("lagging_member_uses_the_permissions").await else { return };
    let (leader, member) = (&cluster.nodes[0], &cluster.nodes[2]);
    let log_in = |node: &Node, name: &str| {
        let reply = node.post("/v3/auth/authenticate", &json!({ "name": name, "password": "p" })).ok();
        reply["token"].as_str().unwrap().to_owned()
    };
    let change = |token: &str, what: &str, body: Value| {
        post(leader.http(), token, &format!("/v3/auth/{what}"), &body).ok()
    };
    let add_user = |token: &str, name: &str, role: &str| {
        change(token, "user/add", json!({ "name": name, "password": "p" }));
        change(token, "user/grant", json!({ "user": name, "role": role }));
    };
    let status = |token: &str, path: &str, body: Value| post(member.http(), token, path, &body).status;
    let reads = |token: &str| {
        let txn = json!({ "success": [{ "request_range": { "key": text("a") } }] });
        let by_etcd = status(token, "/v3/kv/range", json!({ "key": text("a") }));
        [by_etcd, status(token, "/v3/kv/txn", txn), status(token, "/read", json!({ "get": { "key": "a" } }))]
    };
    change("", "role/add", json!({ "name": "a" }));
    change("", "role/grant", json!({ "name": "a", "perm": { "permType": "READWRITE", "key": text("a") } }));
    add_user("", "root", "root");
    member.value("a");
    stop_entries(&disk, member);
    let applied = member.status().await.applied_index;

    println!("phase: authentication is turned on");
    change("", "enable", json!({}));
    assert!(reads("").iter().all(|status| *status == 400 || *status == 401), "{:?}", reads(""));

    println!("phase: a new user logs in, and reads and writes");
    let root = log_in(leader, "root");
    add_user(&root, "ann", "a");
    let ann = log_in(member, "ann");
    assert_eq!(reads(&ann), [200; 3]);
    change(&root, "role/add", json!({ "name": "unrelated" }));
    assert_eq!(status(&ann, "/v3/kv/put", json!({ "key": text("a") })), 200);

    println!("phase: a revocation holds at once, and a grant soon");
    change(&root, "user/revoke", json!({ "name": "ann", "role": "a" }));
    assert_eq!(reads(&ann), [403; 3]);
    change(&root, "user/grant", json!({ "user": "ann", "role": "a" }));
    wait_until("the member knows of the grant", || reads(&ann) == [200; 3]);
    assert_eq!(member.status().await.applied_index, applied, "it has applied none of this");
}
