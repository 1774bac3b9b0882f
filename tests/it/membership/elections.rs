//! Elections on slow disks, and elections that fail.

use std::time::Duration;

use serde_json::json;

use super::{temporary_directory, wait_for_log};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::{PATIENCE, preload, wait_within};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_elected_when_each_sync_takes_two_seconds() {
    let dir = temporary_directory();
    let library = preload::build(dir.path(), include_str!("slow_syncs.c"), &["-DDELAY_MS=2000"]);
    let slow = dir.path().join("slow");
    let node = |id| {
        let node = Node::new(id, dir.path(), &[]).with_env("LD_PRELOAD", library.to_str().unwrap());
        node.with_env("SLOW_WHILE", slow.to_str().unwrap())
    };
    let nodes = (1..=3).map(node).collect();
    let mut three = Cluster::form(dir, nodes).await;
    let leader = three.leader().await;
    three.nodes.iter().for_each(|node| node.put("before", "kept"));
    std::fs::write(slow, "").unwrap();
    three.nodes.remove(leader).kill();

    let survivor = &three.nodes[0];
    wait_within(3 * PATIENCE, "two of three voters take a write", || {
        survivor.try_post("/v3/kv/put", &json!({"key": "a2V5"})).is_ok_and(|answer| answer.status == 200)
    });
    wait_for_log(survivor, &["a write to the log took", "storage is slow"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_is_not_elected_logs_the_cause() {
    let mut two = Cluster::start(2, &[]).await;
    let index = two.leader().await;
    let mut leader = two.nodes.remove(index);
    leader.kill();
    wait_for_log(&two.nodes[0], &["elections fail", &format!("node {} does not answer", leader.id)]);
}

/// openraft alone would wait for the lease of 8 s, and then for an election timeout of 7.9 s.
#[tokio::test(flavor = "multi_thread")]
async fn followers_that_restart_beside_a_dead_leader_wait_only_for_its_lease() {
    let mut three = Cluster::start(3, &[]).await;
    three.nodes.iter().for_each(|node| node.put("before", "kept"));
    let leader = three.leader().await;
    let mut leader = three.nodes.remove(leader);
    three.nodes.iter_mut().for_each(Node::kill);
    leader.kill();

    let with_long_timeouts = |node: Node| {
        node.with_env("ASPEN_RAFT__ELECTION_TIMEOUT_MIN_MS", "7900")
            .with_env("ASPEN_RAFT__ELECTION_TIMEOUT_MAX_MS", "8000")
    };
    let mut followers: Vec<Node> = three.nodes.drain(..).map(with_long_timeouts).collect();
    followers.iter_mut().for_each(Node::spawn);
    followers.iter_mut().for_each(Node::await_ports);
    wait_within(Duration::from_secs(13), "a follower is elected", || {
        followers.iter().any(|node| node.figure("etcd_server_is_leader") > 0.5)
    });
}
