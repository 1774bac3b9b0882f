//! Compressed values in real clusters. The log's files show whether a value was compressed.

use std::fs;
use std::io::{Read, Write};
use std::process::Stdio;

use aspen_model::ClusterVersion;
use serde_json::json;

use crate::support::bearer::{begin, read_until};
use crate::support::cluster::Cluster;
use crate::support::disk::Disk;
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::tunnel::aspen;
use crate::support::{eventually, wait_until};

/// A value that shrinks. The longer ones are compressed on another thread.
fn value(key: &str) -> String {
    format!("<{key}>").repeat(if key == "long" { 50_000 } else { 500 })
}

/// Whether a node's log has the original bytes of a key's value.
fn is_logged_plain(node: &Node, key: &str) -> bool {
    // The log's framing interrupts anything longer.
    let part = &value(key)[..100];
    fs::read_dir(node.dir.join(aspen_store::wal::LOG_DIR)).unwrap().any(|file| {
        let bytes = fs::read(file.unwrap().path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(part)
    })
}

fn assert_serves(node: &Node, keys: &[&str]) {
    for key in keys {
        assert!(node.value(key) == Some(value(key)), "{key} on node {}", node.id);
    }
}

async fn await_version(node: &Node, version: ClusterVersion) {
    eventually("the version has risen", async || node.status().await.cluster_version == Some(version)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_different_settings_hold_and_serve_the_same_values() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = [(1, "off"), (2, "lz4")]
        .map(|(id, setting)| Node::new(id, dir.path(), &[]).with_env("ASPEN_KV__COMPRESSION", setting));
    let mut cluster = Cluster::form(dir, nodes.into()).await;
    await_version(&cluster.nodes[1], ClusterVersion::NEWEST).await;
    let mut events = begin(cluster.nodes[0].http(), "", "GET", "/watch?key=short", &json!({}));
    read_until(&mut events, "id: ");
    let keys = ["plain", "short", "long"];
    for (key, through) in keys.into_iter().zip([0, 1, 1]) {
        cluster.nodes[through].put(key, &value(key));
    }
    read_until(&mut events, &value("short")[..1_000]);
    for node in &cluster.nodes {
        assert_serves(node, &keys);
        assert_eq!(keys.map(|key| is_logged_plain(node, key)), [true, false, false]);
    }

    println!(
        "a member that does not compress backs values up as they are stored, and a restore compresses them"
    );
    let backup = cluster.dir().join("backup");
    cluster.nodes[0].aspen(&format!("backup {}", backup.display()));
    let saved = String::from_utf8_lossy(&fs::read(&backup).unwrap()).into_owned();
    assert_eq!(keys.map(|key| saved.contains(&value(key))), [true, false, false]);
    cluster.nodes[1].aspen(&format!("restore {} --replace", backup.display()));

    println!("the values survive a kill");
    cluster.nodes[0].kill();
    cluster.nodes[0].start_serving();
    cluster.nodes[0].wait_until_writable();
    for node in &cluster.nodes {
        assert_serves(node, &keys);
        assert!(!is_logged_plain(node, "short"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_compressed_before_version_4() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]).with_env("ASPEN_CLUSTER_VERSION_MAX", "3");
    node.start_serving();
    await_version(&node, ClusterVersion::THIRD).await;
    node.put("old", &value("old"));
    assert!(node.terminate().success());

    let mut node = Node::new(1, dir.path(), &[]).with_env("ASPEN_RAFT__VERSION_RAISED_AFTER_MS", "1000");
    node.start_serving();
    await_version(&node, ClusterVersion::NEWEST).await;
    node.put("new", &value("new"));
    assert_eq!(["old", "new"].map(|key| is_logged_plain(&node, key)), [true, false]);
    assert_serves(&node, &["old", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_snapshot_for_etcd_expands_on_the_disk_and_is_then_refused_with_its_cause() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    let Some(_disk) = Disk::mount(&node.dir, "size=128m", "a_backup_that_outgrows_the_disk") else { return };
    node.start_serving();
    await_version(&node, ClusterVersion::NEWEST).await;
    (0..140).for_each(|key| node.put(&key.to_string(), &"v".repeat(1_000_000)));
    let mut backup = aspen(dir.path());
    backup.args(["--addr", &node.http().to_string(), "backup", "-", "--format", "3"]);
    assert!(backup.stdout(Stdio::null()).status().unwrap().success());

    // A busy node may not finish measuring in time, and then begins the snapshot again.
    wait_until("a snapshot is refused with its cause", || {
        let (mut stream, mut reply) = (connect(node.http()), Vec::new());
        let request =
            "POST /v3/maintenance/snapshot HTTP/1.0\r\nhost: localhost\r\ncontent-length: 2\r\n\r\n{}";
        stream.write_all(request.as_bytes()).unwrap();
        stream.read_to_end(&mut reply).ok();
        reply.len() < 10_000 && String::from_utf8_lossy(&reply).contains("database space exceeded")
    });
    node.put("writes", "go on");
    assert!(node.terminate().success());
}
