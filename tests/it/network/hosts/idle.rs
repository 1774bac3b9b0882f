//! What an idle cluster sends.

use aspen_model::NodeId;
use aspen_raft::consensus::rpc_metrics::{Rpc, Traffic};

use crate::support::cluster::Cluster;
use crate::support::eventually;
use crate::support::hosts::Hosts;
use crate::support::node::Node;

/// The UDP datagrams that a node's host has sent.
fn datagrams(node: &Node) -> f64 {
    let counters = std::fs::read_to_string(format!("/proc/{}/net/snmp", node.pid())).unwrap();
    let udp = counters.lines().rfind(|line| line.starts_with("Udp: ")).unwrap();
    udp.split(' ').nth(4).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_members_send_little_besides_heartbeats_and_notice_a_dead_one() {
    let test = "idle_members_send_little_besides_heartbeats_and_notice_a_dead_one";
    let Some(hosts) = Hosts::make(3, test) else { return };
    let cluster = Cluster::start_on(&hosts, 3, &[]).await;
    let series = Traffic::Rpc(Rpc::Heartbeat).series(true);
    let leader = cluster.leader().await;
    let heartbeats = || cluster.nodes[leader].figure(&series);
    let sent = || cluster.nodes.iter().map(datagrams).sum::<f64>();

    // A heartbeat takes four packets. Polls, or pings on each connection, would add at least three.
    eventually("heartbeats are most of the packets", async || {
        let before = (heartbeats(), sent());
        eventually("heartbeats are answered", async || heartbeats() >= before.0 + 20.0).await;
        sent() - before.1 < 7.0 * (heartbeats() - before.0)
    })
    .await;

    println!("phase: one follower notices that the other is gone");
    let (follower, gone) = (&cluster.nodes[(leader + 1) % 3], (leader + 2) % 3);
    hosts[gone].cut();
    eventually("all their connections have ended", async || {
        let report = follower.client().admin().inspect_node(NodeId(follower.id)).await.unwrap();
        report.peers.iter().any(|peer| peer.node_id.0 == cluster.nodes[gone].id && peer.path_type.is_none())
    })
    .await;
}
