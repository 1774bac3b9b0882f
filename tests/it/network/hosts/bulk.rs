//! One client writes more than a narrow link carries within a request's deadline, and another uses the same
//! member.

use aspen_model::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use serde_json::json;
use tokio::task::JoinSet;

use crate::support::cluster::Cluster;
use crate::support::grpc::Grpc;
use crate::support::hosts::Hosts;
use crate::support::node::Node;
use crate::support::noise;

/// The burst takes 10 s at 8 Mbit/s.
const BURST_COUNT: usize = 50;
const VALUE_BYTES: usize = 200_000;

/// Returns the revision.
async fn put(client: Grpc, key: String, bytes: usize) -> i64 {
    let reply: PutResponse = client.call("KV/Put", &PutRequest::new(key, noise(0, bytes))).await.unwrap();
    reply.header.unwrap().revision
}

/// Sends all puts at once, and returns after the first answer.
async fn burst(client: &Grpc) -> JoinSet<i64> {
    let puts = (0..BURST_COUNT).map(|number| put(client.clone(), format!("bulk/{number}"), VALUE_BYTES));
    let mut puts: JoinSet<_> = puts.collect();
    puts.join_next().await.unwrap().unwrap();
    puts
}

async fn assert_others_overtake_a_burst(node: &Node) {
    let (bulk, other) = (Grpc::connect(node.http()).await, Grpc::connect(node.http()).await);
    node.post("/v3/lease/grant", &json!({"ID": 7, "TTL": 600})).ok();
    let puts = burst(&bulk).await;
    assert_eq!(node.post("/v3/lease/keepalive", &json!({"ID": 7})).ok()["result"]["TTL"], "600");
    other.call::<RangeResponse>("KV/Range", &RangeRequest::get("small")).await.unwrap();
    // A small write passes even the large ones of its own connection.
    put(bulk, "small".to_owned(), 10).await;
    let last = put(other, "large".to_owned(), VALUE_BYTES).await;
    let overtaken = puts.join_all().await.into_iter().filter(|revision| *revision > last).count();
    assert!(overtaken > BURST_COUNT / 4, "four requests in a row overtook only {overtaken} puts");
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_at_a_follower_is_served_in_full_and_others_go_first() {
    let Some(hosts) = Hosts::make(3, "burst_at_a_follower_is_served_in_full") else { return };
    let cluster = Cluster::start_on(&hosts, 3, &[]).await;
    let follower = (cluster.leader().await + 1) % 3;
    hosts[follower].limit_rate("8mbit");
    assert_others_overtake_a_burst(&cluster.nodes[follower]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_at_the_leader_is_served_in_full_and_others_go_first() {
    let Some(hosts) = Hosts::make(3, "burst_at_the_leader_is_served_in_full") else { return };
    let cluster = Cluster::start_on(&hosts, 3, &[]).await;
    let leader = cluster.leader().await;
    // It sends each value twice.
    hosts[leader].limit_rate("16mbit");
    assert_others_overtake_a_burst(&cluster.nodes[leader]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_that_outlasts_the_timeout_of_a_request_is_served_in_full() {
    let Some(hosts) = Hosts::make(3, "burst_that_outlasts_the_timeout_of_a_request") else { return };
    let cluster = Cluster::start_on(&hosts, 3, &[]).await;
    let follower = (cluster.leader().await + 1) % 3;
    hosts[follower].limit_rate("4mbit");
    let client = Grpc::connect(cluster.nodes[follower].http()).await;
    // They take 40 s.
    let puts = (0..2 * BURST_COUNT).map(|number| put(client.clone(), format!("bulk/{number}"), VALUE_BYTES));
    futures::future::join_all(puts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_writes_are_dropped_with_their_callers_and_name_a_lost_leader() {
    let Some(hosts) = Hosts::make(3, "waiting_writes_are_dropped_with_their_callers") else { return };
    let cluster = Cluster::start_on(&hosts, 3, &[]).await;
    let follower = (cluster.leader().await + 1) % 3;
    hosts[follower].limit_rate("8mbit");
    let client = Grpc::connect(cluster.nodes[follower].http()).await;

    println!("phase: the client cancels its burst");
    burst(&client).await.shutdown().await;
    let revision = put(client.clone(), "after".to_owned(), VALUE_BYTES).await;
    assert!(revision < BURST_COUNT as i64 / 2, "cancelled puts were written, up to revision {revision}");

    println!("phase: the member is cut off");
    hosts[follower].cut();
    let request = PutRequest::new("cut", noise(0, VALUE_BYTES));
    let puts = (0..BURST_COUNT).map(|_| client.call::<PutResponse>("KV/Put", &request));
    for refused in futures::future::join_all(puts).await {
        let (_, message) = refused.unwrap_err();
        let endings = ["no leader", "timed out", "no connection available"];
        assert!(endings.iter().any(|ending| message.ends_with(ending)), "{message}");
    }
}
