//! The actor cluster of real nodes: every change passes the leader's control actor, from whichever member it
//! comes.

use aspen_model::NodeState;
use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::http::request;
use crate::support::node::Node;
use crate::support::{eventually, wait_until};

#[allow(dead_code, reason = "its `main` is for `cargo run --example`")]
#[path = "../../../examples/actors.rs"]
mod example;

#[tokio::test]
async fn the_example_calls_an_actor_over_a_duplex_stream() {
    assert_eq!(example::run().await.unwrap(), "hello, node 1");
}

/// The indexes of the running nodes that do not lead.
async fn followers(cluster: &Cluster) -> Vec<usize> {
    let leader = cluster.leader().await;
    (0..cluster.nodes.len()).filter(|index| *index != leader && cluster.nodes[*index].is_running()).collect()
}

/// Posts until the cluster is able to answer, which it is not during an election.
fn post(node: &Node, path: &str, body: &Value) -> Value {
    let mut last = None;
    wait_until(path, || last.insert(node.post(path, body)).status < 500);
    last.expect("it was posted").ok()
}

/// Waits until the log of one node has all these lines, in this order.
fn await_lines(cluster: &Cluster, lines: &[String]) {
    let has_all = |log: String| {
        lines.iter().try_fold(log.as_str(), |rest, line| Some(rest.split_once(line)?.1)).is_some()
    };
    wait_until(&format!("a node logs {lines:?}"), || cluster.nodes.iter().map(Node::log).any(has_all));
}

fn control_line(from: &Node, call: &str) -> String {
    format!("the control actor takes a call from node {}: {call}", from.id)
}

fn raft_line(change: &str) -> String {
    format!("the Raft actor takes a membership change: {change}")
}

fn await_both_actors(cluster: &Cluster, from: &Node, change: &str) {
    await_lines(cluster, &[control_line(from, change), raft_line(change)]);
}

/// Starts a node that waits to be added, and returns its ticket.
fn start_newcomer(cluster: &mut Cluster, id: u64, knows: usize) -> String {
    let mut node = Node::new(id, cluster.dir(), &["--peer", &cluster.nodes[knows].endpoint()]);
    node.start();
    cluster.nodes.push(node);
    cluster.nodes.last().expect("it was just added").endpoint()
}

/// The ids of the members whose reports a node gets.
fn reporting(asked: &Node) -> Vec<u64> {
    let overview = asked.get("/cluster").ok();
    let views = overview["nodes"].as_array().expect("nodes are a list").iter();
    views.filter(|view| view["report"].is_object()).filter_map(|view| view["node_id"].as_u64()).collect()
}

/// Waits until each running node is serving, and gets the reports of exactly the running nodes.
async fn await_all_sessions(cluster: &Cluster) {
    let running: Vec<&Node> = cluster.nodes.iter().filter(|node| node.is_running()).collect();
    let ids: Vec<u64> = running.iter().map(|node| node.id).collect();
    for node in running {
        eventually("the node serves", async || node.status().await.state == NodeState::Serving).await;
        wait_until(&format!("node {} calls nodes {ids:?}", node.id), || reporting(node) == ids);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_are_joined_reshaped_and_operated_through_followers_while_leaders_are_killed() {
    let mut cluster = Cluster::start(3, &[]).await;
    await_both_actors(&cluster, &cluster.nodes[0], "init");
    await_both_actors(&cluster, &cluster.nodes[0], "add learner 2");
    cluster.client().put("before", "1").await.unwrap();

    println!("node 4 joins with a ticket from a follower, and the ticket is revoked");
    let asked = followers(&cluster).await[0];
    let ticket = post(&cluster.nodes[asked], "/tickets", &json!({ "uses": 2 }));
    let id = ticket["id"].as_str().unwrap();
    let mut joiner =
        Node::new(4, cluster.dir(), &["--join", ticket["ticket"].as_str().unwrap()]).without_id();
    joiner.start_serving();
    cluster.nodes.push(joiner);
    let follower = &cluster.nodes[asked];
    request(follower.http(), "DELETE", &format!("/tickets/{id}"), "", b"").ok();
    await_lines(&cluster, &[control_line(follower, &format!("issue ticket {id}"))]);
    await_lines(&cluster, &[format!("join with ticket {id}"), raft_line("add learner 4")]);
    await_lines(&cluster, &[control_line(follower, &format!("revoke ticket {id}"))]);
    await_lines(
        &cluster,
        &[raft_line("promote 4"), "node 4 has caught up and was promoted to voter".to_owned()],
    );

    println!("the leader is killed, and node 5 is added through a follower that does not know that yet");
    let (leader, asked) = (cluster.leader().await, followers(&cluster).await[0]);
    let ticket = start_newcomer(&mut cluster, 5, asked);
    cluster.nodes[leader].kill();
    post(&cluster.nodes[asked], "/add-learner", &json!({ "ticket": ticket }));
    await_both_actors(&cluster, &cluster.nodes[asked], "add learner 5");
    cluster.nodes[leader].start_serving();
    await_all_sessions(&cluster).await;

    println!("the restarted node promotes it, and makes it the leader");
    let restarted = &cluster.nodes[leader];
    let changed = post(restarted, "/change-membership", &json!({ "promote": [5] }));
    assert_eq!(changed["voters"], json!([1, 2, 3, 4, 5]));
    await_both_actors(&cluster, restarted, "promote 5");
    wait_until("node 5 leads", || {
        restarted.post("/transfer-leader", &json!({ "to": 5 })).json()["leader"] == 5
    });
    await_lines(&cluster, &[control_line(restarted, "transfer the leadership to node 5")]);

    println!("that leader is killed too; a follower operates another one, and replaces the dead node");
    let (leader, alive) = (cluster.leader().await, followers(&cluster).await);
    cluster.nodes[leader].kill();
    let (dead, other) = (cluster.nodes[leader].id, cluster.nodes[alive[1]].id);
    let made = post(&cluster.nodes[alive[0]], &format!("/nodes/{other}/snapshot"), &json!({}));
    assert_eq!(made["node_id"], other);
    await_lines(&cluster, &[format!("operator request for node {other}: Snapshot")]);
    let asked = followers(&cluster).await[0];
    let ticket = start_newcomer(&mut cluster, 6, asked);
    post(&cluster.nodes[asked], "/replace-member", &json!({ "node_id": dead, "ticket": ticket }));
    await_both_actors(&cluster, &cluster.nodes[asked], "add learner 6");
    await_both_actors(&cluster, &cluster.nodes[asked], &format!("promote 6, remove {dead}"));
    await_all_sessions(&cluster).await;

    println!("a follower removes the leader, which loses its sessions");
    let (leader, asked) = (cluster.leader().await, followers(&cluster).await[0]);
    let removed = cluster.nodes[leader].id;
    post(&cluster.nodes[asked], "/change-membership", &json!({ "remove": [removed] }));
    await_both_actors(&cluster, &cluster.nodes[asked], &format!("remove {removed}"));
    wait_until("the removed node calls no other", || {
        reporting(&cluster.nodes[leader]).iter().all(|id| *id == removed)
    });
    cluster.nodes[leader].kill();
    await_all_sessions(&cluster).await;
    assert_eq!(cluster.client().get("before").await.unwrap().expect("the key is there").value, "1");

    println!("without a quorum, two nodes still report on each other, and a change is refused");
    let (leader, alive) = (cluster.leader().await, followers(&cluster).await);
    cluster.nodes[leader].kill();
    cluster.nodes[alive[2]].kill();
    let (one, other) = (&cluster.nodes[alive[0]], &cluster.nodes[alive[1]]);
    wait_until("the survivors report", || reporting(one) == [one.id, other.id]);
    let refused = one.post("/change-membership", &json!({ "remove": [other.id] }));
    assert_eq!(refused.json()["error"]["code"], "no_quorum", "{refused:?}");
}
