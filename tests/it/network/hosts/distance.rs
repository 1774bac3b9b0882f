//! Nodes that are far from each other, as those of several sites are: what they say takes its time.

use std::time::{Duration, Instant};

use aspen_model::{NodeId, PathType};

use super::{all_meet, assert_followed, key, value};
use crate::support::cluster::Cluster;
use crate::support::eventually;
use crate::support::hosts::Hosts;
use crate::support::writers::{Load, check};
use aspen_raft::consensus::rpc_metrics::{Rpc, Traffic};
use serde_json::json;

const FAR: Duration = Duration::from_millis(100);
const LESS_FAR: Duration = Duration::from_millis(40);

/// The node that is as far from the others as from one side of the earth to the other.
const FARTHEST: usize = 2;

/// How long what one node says takes to another one and back.
async fn round_trip(cluster: &Cluster, from: usize, to: usize) -> Duration {
    let node = &cluster.nodes[from];
    let report = node.client().admin().inspect_node(NodeId(node.id)).await.expect("a node tells of itself");
    let path = report.peers.iter().find(|path| path.node_id.0 == cluster.nodes[to].id);
    Duration::from_micros(path.and_then(|path| path.rtt_us).expect("the two are connected"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_nodes_are_far_apart_keeps_its_leader_and_follows_one_that_moves() {
    let test = "a_cluster_whose_nodes_are_far_apart_keeps_its_leader_and_follows_one_that_moves";
    let Some(mut hosts) = Hosts::make(3, test) else { return };
    if !Hosts::can_be_far_apart(test) {
        return;
    }
    hosts.move_away(1, LESS_FAR);
    hosts.move_away(FARTHEST, FAR);
    let cluster = Cluster::start_on(&hosts, 3, &["--network-profile", "wan"]).await;
    eventually("all reach each other", async || all_meet(PathType::Direct, &cluster.nodes).await).await;
    for (from, to, least) in [(0, 1, LESS_FAR), (0, FARTHEST, FAR), (1, FARTHEST, LESS_FAR + FAR)] {
        let took = round_trip(&cluster, from, to).await;
        println!("from host {from} to {to} and back: {took:?}");
        assert!(
            took >= 2 * least,
            "the way from {from} to {to} takes {least:?} at least, there and back {took:?}"
        );
    }

    let load = Load::start(&cluster.client());
    for leads in [cluster.leader().await, FARTHEST] {
        let id = NodeId(cluster.nodes[leads].id);
        println!("phase: host {leads} leads");
        if cluster.leader().await != leads {
            let led = cluster.client().admin().transfer_leader(Some(id)).await;
            assert_eq!(led.expect("it takes the leadership"), id);
        }
        let term = cluster.nodes[leads].status().await.term;
        load.progress(200).await;
        let status = cluster.nodes[leads].status().await;
        assert_eq!((status.term, status.leader), (term, Some(id)), "nobody else stood for election");
    }
    let ledger = load.stop().await;
    println!("{} writes were acknowledged", ledger.count);
    for node in &cluster.nodes {
        check(&ledger, &node.client(), &format!("read through node {}", node.id)).await;
    }

    println!("phase: the leader, which is the farthest, moves");
    let since = Instant::now();
    hosts[FARTHEST].readdress();
    assert_followed("the farthest", &cluster, FARTHEST, since).await;
    cluster.client().put(key("after"), value("the move")).await.expect("they take writes");
}

/// A heartbeat's answer takes longer than the heartbeat interval.
#[tokio::test(flavor = "multi_thread")]
async fn distant_sites_need_no_settings_and_replace_a_leader_whose_site_dies() {
    let test = "distant_sites_need_no_settings_and_replace_a_leader_whose_site_dies";
    let Some(mut hosts) = Hosts::make(3, test) else { return };
    if !Hosts::can_be_far_apart(test) {
        return;
    }
    for host in 0..3 {
        hosts.move_away(host, Duration::from_millis(55));
    }
    let cluster = Cluster::start_on(&hosts, 3, &[]).await;
    let leader = cluster.leader().await;
    let (node, survivor) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    let term = node.status().await.term;
    let heartbeats = Traffic::Rpc(Rpc::Heartbeat).series(true);
    let before = node.figure(&heartbeats);
    eventually("idle followers answer heartbeats", async || node.figure(&heartbeats) >= before + 100.0).await;
    assert_eq!(node.status().await.term, term, "there was no election");

    survivor.post("/leases", &json!({ "ttl_s": 60, "lease": 42 })).ok();
    let began = Instant::now();
    survivor.post("/leases/42/renew", &json!({})).ok();
    println!("a follower renewed a lease in {:?}", began.elapsed());

    let writes = std::cell::Cell::new(0);
    eventually("a follower answers a write by itself, and every node reads it", async || {
        let written = format!("write {}", writes.replace(writes.get() + 1));
        survivor.client().put(key("early"), value(&written)).await.unwrap();
        for node in [node, &cluster.nodes[(leader + 2) % 3]] {
            assert_eq!(node.value("early").as_deref(), Some(&*written), "at node {}", node.id);
        }
        survivor.figure("aspen_raft_follower_answered_writes_total") >= 3.0
    })
    .await;

    survivor.client().put(key("before"), value("the loss")).await.unwrap();
    hosts[leader].cut();
    let began = Instant::now();
    survivor.client().put(key("after"), value("the loss")).await.expect("the other sites elect a leader");
    println!("a write was acknowledged {:?} after the leader's site was cut off", began.elapsed());
    assert_eq!(survivor.value("before").as_deref(), Some("the loss"));
}
