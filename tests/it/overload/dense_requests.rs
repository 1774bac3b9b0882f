//! Requests that are short on the wire and large once they are decoded.

use aspen_model::messages::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request};
use aspen_model::response_op::Response;
use aspen_model::{PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use futures::future::join_all;
use serde_json::json;

use crate::support::cluster::Cluster;
use crate::support::grpc::Grpc;
use crate::support::memory::{SIZES, growth_max_mib};

/// The most that a node may grow while its account for decoded operations is full.
const GROWTH_MAX_MIB: u64 = growth_max_mib(SIZES.operations_bytes);

fn all(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn dense_requests_take_little_memory_on_every_way_in() {
    let cluster = Cluster::start_with_fixed_memory(1, &[]).await;
    let node = &cluster.nodes[0];
    let (grpc, before) = (Grpc::connect(node.http()).await, node.peak_mib());
    let assert_small = |what: &str| {
        let grown = node.peak_mib().saturating_sub(before);
        println!("after {what}, the node has grown by {grown} of {GROWTH_MAX_MIB} MiB");
        assert!(grown < GROWTH_MAX_MIB);
    };
    let list = |element: &str, count: usize| vec![element; count].join(",");

    let empty_events = "EgASABIA".repeat(400_000);
    let id = "00000000-0000-4000-8000-000000000001";
    for (path, body) in [
        ("/v3/kv/txn", format!(r#"{{"compare":[{}]}}"#, list(r#"{"key":"YQ=="}"#, 100_000))),
        ("/write", format!(r#"{{"txn":{{"success":[{}]}}}}"#, list(r#"{"range":{}}"#, 450_000))),
        ("/restore", json!({"mirror": {"id": id, "changes": empty_events}}).to_string()),
    ] {
        let refused = node.post_text(path, &body);
        assert!(refused.body.contains("too many"), "{path}: {}", refused.body);
        assert_small(path);
    }

    node.post_text("/v3/kv/range", &format!(r#"{{"key":"YQ==","other":[{}]}}"#, list(r#"{"a":0}"#, 200_000)))
        .ok();
    assert_small("unknown fields");

    for (path, field) in [("/v3/kv/txn", "compare"), ("/write", "txn")] {
        let refused = node.post(path, &json!({ field: "x".repeat(100_000) }));
        assert!(refused.status == 400 && refused.body.len() < 4_096, "{path} quotes all of a long string");
    }

    let refused = grpc.call::<TxnResponse>("KV/Txn", &all(vec![RequestOp::default(); 800_000])).await;
    assert!(refused.unwrap_err().1.contains("too many operations"));
    assert_small("empty operations");

    let create = WatchCreateRequest { filters: vec![0; 100_000], ..Default::default() };
    let watch = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let refused = grpc.call::<WatchResponse>("Watch/Watch", &watch).await;
    assert!(refused.unwrap_err().1.contains("fields and filters"));

    let reads = json!({"request_txn": {"success": vec![json!({"request_range": {"key": "YQ=="}}); 128]}});
    let reply = node.post("/v3/kv/txn", &json!({"success": vec![reads; 128]})).ok();
    assert!(reply["responses"][127]["response_txn"]["responses"][127]["response_range"].is_object());
    assert_small("a reply with many operations");
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_transactions_at_once_wait_for_memory() {
    let cluster = Cluster::start_with_fixed_memory(1, &[]).await;
    let node = &cluster.nodes[0];
    let (grpc, before) = (Grpc::connect(node.http()).await, node.peak_mib());
    // The branch that does not run takes memory too, and little time.
    let reads = all(vec![RangeRequest::get("a").into(); 128]);
    let txn = TxnRequest { failure: vec![reads.into(); 128], ..TxnRequest::default() };
    for reply in join_all((0..40).map(|_| grpc.call::<TxnResponse>("KV/Txn", &txn))).await {
        assert!(reply.unwrap().succeeded);
    }
    let grown = node.peak_mib().saturating_sub(before);
    println!("the node has grown by {grown} of {GROWTH_MAX_MIB} MiB");
    assert!(grown < GROWTH_MAX_MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn write_with_many_operations_is_forwarded_applied_and_answered() {
    let cluster = Cluster::start(3, &[]).await;
    let follower = &cluster.nodes[(cluster.leader().await + 1) % 3];
    let puts = |outer| {
        all((0..64)
            .map(|inner| PutRequest::new(format!("{outer}/{inner}"), "a longer value").into())
            .collect())
    };
    let txn = all((0..64).map(|outer| puts(outer).into()).collect());
    let reply: TxnResponse = Grpc::connect(follower.http()).await.call("KV/Txn", &txn).await.unwrap();
    assert!(
        matches!(&reply.responses[63].response, Some(Response::ResponseTxn(last)) if last.responses.len() == 64)
    );
    for node in &cluster.nodes {
        assert_eq!(node.value("63/63").as_deref(), Some("a longer value"));
    }
}
