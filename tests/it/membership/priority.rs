//! The leadership follows `leader_priority`.

use super::{cluster, temporary_directory, wait_for_log};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::programs;
use crate::support::wait_until;

fn wait_for_leader(nodes: &[Node], id: u64) {
    wait_until(&format!("node {id} leads"), || {
        let mut views = nodes.iter().filter(|node| node.is_running()).map(cluster);
        views.all(|view| view["leader"] == id && view["state"] == "serving")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leadership_leaves_priority_zero_and_returns_to_the_highest_priority() {
    let dir = temporary_directory();
    let config = dir.path().join("3.toml");
    std::fs::write(&config, "leader_priority = 0").unwrap();
    let nodes = vec![
        Node::new(1, dir.path(), &["--leader-priority", "0"]),
        Node::new(2, dir.path(), &[]),
        Node::new(3, dir.path(), &["--config", config.to_str().unwrap()]),
    ];

    println!("phase: the first leader has priority 0");
    let mut three = Cluster::form(dir, nodes).await;
    wait_for_leader(&three.nodes, 2);
    wait_for_log(&three.nodes[0], &["to node 2, which has a higher leader_priority"]);
    three.nodes[0].put("kept", "across transfers");

    println!("phase: an operator's transfer to priority 0 is undone, and the command says so");
    let output = programs::aspen()
        .args(["--addr", &three.nodes[1].http().to_string(), "member", "transfer-leader", "3"])
        .output()
        .unwrap();
    let note = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && note.contains("node 2 has a higher leader_priority"), "{output:?}");
    wait_for_log(&three.nodes[2], &["to node 2, which has a higher leader_priority"]);
    wait_for_leader(&three.nodes, 2);

    println!("phase: a reload raises a priority above the leader's");
    std::fs::write(&config, "leader_priority = 2").unwrap();
    three.nodes[2].signal("HUP");
    wait_for_leader(&three.nodes, 3);
    assert!(!three.nodes[2].log().contains("only after a restart"));

    println!("phase: priority 0 leads while no other voter can");
    three.nodes[1].kill();
    three.nodes[2].put("missed", "by node 2");
    three.nodes[2].kill();
    three.nodes[1].start();
    wait_until("node 1 is elected, and transfers the leadership again", || {
        three.nodes[0].log().matches("which has a higher leader_priority").count() >= 2
    });
    wait_for_leader(&three.nodes, 2);
    assert_eq!(three.nodes[1].value("kept").as_deref(), Some("across transfers"));
    assert_eq!(three.nodes[1].value("missed").as_deref(), Some("by node 2"));
}
