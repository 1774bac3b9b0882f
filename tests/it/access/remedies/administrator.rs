//! The node's token is stolen, and its thief has added other ways in.

use aspen_model::{NodeId, PublicKey};
use aspen_transport::ticket::node::NodeTicket;
use iroh::SecretKey;
use serde_json::json;

use super::{
    APP, Machines, NEW_TOKEN, OLD_TOKEN, add_administrator, administer, auth, await_admitted, await_log,
    await_login, await_refused, get, listed, log_in, member_count, replace, revoke_all_tickets,
};
use crate::access::watch;
use crate::support::bearer::{headers, read_until};
use crate::support::http::request;
use crate::support::node::Node;
use crate::support::wait_until;

async fn assert_not_admitted(node: &Node, key: &SecretKey) {
    let (endpoint, connection) = node.dial(key.clone(), b"aspen/raft/2").await;
    let reason = connection.closed().await.to_string();
    assert!(reason.contains("neither a member's nor a declared peer's"), "{reason}");
    endpoint.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_token_and_a_review_remove_all_that_the_thief_of_the_old_one_has_added() {
    let mut machines = Machines::start(APP);
    let (nodes, dir) = (&machines.nodes, machines.dir.path());
    let rightful = administer(&nodes[0], "client add rightful --token");
    let client = administer(&nodes[0], "client add thief --role root --token");
    await_admitted(nodes, &client);
    add_administrator(&nodes[0], "thief", "own");
    auth(&nodes[0], "user/changepw", &json!({"name": "root", "password": "own"})).ok();
    let logins = ["thief", "root"].map(|name| await_login(nodes, name, "own"));
    let ticket = administer(&nodes[0], "ticket new --uses 2");
    let mut member = Node::new(4, dir, &["--join", &ticket, "--learner"]).without_id();
    member.start_serving();
    let (key, mut peer) = (SecretKey::generate(), nodes[0].peer());
    (peer.node_id, peer.info.public_key) = (NodeId(9), PublicKey(*key.public().as_bytes()));
    administer(&nodes[2], &format!("peer add {}", NodeTicket(peer)));
    let mut open = watch(nodes[1].http(), OLD_TOKEN, "a");

    println!("phase: the token is replaced");
    replace(nodes, "token", NEW_TOKEN);
    read_until(&mut open, "not_admitted");
    await_refused(nodes, OLD_TOKEN);

    println!("phase: members, tickets and peers are reviewed");
    assert!(listed(&nodes[0], "member list", "node_id").contains(&"4".to_owned()));
    revoke_all_tickets(&nodes[0]);
    administer(&nodes[0], "member remove 4");
    let peers = get(&nodes[2], NEW_TOKEN, "/peers").ok();
    assert!(peers["peers"].as_array().unwrap().iter().any(|peer| peer["node_id"] == 9), "{peers}");
    administer(&nodes[2], "peer remove 9");
    revoke_all_tickets(&nodes[0]);
    for id in [NodeId(9), nodes[0].peer().node_id] {
        let refused = request(nodes[2].http(), "DELETE", &format!("/peers/{id}"), &headers(NEW_TOKEN), b"");
        assert_eq!(refused.json()["error"]["code"], "peer_not_removable", "node {id}");
    }

    println!("phase: clients and users are reviewed, and the passwords are changed");
    administer(&nodes[0], "client revoke thief");
    auth(&nodes[0], "user/delete", &json!({"name": "thief"})).ok();
    auth(&nodes[0], "user/changepw", &json!({"name": "root", "password": "new"})).ok();
    replace(nodes, "password", "new");

    println!("phase: only the rightful ones get in");
    await_login(nodes, "app", "new");
    await_login(nodes, "root", "new");
    await_admitted(nodes, &rightful);
    await_admitted(nodes, NEW_TOKEN);
    for token in logins.iter().chain([&client]) {
        await_refused(nodes, token);
    }
    assert_eq!(["thief", "root"].map(|name| log_in(&nodes[0], name, "own")), [None, None]);
    await_log(&member, "was removed from its cluster");
    let mut late = Node::new(5, dir, &["--join", &ticket]).without_id();
    late.spawn();
    await_log(&late, "unknown ticket");
    wait_until("three members are left", || member_count(&nodes[0]) == 3);
    assert_not_admitted(&nodes[2], &key).await;

    println!("phase: the peer stays out after a restart");
    machines.nodes[2].kill();
    machines.nodes[2].start_serving();
    assert_not_admitted(&machines.nodes[2], &key).await;
}
