//! Real processes that are killed under load: no acknowledged write is lost, and none is invented.

use aspen_model::NodeState;
use serde_json::json;

use crate::support::cluster::Cluster;
use crate::support::writers::{Load, check};
use crate::support::{eventually, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_costs_no_acknowledged_write_and_comes_back_at_another_port() {
    let mut cluster = Cluster::start(3, &[]).await;
    let client = cluster.client();
    let load = Load::start(&client);
    load.progress(200).await;

    let old = cluster.leader().await;
    load.take_longest_gap();
    cluster.nodes[old].kill();
    load.progress(200).await;
    let gap = load.take_longest_gap();
    println!("clients waited {gap:?} for a write at the most while the leader changed");

    cluster.nodes[old].move_at_next_start();
    cluster.nodes[old].start();
    load.progress(200).await;
    let ledger = load.stop().await;
    println!("{} writes were acknowledged", ledger.count);
    for node in &cluster.nodes {
        check(&ledger, &node.client(), &format!("read through node {}", node.id)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_kills_under_load_lose_no_acknowledged_write() {
    let mut cluster = Cluster::start(3, &[]).await;
    let client = cluster.client();
    let load = Load::start(&client);
    for kill in 0..20 {
        load.progress(50).await;
        // Leaders and followers in turn.
        let victim = if kill % 2 == 0 { cluster.leader().await } else { kill % 3 };
        cluster.nodes[victim].kill();
        load.progress(20).await;
        cluster.nodes[victim].start();
    }
    load.progress(50).await;
    let ledger = load.stop().await;
    println!("{} writes were acknowledged across twenty kills", ledger.count);
    for node in &cluster.nodes {
        check(&ledger, &node.client(), &format!("read through node {}", node.id)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_that_is_killed_has_every_acknowledged_write_after_its_restart() {
    let mut cluster = Cluster::start(1, &[]).await;
    for _ in 0..5 {
        let load = Load::start(&cluster.client());
        load.progress(100).await;
        cluster.nodes[0].kill();
        let ledger = load.abort().await;
        cluster.nodes[0].start();
        check(&ledger, &cluster.client(), "after the restart").await;
        let cleared = cluster.client().delete_prefix("load/").await;
        cleared.expect("the keys can be deleted");
    }
}

/// It cannot know which entries of its log are committed. It must not claim to be about to find out.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_survivor_that_is_started_again_says_that_it_waits_for_a_majority() {
    let mut cluster = Cluster::start(3, &[]).await;
    cluster.client().put("key", "value").await.unwrap();
    for node in &mut cluster.nodes {
        node.kill();
    }
    let survivor = &mut cluster.nodes[1];
    survivor.start();
    eventually("the node misses a leader", async || survivor.status().await.state == NodeState::NoLeader)
        .await;
    wait_until("the figure that operators watch says so", || survivor.figure("aspen_raft_leader") == 0.0);
    let stale = json!({"get": {"key": "key"}, "consistency": "stale"});
    eventually("stale reads are told so", async || {
        let answer = survivor.post("/read", &stale);
        answer.status == 503 && answer.json()["error"]["code"] == "no_quorum"
    })
    .await;

    cluster.nodes[0].start();
    let found = cluster.nodes[1].client().get("key").await.unwrap();
    assert_eq!(found.expect("the key is there").value, "value");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_lease_expires_while_leaders_keep_changing_and_a_renewed_one_does_not() {
    let cluster = Cluster::start(3, &[]).await;
    let (client, node) = (cluster.client(), &cluster.nodes[0]);
    for (lease, ttl_s) in [(1, 4), (2, 20)] {
        node.post("/leases", &json!({ "ttl_s": ttl_s, "lease": lease })).ok();
    }
    eventually("the abandoned lease expires", async || {
        client.admin().transfer_leader(None).await.expect("another voter takes over");
        node.post("/leases/2/renew", &json!({})).ok();
        client.leases().await.expect("leases are listed").len() == 1
    })
    .await;
    node.post("/leases/2/renew", &json!({})).ok();
}
