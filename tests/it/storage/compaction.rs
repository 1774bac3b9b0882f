//! Automatic compaction and defragmentation on real disks. The 15 minutes are tested with a paused clock, in
//! `src/service/maintenance/compactor/retention/tests.rs`.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::availability::clock_jumps::Clock;
use crate::support::bearer::text;
use crate::support::cluster::Cluster;
use crate::support::disk::Disk;
use crate::support::http::Answer;
use crate::support::node::Node;
use crate::support::{noise, wait_until};

const MIB: u64 = 1024 * 1024;

fn status(node: &Node, field: &str) -> u64 {
    node.get("/cluster").ok()[field].as_u64().unwrap_or(0)
}

/// Overwrites one key with values of a quarter of a megabyte, and returns the last one.
fn overwrite(node: &Node, times: usize) -> String {
    let value = |time: usize| noise(time, 256 * 1024);
    (0..times).for_each(|time| node.put("state", &value(time)));
    value(times - 1)
}

/// Compacts at the newest revision, without waiting for the purge.
fn compact(node: &Node) {
    node.post("/v3/kv/compaction", &json!({ "revision": status(node, "revision") })).ok();
}

fn defragment(node: &Node) -> Answer {
    node.post("/v3/maintenance/defragment", &json!({}))
}

fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| disk_bytes(&entry.unwrap().path())).sum(),
        Err(_) => std::fs::metadata(path).map_or(0, |file| file.blocks() * 512),
    }
}

#[test]
fn old_history_is_compacted_soon_after_a_restart_and_recent_history_is_kept() {
    const MIN_AGE_S: u32 = 200;
    const DAY_S: u64 = 24 * 60 * 60;
    let dir = TempDir::new().unwrap();
    let Some(clock) = Clock::new(dir.path(), "old_history_is_compacted_soon_after_a_restart") else { return };
    let mut node = clock
        .node(1, &[])
        .with_env("ASPEN_KV__HISTORY_MIN_AGE_S", &MIN_AGE_S.to_string())
        .with_env("ASPEN_KV__COMPRESSION", "off");
    node.start_serving();
    node.put("state", &"v".repeat(1 << 20));
    // Each of these puts stores the value again, without sending it.
    let add_history = |node: &Node, mib: u64| {
        for _ in 0..mib {
            node.post("/v3/kv/put", &json!({"key": text("state"), "ignore_value": true})).ok();
        }
    };
    add_history(&node, 300);
    let old = status(&node, "revision");
    clock.jump(DAY_S, &node);
    add_history(&node, 50);
    assert_eq!(status(&node, "compacted_revision"), 0);

    println!("phase: after a boot, the clock is at first a year ahead");
    node.kill();
    clock.set(365 * DAY_S);
    node.start();
    clock.jump(DAY_S, &node);
    wait_until("the clock is trusted", || node.figure("aspen_uptime_seconds") >= f64::from(MIN_AGE_S / 10));
    wait_until("old history is compacted", || status(&node, "compacted_revision") > 0);

    println!("phase: a later jump");
    clock.jump(2 * DAY_S, &node);
    // The compactor checks several times in this time.
    let until_s = node.figure("aspen_uptime_seconds") + 4.0;
    wait_until("the node has run for a while", || node.figure("aspen_uptime_seconds") >= until_s);
    let kept_old_mib = old - status(&node, "compacted_revision");
    assert!((250..=282).contains(&kept_old_mib), "recent history counted as old: {kept_old_mib}");
}

#[tokio::test(flavor = "multi_thread")]
async fn defragment_returns_the_space_before_it_answers() {
    let mut cluster = Cluster::start(2, &[]).await;
    let value = overwrite(&cluster.nodes[0], 64);
    let stored = |node: &Node| ["state.redb", "snapshots"].map(|name| disk_bytes(&node.dir.join(name)));
    for node in &cluster.nodes {
        node.value("state");
        node.post(&format!("/nodes/{}/snapshot", node.id), &json!({})).ok();
        assert!(stored(node).iter().all(|bytes| *bytes >= 16 * MIB), "{:?}", stored(node));
    }
    let revision = status(&cluster.nodes[0], "revision");
    compact(&cluster.nodes[0]);
    for node in cluster.nodes.iter().rev() {
        defragment(node).ok();
        assert!(stored(node).iter().all(|bytes| *bytes < 4 * MIB), "{:?}", stored(node));
        let size = node.post("/v3/maintenance/status", &json!({})).ok()["dbSize"].clone();
        assert!(size.as_str().unwrap().parse::<u64>().unwrap() < 4 * MIB, "{size}");
        assert!(status(node, "purged_index") >= revision, "the log still has the old values");
    }

    // With nothing to purge it needs no quorum, and what it leaves survives a crash.
    cluster.nodes[1].kill();
    wait_until("the quorum is lost", || cluster.nodes[0].get("/readyz").status == 503);
    defragment(&cluster.nodes[0]).ok();
    cluster.nodes[0].kill();
    cluster.nodes.iter_mut().for_each(Node::start);
    for node in &mut cluster.nodes {
        node.wait_until_ready();
        assert!(node.value("state").as_ref() == Some(&value));
    }
}

#[test]
fn defragment_without_space_for_a_copy_says_so() {
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    let Some(disk) = Disk::mount(&node.dir, "size=64m", "defragment_without_space_for_a_copy") else {
        return;
    };
    node.start_serving();
    let value = noise(0, 512 * 1024);
    (0..10).for_each(|key| node.put(&format!("k{key}"), &value));
    node.post("/nodes/1/snapshot", &json!({})).ok();
    disk.fill_up_to(5 * MIB);
    wait_until("the copy does not fit", || {
        // The node frees some of its log by itself.
        disk.fill_up_to(5 * MIB);
        let refusal = defragment(&node).json();
        refusal["code"] == 8
            && refusal["message"].as_str().unwrap().contains("was not defragmented: defragmentation needs")
    });
    disk.remount("size=256m");
    defragment(&node).ok();
    assert!(node.value("k9") == Some(value));
}

#[test]
fn recent_history_is_compacted_once_the_disk_needs_the_space() {
    let dir = TempDir::new().unwrap();
    let reserve = (16 * MIB).to_string();
    let mut node =
        Node::new(1, dir.path(), &[]).with_env("ASPEN_STORAGE_OPTIONS__DISK_RESERVE_BYTES", &reserve);
    let Some(disk) = Disk::mount(&node.dir, "size=192m", "recent_history_is_compacted") else { return };
    node.start_serving();
    let value = overwrite(&node, 48);
    node.post("/nodes/1/snapshot", &json!({})).ok();
    assert_eq!(status(&node, "compacted_revision"), 0);

    disk.fill_up_to(36 * MIB);
    wait_until("history is compacted", || status(&node, "compacted_revision") > 0);
    let kept = status(&node, "revision") - status(&node, "compacted_revision");
    assert!((8..=17).contains(&kept), "a quarter of the reserve holds 16 values, and {kept} are kept");
    wait_until("the log says why", || node.log().contains("disk space is low on a member"));
    assert!(node.value("state") == Some(value));
}

#[test]
fn history_revisions_compacts_whatever_the_age() {
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]).with_env("ASPEN_KV__HISTORY_REVISIONS", "5");
    node.start_serving();
    (0..20).for_each(|time| node.put("key", &time.to_string()));
    wait_until("5 revisions are kept", || status(&node, "compacted_revision") == 21 - 5);
}

#[test]
fn a_long_backlog_of_deletions_is_purged_completely() {
    const ROUNDS: usize = 3;
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    // Puts and deletions make 38,400 changes: enough for steps in flight together.
    for round in 0..ROUNDS {
        for txn in 0..50 {
            let put = |op| json!({ "request_put": { "key": text(&format!("k/{round}/{txn}/{op}")) } });
            node.post("/v3/kv/txn", &json!({ "success": (0..128).map(put).collect::<Vec<Value>>() })).ok();
        }
        node.post("/write", &json!({ "delete_prefix": { "prefix": "k/" } })).ok();
    }
    node.put("last", "value");
    compact(&node);
    defragment(&node).ok();
    let snapshot_bytes = disk_bytes(&node.dir.join("snapshots"));
    assert!((1..16 * 1024).contains(&snapshot_bytes), "{snapshot_bytes} bytes are left of one key");
}
