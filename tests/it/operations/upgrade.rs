//! Three members under load are upgraded one after the other, from the tested program to one that supports
//! the next cluster version and a request that is new with it, and back. `scripts/test.sh processes` builds
//! that program (`scripts/lib/tested-build.sh`).

use std::path::PathBuf;

use aspen_model::{ClusterVersion, NodeId};
use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::http::Answer;
use crate::support::node::Node;
use crate::support::writers::{Load, check};
use crate::support::{eventually, skipped};

const OLD: ClusterVersion = ClusterVersion::NEWEST;
const NEW: ClusterVersion = ClusterVersion(OLD.0 + 1);

/// The setting for the time after the last start at which the version rises.
const RAISED_AFTER_MS: &str = "ASPEN_RAFT__VERSION_RAISED_AFTER_MS";

fn next_program(test: &str) -> Option<PathBuf> {
    let program = std::env::var_os("ASPEN_NEXT_VERSION").map(PathBuf::from);
    if program.is_none() {
        skipped(
            test,
            "ASPEN_NEXT_VERSION names no program of the next version; `scripts/test.sh processes` builds one",
        );
    }
    program
}

/// A write that only the next version knows: it puts the key twice.
fn put_twice(node: &Node, key: &str) -> Answer {
    node.post("/write", &json!({ "put": { "key": key, "value": "v" }, "runs_twice": true }))
}

/// How often a key was put, as a node has it.
fn puts(node: &Node, key: &str) -> Value {
    node.post("/read", &json!({ "get": { "key": key } })).ok()["kvs"][0]["version"].clone()
}

async fn supports(node: &Node, of: u64) -> Option<ClusterVersion> {
    let status = node.status().await;
    let member = status.members.into_iter().find(|member| member.node_id == NodeId(of));
    member.expect("it is a member").supports_version
}

async fn version(node: &Node) -> Option<ClusterVersion> {
    node.status().await.cluster_version
}

/// Stops a node in order, and starts it with another program.
fn replace_program(node: &mut Node, program: Option<PathBuf>) {
    assert!(node.terminate().success(), "{}", node.log());
    node.run_program(program);
    node.start_serving();
}

/// The node ends with 1 and says what to do.
fn assert_refuses_to_start(node: &mut Node) {
    node.spawn();
    let status = node.wait_for_end();
    let log = node.last_log();
    assert_eq!(status.code(), Some(1), "{log}");
    let reason =
        format!("the cluster is at version {NEW}, but this build supports only versions up to {OLD}");
    assert!(log.contains(&reason) && log.contains("install the version that the other members run"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_upgraded_one_by_one_under_load_and_there_is_a_way_back_until_the_last_one() {
    let Some(new) = next_program("upgrade") else { return };
    let dir = tempfile::tempdir().unwrap();
    // By default there is a way back for 14 days.
    let nodes = (1..=3).map(|id| Node::new(id, dir.path(), &[]).with_env(RAISED_AFTER_MS, "2000")).collect();
    let mut cluster = Cluster::form(dir, nodes).await;
    let load = Load::start(&cluster.client());
    load.progress(200).await;

    println!("two of three are upgraded, and one of them goes back and forth again");
    for (index, program) in [(0, Some(&new)), (0, None), (0, Some(&new)), (1, Some(&new))] {
        replace_program(&mut cluster.nodes[index], program.cloned());
        load.progress(100).await;
    }
    let [first, second, third] = &cluster.nodes[..] else { panic!("there are three") };
    for node in [first, second, third] {
        let is_known = async || {
            let said = (supports(node, 1).await, supports(node, 2).await, supports(node, 3).await);
            said == (Some(NEW), Some(NEW), Some(OLD))
        };
        eventually("each node knows what the members support", is_known).await;
        assert_eq!(version(node).await, Some(OLD));
    }
    let refused = put_twice(first, "early");
    assert_eq!((refused.status, refused.json()["error"]["code"].as_str()), (409, Some("cluster_version")));
    let message = refused.json()["error"]["message"].to_string();
    assert!(message.contains("node 3 is not upgraded yet"), "{message}");
    assert_eq!(put_twice(third, "early").status, 400, "the old program does not know it");

    println!("the last one is upgraded, and the version rises");
    replace_program(&mut cluster.nodes[2], Some(new.clone()));
    for node in &cluster.nodes {
        eventually("the version is raised", async || version(node).await == Some(NEW)).await;
    }
    for node in &cluster.nodes {
        let key = format!("by-{}", node.id);
        put_twice(node, &key).ok();
        for other in &cluster.nodes {
            assert_eq!(puts(other, &key), 2, "node {} has applied all of it", other.id);
        }
    }

    println!("there is no way back, whether the node was stopped or killed");
    for (index, ends) in [(2, Node::terminate as fn(&mut Node) -> _), (1, killed)] {
        ends(&mut cluster.nodes[index]);
        cluster.nodes[index].run_program(None);
        assert_refuses_to_start(&mut cluster.nodes[index]);
        load.progress(50).await;
        cluster.nodes[index].run_program(Some(new.clone()));
        cluster.nodes[index].start_serving();
    }

    let gap = load.take_longest_gap();
    let ledger = load.stop().await;
    println!("{} writes were acknowledged, and clients waited {gap:?} for one at the most", ledger.count);
    assert_eq!(ledger.failed, 0, "a client finds another member while one restarts");
    for node in &cluster.nodes {
        check(&ledger, &node.client(), &format!("read through node {}", node.id)).await;
    }

    println!("a new node with the old program is not let in");
    let ticket = cluster.nodes[0].post("/tickets", &json!({})).ok();
    let ticket = ticket["ticket"].as_str().unwrap();
    let mut newcomer = Node::new(4, cluster.dir(), &["--join", ticket]).without_id();
    newcomer.spawn();
    assert_eq!(newcomer.wait_for_end().code(), Some(1));
    let log = newcomer.last_log();
    assert!(log.contains(&format!("the new node's build supports only versions up to {OLD}")), "{log}");
    assert!(log.contains("install the members' version of Aspen"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_rises_to_its_pin_although_its_founder_has_restarted() {
    let dir = tempfile::tempdir().unwrap();
    let settings = dir.path().join("pin.toml");
    std::fs::write(&settings, "cluster_version_max = 3").unwrap();
    let mut node =
        Node::new(1, dir.path(), &["--bootstrap", "manual", "--config", settings.to_str().unwrap()]);
    node.start();
    node.kill();
    node.start();
    node.post("/init", &json!({})).ok();
    eventually("the version rises", async || version(&node).await == Some(ClusterVersion::THIRD)).await;
    let refused = node.post("/upgrade/finalize", &json!({}));
    assert_eq!((refused.status, refused.json()["error"]["code"].as_str()), (409, Some("upgrade_held")));
    assert!(refused.body.contains("cluster_version_max = 3"), "{refused:?}");

    std::fs::write(&settings, "").unwrap();
    node.signal("HUP");
    eventually("the pin is gone", async || node.status().await.upgrade.unwrap().held_by.is_empty()).await;
    assert!(node.client().admin().finalize_upgrade().await.unwrap().raised);
    assert_eq!(version(&node).await, Some(ClusterVersion::NEWEST));
}

/// Ends a node as a power cut of its process would.
fn killed(node: &mut Node) -> std::process::ExitStatus {
    node.kill();
    std::process::ExitStatus::default()
}
