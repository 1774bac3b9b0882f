//! Restarts that take turns.

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn voters_restart_in_turn_and_a_stop_does_not_wait() {
    let dir = tempfile::tempdir().unwrap();
    let notify = format!("{}/notify", dir.path().display());
    let nodes = (1..=3).map(|id| Node::new(id, dir.path(), &[]).with_env("NOTIFY_SOCKET", &notify)).collect();
    let mut cluster = Cluster::form(dir, nodes).await;
    let has_turn = |node: &Node| node.last_log().contains("the node restarts now, because it is its turn");

    println!("phase: all restart at once, and a write succeeds in each of the first two turns");
    cluster.leader().await;
    cluster.nodes.iter().for_each(|node| node.signal("INT"));
    for _ in 0..2 {
        wait_until("a node has its turn", || cluster.nodes.iter().any(has_turn));
        let next = cluster.nodes.iter().position(has_turn).unwrap();
        assert!(cluster.nodes[next].wait_for_end().success());
        assert_eq!(cluster.nodes.iter().filter(|node| has_turn(node)).count(), 1);
        cluster.client().put("key", "value").await.unwrap();
        cluster.nodes[next].start();
    }
    let last = cluster.nodes.iter_mut().find(|node| node.last_log().contains("received SIGINT")).unwrap();
    assert!(last.wait_for_end().success());
    last.start();

    println!("phase: SIGTERM neither waits nor lets a wait go on");
    cluster.leader().await;
    assert!(cluster.nodes[0].terminate().success());
    cluster.nodes[1].signal("INT");
    wait_until("node 2 waits", || cluster.nodes[1].last_log().contains("the restart waits for node"));
    for node in &mut cluster.nodes[1..] {
        assert!(node.terminate().success());
        assert!(!node.last_log().contains("the node restarts"), "{}", node.last_log());
    }
}
