//! Members by their names, demotions, and peers.

use serde_json::json;

use super::{REFUSED, USAGE, aspen, assert_parts, json, refusal, says};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::wait_until;

/// Starts voters, and waits until each knows all names.
async fn named(names: &[&str]) -> Cluster {
    let dir = tempfile::tempdir().unwrap();
    let nodes = (1..).zip(names).map(|(id, name)| Node::new(id, dir.path(), &["--name", name])).collect();
    let cluster = Cluster::form(dir, nodes).await;
    for node in &cluster.nodes {
        wait_until("the names are known", || {
            let members = json(node, &["member", "list"]);
            names.iter().enumerate().all(|(index, name)| members[index]["name"] == *name)
        });
    }
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn names_are_shown_and_accepted_in_place_of_ids() {
    let mut cluster = named(&["berlin", "paris", "rome"]).await;
    let [berlin, paris, rome] = &mut cluster.nodes[..] else { panic!("there are three nodes") };
    assert_parts(&paris.log(), &["  name        paris\n"]);
    assert_parts(&berlin.log(), &["node 1 leads in term 1, on berlin"]);
    assert_eq!(berlin.post("/v3/cluster/member/list", &json!({})).ok()["members"][1]["name"], "paris");
    assert_parts(&says(berlin, &["node", "show", "paris"]), &["node 2: ", "name paris"]);
    for command in ["snapshot", "compact-files", "log-filter", "support-bundle"] {
        assert_eq!(json(berlin, &["node", command, "paris"])["node_id"], 2, "{command}");
    }
    assert_eq!(says(berlin, &["member", "transfer-leader", "paris"]), "node 2 is the leader");
    wait_until("the leader's name is logged", || rome.log().contains(", on paris"));
    for _ in 0..2 {
        assert_eq!(says(berlin, &["member", "demote", "paris"]), "voters: 1, 3\nlearners: 2");
    }
    assert_eq!(says(berlin, &["member", "promote", "paris"]), "voters: 1, 2, 3\nlearners: none");
    says(berlin, &["member", "transfer-leader", "berlin"]);

    rome.kill();
    for command in [&["status"][..], &["member", "list"], &["doctor"]] {
        let table = String::from_utf8(aspen(berlin, command).stdout).unwrap();
        for (first, last) in [(" ID  ROLE", " NAME"), (" 2 ", " paris"), (" 3 ", " rome")] {
            assert!(table.lines().any(|row| row.starts_with(first) && row.ends_with(last)), "{table}");
        }
    }
    assert_eq!(says(berlin, &["member", "remove", "rome"]), "voters: 1, 2\nlearners: none");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_is_about_to_get_a_vote_is_not_reported_as_demoted() {
    let mut cluster = Cluster::start(3, &[]).await;
    let ticket = says(&cluster.nodes[0], &["ticket", "new"]);
    let mut joining = Node::new(4, cluster.dir(), &["--join", &ticket]).without_id();
    let [first, _, third] = &mut cluster.nodes[..] else { panic!("there are three nodes") };
    let role = |node: &Node| node.get("/cluster").ok()["members"][3]["role"].clone();

    println!("phase: the promotion waits for a voter that is down");
    third.kill();
    first.wait_until_writable();
    joining.start();
    wait_until("it has joined", || role(first) == "learner");
    for command in [&["member", "demote", "4"][..], &["member", "demote", "3", "4"]] {
        assert_parts(&refusal(first, command, REFUSED), &["another membership change is in progress"]);
    }

    println!("phase: it is demoted after its promotion");
    third.start_serving();
    wait_until("it votes", || role(first) == "follower");
    wait_until("the promotion is complete", || aspen(first, &["member", "demote", "4"]).status.success());
    assert_eq!(says(first, &["member", "demote", "4"]), "voters: 1, 2, 3\nlearners: 4");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_member_is_refused_with_the_true_reason() {
    let cluster = named(&["twin", "twin"]).await;
    let (node, ticket) = (&cluster.nodes[0], cluster.nodes[1].endpoint());
    for (command, code, reason) in [
        (&["member", "remove", "2", "oslo"][..], REFUSED, "no member has the name 'oslo'"),
        (&["member", "replace", "oslo", "--with", &ticket], REFUSED, "members: 1 (twin), 2 (twin)"),
        (&["member", "remove", "twin"], USAGE, "several members have the name 'twin': 1 (twin), 2 (twin)"),
        (&["node", "elect", "twin"], USAGE, "pass the node ID"),
        (&["member", "remove", "0"], USAGE, "not a node ID"),
        (&["member", "demote", "2", "7"], REFUSED, "no member has the ID 7"),
        (&["member", "demote", "1", "2"], REFUSED, "without a voter"),
        (&["member", "replace", "2", "--with", &ticket], REFUSED, "node 2 cannot be replaced with its own"),
    ] {
        assert_parts(&refusal(node, command, code), &[reason]);
    }
    assert_eq!(node.get("/health").json()["voters"], 2);
}

#[test]
fn peers_are_added_and_listed() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    let mut other = Node::new(2, dir.path(), &["--bootstrap", "manual"]);
    node.start_serving();
    other.start();
    refusal(&node, &["peer", "add", &other.endpoint(), "nonsense"], REFUSED);
    assert_eq!(json(&node, &["peer", "list"])["peers"], json!([]));
    assert_parts(&says(&node, &["peer", "add", &other.endpoint()]), &[&other.iroh_addr().to_string()]);
    assert_eq!(json(&node, &["peer", "list"])["peers"][0]["node_id"], 2);
}
