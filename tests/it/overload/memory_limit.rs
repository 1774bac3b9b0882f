//! Nodes on disk under a memory limit.

use std::ops::RangeInclusive;
use std::path::Path;

use aspen_model::messages::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use aspen_model::{
    KeyRange, LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse, limits,
};
use serde_json::json;

use crate::support::grpc::Grpc;
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::wait_until;

const MIB: u64 = 1024 * 1024;

/// Starts a node with a limit of 512 MiB.
fn limited(dir: &Path, cache_mib: Option<u64>) -> Node {
    let mut node = Node::new(1, dir, &[]).with_memory(512 * MIB);
    if let Some(mib) = cache_mib {
        node = node.with_env("ASPEN_STORAGE_OPTIONS__CACHE_BYTES", &(mib * MIB).to_string());
    }
    node.start_serving();
    wait_until("the start is logged", || node.log().contains("the node is up"));
    node
}

#[test]
fn page_cache_follows_the_limit_unless_it_is_set() {
    for (cache_mib, size, warns) in
        [(None, "60.9", false), (Some(128), "128.0", false), (Some(450), "450.0", true)]
    {
        let dir = tempfile::tempdir().unwrap();
        let log = limited(dir.path(), cache_mib).log();
        assert!(log.contains(&format!("with 512.0 MiB of memory, the page cache gets {size} MiB")), "{log}");
        assert_eq!(log.contains("the memory limit of 512.0 MiB is too low"), warns, "{log}");
    }
}

#[test]
fn largest_request_is_served_with_the_smallest_pools() {
    let dir = tempfile::tempdir().unwrap();
    let node = limited(dir.path(), Some(480));
    assert!(node.log().contains("request bodies 6.4 MiB"), "{}", node.log());
    // The escapes make the body larger than its pool.
    let value = "a\u{1}".repeat(limits::VALUE_MAX_BYTES / 2);
    node.put("large", &value);
    assert!(node.value("large") == Some(value));
}

#[test]
fn cache_of_the_default_size_takes_nothing_from_requests() {
    let dir = tempfile::tempdir().unwrap();
    let log = limited(dir.path(), Some(60)).log();
    assert!(log.contains("3894 writes can run at once"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_thousand_small_puts_at_once_are_served_with_the_smallest_pools() {
    let dir = tempfile::tempdir().unwrap();
    let node = limited(dir.path(), Some(480));
    let clients = futures::future::join_all((0..20).map(|_| Grpc::connect(node.http()))).await;
    let request = PutRequest::new("k", vec![7; 100]);
    let puts =
        clients.iter().cycle().take(2_000).map(|client| client.call::<PutResponse>("KV/Put", &request));
    futures::future::try_join_all(puts).await.unwrap();
}

#[test]
fn smallest_node_limits_its_connections() {
    let dir = tempfile::tempdir().unwrap();
    let node = limited(dir.path(), Some(480));
    let _open: Vec<_> = (0..500).map(|_| connect(node.http())).collect();
    wait_until("the limit is logged", || node.log().contains("370 connections from one address"));
}

/// In memory, the changes of each of these writes would take about 80 MB.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_delete_and_a_large_revocation_take_little_memory() {
    let delete = ("/v3/kv/deleterange", json!({"key": "AA==", "range_end": "AA=="}));
    for (route, body) in [delete, ("/v3/lease/revoke", json!({"ID": 1}))] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = limited(dir.path(), Some(480));
        let client = Grpc::connect(node.http()).await;
        client
            .call::<LeaseGrantResponse>("Lease/LeaseGrant", &LeaseGrantRequest { id: 1, ttl: 600 })
            .await
            .unwrap();
        for batch in 0..100 {
            let put = |number| {
                PutRequest { lease: 1, ..PutRequest::new(format!("{batch:03}{number:.<1900}"), "") }.into()
            };
            let txn = TxnRequest { success: (100..200).map(put).collect(), ..TxnRequest::default() };
            client.call::<TxnResponse>("KV/Txn", &txn).await.unwrap();
        }
        let before_mib = node.peak_mib();
        node.post(route, &body).ok();
        let growth_mib = node.peak_mib() - before_mib;
        println!("{route} took {growth_mib} MiB");
        assert!(growth_mib < 40);

        node.kill();
        node.start_serving();
        let (client, all) = (Grpc::connect(node.http()).await, RangeRequest::from(KeyRange::all()));
        assert_eq!(client.call::<RangeResponse>("KV/Range", &all).await.unwrap().count, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn smallest_node_lists_more_keys_of_a_lease_over_grpc_than_as_json() {
    let dir = tempfile::tempdir().unwrap();
    let node = limited(dir.path(), Some(480));
    let client = Grpc::connect(node.http()).await;
    let grant = LeaseGrantRequest { id: 1, ttl: 600 };
    client.call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant).await.unwrap();
    let attach = async |keys: &[String]| {
        for batch in keys.chunks(100) {
            let put = |key: &String| PutRequest { lease: 1, ..PutRequest::new(key, "") }.into();
            let txn = TxnRequest { success: batch.iter().map(put).collect(), ..TxnRequest::default() };
            client.call::<TxnResponse>("KV/Txn", &txn).await.unwrap();
        }
    };
    let request = LeaseTimeToLiveRequest { id: 1, keys: true };
    let keys = Vec::from_iter((1_000..3_000).map(|number| format!("{number:.<2000}")));

    // 3 MB are above the limit of JSON, which is 1.5 MiB, and below that of gRPC.
    attach(&keys[..1_500]).await;
    let lease: LeaseTimeToLiveResponse = client.call("Lease/LeaseTimeToLive", &request).await.unwrap();
    assert_eq!((lease.id, lease.granted_ttl), (1, 600));
    assert!(lease.keys.iter().eq(&keys[..1_500]));
    assert_eq!(node.get("/leases/1").json()["error"]["code"], "range_too_large");
    assert_eq!(node.post("/v3/lease/timetolive", &json!({"ID": 1, "keys": true})).status, 429);

    attach(&keys[1_500..]).await;
    client.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", &request).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn smallest_node_refuses_what_it_cannot_hold_and_keeps_what_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let node = limited(dir.path(), Some(480));
    let client = Grpc::connect(node.http()).await;
    let max_count = i64::try_from(aspen_store::memory::MemorySizes::within(0).leases_count).unwrap();
    let grant = async |id| {
        client.call::<LeaseGrantResponse>("Lease/LeaseGrant", &LeaseGrantRequest { id, ttl: 3_600 }).await
    };
    let grant_all = async |ids: RangeInclusive<i64>| {
        for ids in Vec::from_iter(ids).chunks(200) {
            futures::future::try_join_all(ids.iter().map(|id| grant(*id))).await.unwrap();
        }
    };
    let (warning_count, warns) =
        (max_count * 4 / 5 + 1, || node.get("/doctor").body.contains("leases_run_out"));
    grant_all(1..=warning_count - 2).await;
    assert!(!warns());
    grant_all(warning_count - 1..=warning_count).await;
    wait_until("the doctor warns", warns);
    grant_all(warning_count + 1..=max_count).await;
    assert_eq!(node.post("/leases", &json!({"ttl_s": 60})).json()["error"]["code"], "too_many_leases");
    node.post("/v3/lease/revoke", &json!({"ID": 1})).ok();
    grant(1).await.unwrap();

    let nest = |op: aspen_model::RequestOp| TxnRequest { success: vec![op; 20], ..TxnRequest::default() };
    let wide = nest(nest(RangeRequest::get("k").into()).into());
    client.call::<TxnResponse>("KV/Txn", &wide).await.unwrap();
    let refused = client.call::<TxnResponse>("KV/Txn", &nest(wide.into())).await.unwrap_err();
    assert!(format!("{refused:?}").contains("too many operations"), "{refused:?}");
}
