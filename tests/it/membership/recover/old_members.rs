//! What the other members do when they meet a recovered node.

use std::fs;
use std::process::Command;

use aspen_model::{NodeId, NodeInfo, NodeState, Peer, Role};
use aspen_transport::peer::split::record_file::RECORD_FILE;
use aspen_transport::ticket::node::NodeTicket;

use super::{assert_says, key, recover};
use crate::support::cluster::Cluster;
use crate::support::node::{Node, free_tcp_port};
use crate::support::tunnel::keygen;
use crate::support::{eventually, programs, wait_until};

const STOPPED: &str = "has stopped serving and keeps its data";

async fn finds(node: &Node, code: &str) -> bool {
    node.client().doctor().await.unwrap().findings.iter().any(|finding| finding.code == code)
}

async fn all_serve(nodes: &[Node]) {
    for node in nodes {
        eventually("it serves and votes", async || {
            let status = node.client().status().await;
            status.is_ok_and(|it| it.state == NodeState::Serving && it.role != Role::Learner)
        })
        .await;
    }
}

async fn all_stop(nodes: &[Node]) {
    for node in nodes {
        eventually("it stops", async || node.status().await.detail.contains(STOPPED)).await;
        assert!(finds(node, "cluster_replaced").await);
        for (path, body) in
            [("/write", r#"{"put":{"key":"k","value":"v"}}"#), ("/read", r#"{"get":{"key":"k"}}"#)]
        {
            let refusal = node.post_text(path, body);
            assert!(refusal.body.contains("member_refused"), "{}", refusal.body);
        }
    }
}

/// Kills all nodes, and recovers the first one. The advice must contain `advice`.
async fn lose_quorum(nodes: &mut [Node], advice: &str) {
    all_serve(nodes).await;
    nodes[0].client().put(key("k"), "old").await.unwrap();
    nodes.iter_mut().for_each(Node::kill);
    assert_says(&recover(&nodes[0].dir, &["--yes"]), 0, &[advice]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_majority_that_cannot_dial_the_recovered_node_stops_until_it_is_resumed() {
    let mut cluster = Cluster::start(3, &[]).await;
    lose_quorum(&mut cluster.nodes, "--join TICKET").await;
    let (recovered, old) = cluster.nodes.split_first_mut().unwrap();

    println!("they elect a leader first, and the recovered node starts at an address that they do not know");
    old.iter_mut().for_each(Node::start);
    all_serve(old).await;
    recovered.move_at_next_start();
    recovered.start();
    all_stop(old).await;
    assert!(finds(recovered, "old_member_runs").await);

    println!("they stay stopped without it");
    recovered.terminate();
    for node in &mut *old {
        assert!(node.terminate().success());
    }
    for node in &mut *old {
        node.start();
        assert!(node.status().await.detail.contains("aspen-node resume --data-dir"));
    }

    println!("one command keeps the old cluster");
    old[0].kill();
    let mut resume = Command::new(programs::NODE);
    resume.args(["resume", "--data-dir"]).arg(&old[0].dir);
    assert_says(&resume.output().unwrap(), 0, &["This node keeps cluster"]);
    assert_says(&resume.output().unwrap(), 0, &["nothing to resume"]);
    old[0].start();
    all_serve(old).await;
    assert_eq!(old[1].client().get(key("k")).await.unwrap().unwrap().value, "old");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_members_that_have_only_the_recovered_nodes_relay_stop_and_are_reported_while_they_run() {
    let (dir, relay) = (tempfile::tempdir().unwrap(), free_tcp_port().to_string());
    let node = |id| Node::new(id, dir.path(), &["--iroh-relay", &format!("http://{relay}")]);
    let nodes = vec![node(1).with_flags(["--serve-relay", &relay]), node(2), node(3)];
    let mut cluster = Cluster::form(dir, nodes).await;
    lose_quorum(&mut cluster.nodes, "--join TICKET").await;
    for node in &mut cluster.nodes {
        node.move_at_next_start();
        node.start();
    }
    let (recovered, old) = cluster.nodes.split_first_mut().unwrap();
    all_stop(old).await;
    assert!(finds(recovered, "old_member_runs").await);
    old.iter_mut().for_each(Node::kill);
    eventually("the finding ends", async || !finds(recovered, "old_member_runs").await).await;
}

/// The old majority returns and elects no leader. One of them is wiped, and joins the recovered node past the
/// other.
async fn stop_and_join(mut nodes: [Node; 3]) {
    nodes.iter_mut().for_each(Node::spawn);
    nodes.iter_mut().for_each(Node::await_ports);
    lose_quorum(&mut nodes, "It joins by itself").await;
    nodes[0].start();
    nodes[0].client().put(key("k"), "new").await.unwrap();
    nodes[1].start();
    let term = nodes[1].status().await.term;
    nodes[2].start();
    all_stop(&nodes[1..]).await;
    assert_eq!(nodes[1].status().await.term, term);

    nodes[1].kill();
    fs::remove_dir_all(&nodes[1].dir).unwrap();
    nodes[1].start();
    eventually("it has joined", async || nodes[0].status().await.members.len() == 2).await;
    eventually("it serves", async || nodes[1].status().await.state == NodeState::Serving).await;
    assert_eq!(nodes[1].client().get(key("k")).await.unwrap().unwrap().value, "new");
    all_stop(&nodes[2..]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declared_keys_need_no_command_after_the_recovery() {
    let (dir, mut peers) = (tempfile::tempdir().unwrap(), Vec::new());
    let nodes = [1, 2, 3].map(|id| {
        let (file, key) = keygen(dir.path(), &format!("{id}.key"));
        let node = Node::new(id, dir.path(), &["--bootstrap", "static", "--secret-key-file", &file]);
        let info = NodeInfo {
            public_key: key.parse().unwrap(),
            addresses: vec![node.iroh_addr()],
            ..NodeInfo::default()
        };
        peers.push(NodeTicket(Peer { node_id: NodeId(id), info }).to_string());
        node
    });
    stop_and_join(nodes.map(|node| node.with_flags(["--peers", &peers.join(",")]))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_need_no_command_after_the_recovery() {
    let dir = tempfile::tempdir().unwrap();
    let (secret, _) = keygen(dir.path(), "secret");
    let nodes =
        [1, 2, 3].map(|id| Node::new(id, dir.path(), &["--cluster-secret-file", &secret]).without_id());
    let names = nodes.each_ref().map(|node| node.iroh_addr().to_string()).join(",");
    stop_and_join(nodes.map(|node| node.with_flags(["--initial-cluster", &names]))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_had_its_quorum_only_reports_the_node_even_after_a_power_cut() {
    let mut cluster = Cluster::start(3, &[]).await;
    all_serve(&cluster.nodes).await;
    let (early, others) = cluster.nodes.split_last_mut().unwrap();
    early.terminate();
    assert_says(&recover(&early.dir, &["--yes"]), 0, &["new cluster"]);
    // The first write may hold a time from before the recovery.
    for _ in 0..2 {
        let stored = || fs::read(others[0].dir.join(RECORD_FILE)).ok();
        let before = stored();
        wait_until("node 1 stores that it has a quorum", || stored() != before);
    }
    others.iter_mut().for_each(Node::kill);
    early.start();
    early.client().put(key("k"), "of the other cluster").await.unwrap();
    others.iter_mut().for_each(Node::start);
    eventually("they report it", async || finds(&others[1], "recovered_node_runs").await).await;
    all_serve(others).await;
    assert_eq!(others[1].client().get(key("k")).await.unwrap(), None);
    assert!(others.iter().all(|node| !node.log().contains(STOPPED)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_was_recovered_while_the_cluster_was_down_does_not_stop_it() {
    let mut cluster = Cluster::start(3, &[]).await;
    all_serve(&cluster.nodes).await;
    cluster.nodes.iter_mut().for_each(Node::kill);
    let mut copy = Node::new(9, cluster.dir(), &["--peer", &cluster.nodes[1].endpoint()]).without_id();
    assert!(
        Command::new("cp").arg("-a").args([&cluster.nodes[0].dir, &copy.dir]).status().unwrap().success()
    );
    assert_says(&recover(&copy.dir, &["--yes"]), 0, &["new cluster"]);
    cluster.nodes.iter_mut().for_each(Node::start);
    copy.start();
    eventually("they report it", async || finds(&cluster.nodes[1], "recovered_node_runs").await).await;

    println!("the original restarts");
    cluster.nodes[0].kill();
    cluster.client().put(key("k"), "1").await.unwrap();
    cluster.nodes[0].start();
    all_serve(&cluster.nodes).await;
    assert_eq!(cluster.nodes[0].status().await.node_id, NodeId(1));
    assert!(cluster.nodes.iter().all(|node| !node.log().contains(STOPPED)));
}
