//! A node refuses what makes no sense, and warns of nothing that is normal.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::bearer::{headers, post, text};
use crate::support::cluster::Cluster;
use crate::support::http::request;
use crate::support::node::Node;
use crate::support::writers::Load;
use crate::support::{preload, wait_until};

/// Longer than a sync may take before its disk counts as stalled.
const PAUSE: Duration = Duration::from_millis(3_500);

/// Longer than a node defers the warning about a key that may belong to a joining node.
const JOINING_GRACE: Duration = Duration::from_secs(6);

fn let_pass(time: Duration) {
    let until = Instant::now() + time;
    wait_until("the time has passed", || Instant::now() >= until);
}

fn grant(node: &Node, key: &str, range_end: &str) -> (u16, Value) {
    let perm = json!({"permType": "READ", "key": text(key), "range_end": text(range_end)});
    let answer = node.post("/v3/auth/role/grant", &json!({"name": "app", "perm": perm}));
    (answer.status, answer.json()["message"].clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permission_for_a_range_without_keys_is_refused_as_etcd_refuses_it() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    node.post("/v3/auth/role/add", &json!({"name": "app"})).ok();
    for (key, range_end) in [("b", "a"), ("b", "b"), ("ba", "b")] {
        assert_eq!(grant(node, key, range_end), (400, json!("etcdserver: invalid auth management")));
    }
    for (key, range_end) in [("a", "b"), ("b", ""), ("c", "\0"), ("", "\0")] {
        assert_eq!(grant(node, key, range_end).0, 200, "{key:?} to {range_end:?}");
    }
    let role = node.post("/v3/auth/role/get", &json!({"role": "app"})).ok();
    assert_eq!(role["perm"].as_array().unwrap().len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_learns_the_prefixes_that_it_and_its_roles_may_read() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    node.post("/v3/auth/role/add", &json!({"name": "app"})).ok();
    grant(node, "app/", "app0");
    grant(node, "one-key", "");
    let rights = json!({"roles": ["app"], "prefixes": ["builds/old/", "builds/"]});
    let added =
        post(node.http(), "", "/clients", &json!({"name": "ci", "token": true, "rights": rights})).ok();
    let prefixes = |token| request(node.http(), "GET", "/readable-prefixes", &headers(token), b"").ok();
    assert_eq!(
        prefixes(added["token"].as_str().unwrap()),
        json!({"prefixes": [text("app/"), text("builds/")]})
    );
    assert_eq!(prefixes(""), json!({"prefixes": [""]}));
}

fn has_stopped(node: &Node) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap().flatten();
    let mut states = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    states.all(|stat| stat.contains(") T "))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_is_paused_during_a_sync_does_not_blame_its_disk() {
    let dir = tempfile::tempdir().unwrap();
    let library = preload::build(dir.path(), include_str!("small_faults/paused_sync.c"), &[]);
    let pause = dir.path().join("pause");
    let mut node = Node::new(1, dir.path(), &[])
        .with_env("LD_PRELOAD", library.to_str().unwrap())
        .with_env("PAUSE_ONCE", pause.to_str().unwrap());
    node.start_serving();
    let load = Load::start(&node.client());
    load.progress(8).await;
    std::fs::write(pause, "").unwrap();
    wait_until("the node has stopped in a sync", || has_stopped(&node));
    let_pass(PAUSE);
    node.signal("CONT");
    load.progress(50).await;
    load.stop().await;
    // A busy machine can make the disk slow, but a stall lasts for 30 s.
    assert_ne!(node.get("/cluster").ok()["disk"]["state"], "stalled");
    assert!(!node.log().contains("is stalled"));
}

#[test]
fn nodes_that_join_with_a_ticket_cause_no_warning_about_unknown_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = vec![Node::new(1, dir.path(), &[])];
    nodes[0].start_serving();
    for id in 2..=3 {
        let ticket = nodes[0].post("/tickets", &json!({})).ok();
        let mut node =
            Node::new(id, dir.path(), &["--join", ticket["ticket"].as_str().unwrap()]).without_id();
        node.start_serving();
        nodes.push(node);
    }
    let_pass(JOINING_GRACE);
    for node in &nodes {
        let log = node.log();
        assert!(!log.contains("code 403") && !log.contains("rejected a"), "node {}", node.id);
    }
}
