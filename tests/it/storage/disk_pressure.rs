//! Disks that fill up under real nodes: writes are refused in time, everything else goes on, and nobody
//! has to tell the nodes that there is room again.

use std::path::Path;
use std::time::{Duration, Instant};

use aspen_client::ClientError;
use aspen_model::{DiskState, NodeId, Role};
use aspen_raft::consensus::rpc_metrics::{Rpc, Traffic};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::bearer::text;
use crate::support::cluster::Cluster;
use crate::support::disk::Disk;
use crate::support::http::Answer;
use crate::support::node::{Node, free_tcp_port};
use crate::support::{eventually, noise, wait_until};

const MIB: u64 = 1024 * 1024;
const VALUE_BYTES: usize = 200_000;
const WRITES_MAX: usize = 1_000;

fn value(index: usize) -> String {
    noise(index, VALUE_BYTES)
}

fn write(node: &Node, index: usize) -> Answer {
    node.post("/write", &json!({ "put": { "key": format!("k{index}"), "value": value(index) } }))
}

fn assert_disk_full(answer: &Answer, node_id: u64) {
    assert_eq!(answer.status, 507, "{answer:?}");
    let error = &answer.json()["error"];
    assert_eq!((&error["code"], &error["details"]["node_id"]), (&json!("disk_full"), &json!(node_id)));
    assert!(error["action"].as_str().is_some_and(|action| action.contains("free or add space")), "{error}");
}

fn disk_of(node: &Node) -> Value {
    node.get("/cluster").ok()["disk"].clone()
}

/// Writes until a write is refused; returns how many were acknowledged, and the refusal.
fn write_until_refused(node: &Node) -> (usize, Answer) {
    for index in 0..WRITES_MAX {
        let answer = write(node, index);
        if answer.status != 200 {
            return (index, answer);
        }
    }
    panic!("the disk is never full");
}

fn mount(base: &Path, id: u64, test: &str) -> Option<Disk> {
    Disk::mount(&base.join(format!("n{id}")), "size=64m", test)
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_that_a_full_disk_has_no_space_for_is_done_in_parts() {
    const KEYS: usize = 25_600;
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    let Some(disk) = mount(dir.path(), 1, "delete_that_a_full_disk_has_no_space_for") else { return };
    node.start_serving();
    let client = node.client();
    let mut revision = 0;
    for first in (0..KEYS).step_by(128) {
        let pairs = (first..first + 128).map(|key| (format!("many/{key:06}"), ""));
        revision = client.set_multi(pairs).await.unwrap().revision.cast_unsigned();
    }
    node.post("/nodes/1/snapshot", &json!({})).ok();
    disk.fill_up_to(14 * MIB);
    wait_until("the disk is full", || disk_of(&node)["state"] == "full");
    // The command line reports this progress if a signal interrupts the delete.
    let mut counts = client.write_counts();
    let progress =
        tokio::spawn(async move { counts.wait_for(|it| it.partly_deleted.is_some()).await.map(|it| *it) });
    let deleted = client.delete_prefix("many/").await.unwrap();
    assert!(progress.is_finished() && client.write_counts().borrow().partly_deleted.is_none());
    assert!(
        progress.await.unwrap().unwrap().partly_deleted.is_some_and(|part| part.deleted < deleted.deleted)
    );
    assert!(deleted.deleted == KEYS as u64 && deleted.revision.0 > revision + 1, "{deleted:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_with_more_keys_than_a_full_disk_can_delete_at_once_ends_in_parts() {
    const KEYS: usize = 25_600;
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    let Some(disk) = mount(dir.path(), 1, "lease_with_more_keys_than_a_full_disk") else { return };
    node.start_serving();
    node.post("/v3/lease/grant", &json!({"ID": 7, "TTL": 600})).ok();
    let put = |key| json!({"request_put": {"key": text(&format!("many/{key:06}")), "lease": 7}});
    for first in (0..KEYS).step_by(128) {
        node.post("/v3/kv/txn", &json!({"success": Vec::from_iter((first..first + 128).map(put))})).ok();
    }
    node.post("/nodes/1/snapshot", &json!({})).ok();
    disk.fill_up_to(14 * MIB);
    wait_until("the disk is full", || disk_of(&node)["state"] == "full");
    let before = node.status().await.revision.0;
    // The reply may time out, because it waits for the last part.
    let reply = node.post("/v3/lease/revoke", &json!({"ID": 7}));
    assert!(reply.status == 200 || reply.body.contains("timed out"), "{}", reply.body);
    wait_until("the last key is deleted", || node.value(&format!("many/{:06}", KEYS - 1)).is_none());
    assert!(node.status().await.revision.0 > before + 1 && node.value("many/000000").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn two_full_disks_are_emptied_through_a_follower_that_has_space() {
    let dir = TempDir::new().unwrap();
    let Some(_first) = mount(dir.path(), 1, "two_full_disks_are_emptied") else { return };
    let _second = mount(dir.path(), 2, "two_full_disks_are_emptied").expect("a second one can be mounted");
    let cluster = Cluster::start_in(dir, 3, &[]).await;
    fill_and_empty_through(&cluster.nodes[2], 1_000, 64).await;
    for node in &cluster.nodes {
        assert!(!node.log().contains("exhausted"), "{}", node.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_of_scattered_long_keys_is_emptied_by_the_steps_of_the_manual() {
    fill_and_empty(1_000, 64, "full_disk_of_scattered_long_keys").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_of_huge_keys_is_emptied_by_the_steps_of_the_manual() {
    for key_bytes in [100_000, 500_000] {
        fill_and_empty(key_bytes, 1, "full_disk_of_huge_keys").await;
    }
}

async fn fill_and_empty(key_bytes: usize, keys_per_write: u32, test: &str) {
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    let Some(_disk) = mount(dir.path(), 1, test) else { return };
    node.start_serving();
    fill_and_empty_through(&node, key_bytes, keys_per_write).await;
    assert!(!node.log().contains("exhausted"), "{}", node.log());
}

async fn fill_and_empty_through(node: &Node, key_bytes: usize, keys_per_write: u32) {
    let client = node.client();
    // Reversed bits put consecutive keys far apart.
    let key = |number: u32| (format!("seen/{:08x}{}", number.reverse_bits(), " ".repeat(key_bytes)), "");
    let mut keys = 0;
    while client.set_multi((keys..keys + keys_per_write).map(key)).await.is_ok() {
        keys += keys_per_write;
    }
    let mut deleted = 0;
    let last = loop {
        match client.delete_prefix("seen/").await {
            Ok(last) => break last,
            Err(ClientError::PartlyDeleted { deleted: some, revision, .. }) => {
                deleted += some;
                client.compact(revision).await.unwrap();
            }
            Err(error) => panic!("after {deleted} of {keys} keys: {error}"),
        }
    };
    assert_eq!(deleted + last.deleted, u64::from(keys));
    client.compact(last.revision).await.unwrap();
    node.wait_until_writable();
}

#[test]
fn full_disk_refuses_data_in_time_and_takes_it_again_once_there_is_room() {
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    let Some(disk) = mount(dir.path(), 1, "full_disk_refuses_data_in_time") else { return };
    node.start_serving();
    assert_eq!(disk_of(&node)["state"], "well");

    let (acknowledged, refusal) = write_until_refused(&node);
    println!("{acknowledged} writes of {VALUE_BYTES} B, then {} bytes are free of 64 MiB", disk.free_bytes());
    assert_disk_full(&refusal, 1);
    assert!(acknowledged > 30, "most of the disk is for data: {acknowledged} writes");
    assert!(disk.free_bytes() > 4 * MIB, "the last reserve is whole: {}", disk.free_bytes());

    // All that takes no room goes on, and what makes room does. Far enough below the mark, so that a
    // start, which may shrink a file, does not end it.
    disk.fill_up_to(12 * MIB);
    wait_until("the watch sees it", || disk_of(&node)["state"] == "full");
    let health = node.get("/health").ok();
    assert_eq!((&health["healthy"], &health["disk"]), (&json!(true), &json!("full")), "{health}");
    wait_until("the figures tell", || node.figure("aspen_disk_is_refusing") > 0.0);
    assert!(node.figure("aspen_disk_free_bytes") > 0.0);
    assert!(node.value("k0") == Some(value(0)));
    node.post("/write", &json!({ "delete": { "key": "k0" } })).ok();
    node.post("/write", &json!({ "delete_prefix": { "prefix": "k10" } })).ok();
    let revision = node.get("/cluster").ok()["revision"].clone();
    node.post("/write", &json!({ "compact": { "revision": revision } })).ok();
    assert_disk_full(&write(&node, 0), 1);

    // A crash makes nothing worse.
    node.kill();
    node.start_serving();
    assert_eq!(node.value("k0"), None);
    assert!(node.value("k2") == Some(value(2)));
    wait_until("the watch sees it", || disk_of(&node)["state"] == "full");
    assert_disk_full(&write(&node, 0), 1);
    let line = "disk full on node 1";
    wait_until("the log tells", || node.last_log().contains(line));
    assert_disk_full(&write(&node, 0), 1);
    assert_eq!(node.last_log().matches(line).count(), 1, "one line, not one a write: {}", node.last_log());

    disk.remount("size=256m");
    let started = Instant::now();
    node.wait_until_writable();
    println!("writes were taken again {:?} after there was room", started.elapsed());
    node.assert_running();
    write(&node, 0).ok();
    assert!(node.value("k0") == Some(value(0)));
}

#[test]
fn full_disk_takes_writes_again_once_keys_are_deleted_and_compacted() {
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    let Some(disk) = mount(dir.path(), 1, "full_disk_takes_writes_again") else { return };
    node.start_serving();
    let (acknowledged, refusal) = write_until_refused(&node);
    assert_disk_full(&refusal, 1);

    // As the refusal says: few at a time, and compact.
    let compact = || {
        let revision = node.get("/cluster").ok()["revision"].clone();
        node.post("/write", &json!({ "compact": { "revision": revision } }))
    };
    for index in 0..acknowledged {
        let delete = json!({ "delete": { "key": format!("k{index}") } });
        wait_until("there is room to delete a key", || {
            let is_deleted = node.post("/write", &delete).status == 200;
            if !is_deleted {
                compact().ok();
            }
            is_deleted
        });
    }
    compact().ok();
    let compacted = Instant::now();
    node.wait_until_writable();
    println!(
        "{acknowledged} keys were deleted, and writes were taken {:?} later, with {} bytes free",
        compacted.elapsed(),
        disk.free_bytes()
    );
    let (again, _) = write_until_refused(&node);
    assert!(again >= acknowledged / 2, "most of the room is back: {again} writes, {acknowledged} before");
}

#[test]
fn running_node_serves_reads_when_others_take_the_last_byte() {
    let dir = TempDir::new().unwrap();
    let mut node =
        Node::new(1, dir.path(), &[]).with_env("ASPEN_STORAGE_OPTIONS__CHECKPOINT_INTERVAL_MS", "1000");
    let Some(disk) = mount(dir.path(), 1, "running_node_serves_reads") else { return };
    node.start_serving();
    write(&node, 0).ok();
    disk.fill_up_to(0);
    wait_until("the watch sees it", || disk_of(&node)["state"] == "exhausted");
    // Two checkpoints are due in this time.
    let until = Instant::now() + Duration::from_secs(2);
    while Instant::now() < until {
        assert!(node.value("k0") == Some(value(0)));
        assert_disk_full(&write(&node, 1), 1);
    }
    disk.empty();
    node.wait_until_writable();
}

#[test]
fn disk_without_inodes_is_full_until_files_are_deleted() {
    let dir = TempDir::new().unwrap();
    let base = dir.path().join("disk");
    let Some(_disk) = Disk::mount(&base, "size=1g,nr_inodes=1000", "disk_without_inodes") else { return };
    let mut node = Node::new(1, &base, &[]).at_http_addr(free_tcp_port());
    node.start_serving();
    write(&node, 0).ok();
    let small_files = base.join("chains");
    std::fs::create_dir(&small_files).unwrap();
    let take_all_inodes = || {
        for number in 0..1_000 {
            std::fs::write(small_files.join(number.to_string()), "").ok();
        }
    };
    let is_reported = |node: &Node| node.get("/doctor").body.contains("no_inodes");
    let assert_full = |node: &Node| {
        wait_until("doctor names the cause", || is_reported(node));
        assert_eq!(disk_of(node)["state"], "exhausted");
        assert_disk_full(&write(node, 1), 1);
        assert!(node.value("k0") == Some(value(0)));
    };
    take_all_inodes();
    assert_full(&node);

    println!("phase: a restart without a free inode");
    assert_eq!(node.terminate().code(), Some(0), "{}", node.last_log());
    take_all_inodes();
    node.spawn();
    node.wait_until_ready();
    assert_full(&node);

    println!("phase: the files are deleted");
    std::fs::remove_dir_all(&small_files).unwrap();
    node.wait_until_writable();
    wait_until("the finding is gone", || !is_reported(&node));
}

#[test]
fn node_starts_and_serves_reads_without_a_free_byte() {
    let dir = TempDir::new().unwrap();
    let http_addr = free_tcp_port();
    // What was written last is on its way to the disk when that has no room.
    let mut node = Node::new(1, dir.path(), &[])
        .at_http_addr(http_addr)
        .with_env("ASPEN_STORAGE_OPTIONS__CHECKPOINT_INTERVAL_MS", "2000");
    let Some(disk) = mount(dir.path(), 1, "node_without_a_free_byte_serves_reads") else { return };
    node.start_serving();
    for index in 0..10 {
        write(&node, index).ok();
    }

    node.kill();
    std::fs::remove_file(node.dir.join("endpoint")).unwrap();
    disk.fill_up_to(0);
    assert_eq!(disk.free_bytes(), 0);
    node.spawn();
    node.wait_until_ready();
    wait_until("the watch sees it", || disk_of(&node)["state"] == "exhausted");
    let refused = node.post("/nodes/1/snapshot", &json!({})).json().to_string();
    assert!(refused.contains("it needs up to") && refused.contains(" reserved"), "{refused}");
    // Twice as long as it takes to make all of it durable.
    let until = Instant::now() + Duration::from_secs(4);
    while Instant::now() < until {
        assert!(node.value("k9") == Some(value(9)));
        assert_disk_full(&write(&node, 10), 1);
    }
    assert_eq!(node.terminate().code(), Some(0), "{}", node.last_log());

    node.spawn();
    node.wait_until_ready();
    disk.empty();
    node.wait_until_writable();
    wait_until("the ticket is written", || node.dir.join("endpoint").exists());
    assert!(node.value("k0") == Some(value(0)));
}

#[test]
fn disk_without_room_for_a_snapshot_costs_the_snapshot_and_not_the_node() {
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]).with_env("ASPEN_RAFT__SNAPSHOT_EVERY_ENTRIES", "5");
    let Some(disk) = mount(dir.path(), 1, "disk_without_room_for_a_snapshot") else { return };
    node.start_serving();
    let (acknowledged, refusal) = write_until_refused(&node);
    assert_disk_full(&refusal, 1);
    wait_until("a snapshot is put off", || {
        // The node gives room back by itself, and how soon is a matter of time.
        disk.fill_up_to(6 * MIB);
        node.post("/write", &json!({ "delete": { "key": "none" } })).ok();
        node.figure("aspen_storage_snapshots_put_off_total") > 0.0
    });
    println!("{acknowledged} writes with snapshots, then {} bytes are free of 64 MiB", disk.free_bytes());
    node.assert_running();
    disk.remount("size=256m");
    node.wait_until_writable();
    for index in 0..acknowledged {
        assert!(node.value(&format!("k{index}")) == Some(value(index)), "k{index} of {acknowledged} is lost");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_full_disk_hands_over_and_writes_go_on() {
    let dir = TempDir::new().unwrap();
    let Some(disk) = mount(dir.path(), 1, "leader_with_a_full_disk_hands_over") else { return };
    let cluster = Cluster::start_in(dir, 3, &[]).await;
    let nodes = &cluster.nodes;
    assert_eq!(nodes[0].status().await.role, Role::Leader);

    let mut writes = 0;
    while nodes[0].status().await.leader == Some(NodeId(1)) {
        write(&nodes[0], writes).ok();
        writes += 1;
        assert!(writes < WRITES_MAX, "the disk is never full");
    }
    println!("node 1 handed over after {writes} writes, none of which was refused");
    let handed_over = Traffic::Rpc(Rpc::TransferLeader).series(true);
    eventually("a peer's answer is counted", async || nodes[0].figure(&handed_over) > 0.0).await;
    for index in writes..writes + 100 {
        write(&nodes[0], index).ok();
    }
    let leader = cluster.leader().await;
    assert_ne!(leader, 0, "it did not come back");
    nodes[0].status().await.disk.filter(|disk| !disk.state.may_lead()).expect("its disk is full");
    assert!(disk.free_bytes() > MIB, "{}", disk.free_bytes());
    println!("a hundred writes later, it has {} bytes free", disk.free_bytes());

    disk.remount("size=256m");
    let newest = nodes[leader].status().await.revision;
    eventually("node 1 has caught up", async || nodes[0].status().await.revision >= newest).await;
    let is_well = async || nodes[0].status().await.disk.is_some_and(|disk| disk.state == DiskState::Well);
    eventually("its disk is well", is_well).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_with_full_disks_refuses_data_by_name_and_takes_deletes() {
    let dir = TempDir::new().unwrap();
    let test = "quorum_with_full_disks_refuses_data_by_name";
    let Some(second) = mount(dir.path(), 2, test) else { return };
    let third = mount(dir.path(), 3, test).expect("a second one can be mounted, too");
    let cluster = Cluster::start_in(dir, 3, &[]).await;
    let nodes = &cluster.nodes;
    write(&nodes[0], 0).ok();

    second.fill_up_to(10 * MIB);
    for index in 1..10 {
        write(&nodes[0], index).ok();
    }
    third.fill_up_to(12 * MIB);
    wait_until("a majority has no room", || write(&nodes[1], 10).status == 507);
    let refusal = write(&nodes[0], 10);
    let named = refusal.json()["error"]["details"]["node_id"].as_u64().expect("the refusal names a node");
    assert!([2, 3].contains(&named), "the leader has room: {refusal:?}");
    assert_disk_full(&refusal, named);
    assert!(nodes[2].value("k9") == Some(value(9)));
    nodes[2].post("/write", &json!({ "delete": { "key": "k9" } })).ok();
    assert_eq!(nodes[0].status().await.leader, Some(NodeId(1)), "there is nobody to hand over to");

    third.empty();
    nodes[2].wait_until_writable();
    write(&nodes[0], 10).ok();
}

#[test]
fn the_file_of_a_killed_backup_does_not_keep_writes_refused() {
    let dir = tempfile::tempdir().unwrap();
    let reserve = (200 * MIB).to_string();
    let mut node =
        Node::new(1, dir.path(), &[]).with_env("ASPEN_STORAGE_OPTIONS__DISK_RESERVE_BYTES", &reserve);
    let Some(disk) = Disk::mount(&node.dir, "size=300m", "the_file_of_a_killed_backup") else { return };
    node.start_serving();
    node.kill();
    // This is above the reserve, and below what ends a refusal.
    disk.fill_up_to(235 * MIB);
    std::fs::write(node.dir.join("snapshots/1.tmp"), vec![1; 50 << 20]).unwrap();
    node.start_serving();
    write(&node, 0).ok();
    assert!(node.terminate().success());
}
