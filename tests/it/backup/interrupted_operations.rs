//! Operations on data are completed or undone without an operator if their caller or their node dies.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use aspen_client::KvClient;
use aspen_model::{RestoreId, RestoreStep, Revision};
use aspen_store::copies::backup::{BackupRow, ChunkSteps};
use serde_json::json;

use crate::support::cluster::Cluster;
use crate::support::disk::Disk;
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::tunnel::aspen;
use crate::support::{noise, wait_until};

const MIB: u64 = 1024 * 1024;
const VALUE_BYTES: usize = 256 * 1024;

/// Uploads so many keys, and returns the commit without sending it.
async fn stage(client: &KvClient, keys: u8) -> RestoreStep {
    let (id, revision, value) = (RestoreId::random(), Revision(2), noise(0, VALUE_BYTES).into_bytes());
    client.admin().restore_step(&RestoreStep::begin(id, revision, true)).await.unwrap();
    let mut steps = ChunkSteps::new(id, revision);
    for key in 0..keys {
        let row = BackupRow {
            key: &[b'k', key],
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
            lease_ttl_s: 0,
            value: &value,
        };
        if let Some(chunk) = steps.push(&row).unwrap() {
            client.admin().restore_step(&chunk).await.unwrap();
        }
    }
    let (last, commit) = steps.finish();
    client.admin().restore_step(&last.unwrap()).await.unwrap();
    commit
}

/// The timeout is shortened only after the upload, which a busy machine may delay.
fn restart_with_short_idle_timeout(mut node: Node) -> Node {
    node.kill();
    let mut node = node.with_env("ASPEN_KV__RESTORE_IDLE_TIMEOUT_S", "2");
    node.start();
    node
}

fn names_in(dir: &Path) -> Vec<String> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn snapshot_file(node: &Node, ending: &str) -> Option<String> {
    names_in(&node.dir.join("snapshots")).into_iter().find(|name| name.ends_with(ending))
}

/// Sends a request without reading its reply.
fn send(node: &Node, method_and_path: &str, body: &str) -> TcpStream {
    let mut stream = connect(node.http());
    let headers =
        format!("host: {}\r\ncontent-type: application/json\r\ncontent-length: {}", node.http(), body.len());
    write!(stream, "{method_and_path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_aborts_a_restore_whose_caller_and_leader_died() {
    let mut cluster = Cluster::start(3, &[]).await;
    cluster.client().put("kept", "yes").await.unwrap();
    let commit = stage(&cluster.client(), 2).await;
    let leader = cluster.leader().await;
    cluster.nodes.remove(leader).kill();
    cluster.nodes = cluster.nodes.drain(..).map(restart_with_short_idle_timeout).collect();

    wait_until("the abort is audited", || cluster.nodes[0].get("/audit").body.contains("no data for 2 s"));
    assert!(cluster.nodes.iter().any(|node| node.log().contains("discarded its upload of 2 keys")));
    let client = cluster.client();
    assert_eq!(client.admin().restore_step(&commit).await.unwrap_err().code(), "no_such_restore");
    assert_eq!(client.get("kept").await.unwrap().unwrap().value, "yes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_an_abandoned_restore_has_filled_takes_writes_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[])
        .with_env("ASPEN_STORAGE_OPTIONS__DISK_RESERVE_BYTES", &(16 * MIB).to_string());
    let Some(disk) = Disk::mount(&node.dir, "size=128m", "a_disk_that_an_abandoned_restore_has_filled")
    else {
        return;
    };
    node.start_serving();
    stage(&node.client(), 32).await;
    // Afterwards only the abort can free any space.
    node.post("/v3/maintenance/defragment", &json!({})).ok();
    wait_until("the disk is full", || {
        disk.fill_up_to(10 * MIB);
        node.get("/cluster").ok()["disk"]["state"] == "full"
    });

    let node = restart_with_short_idle_timeout(node);
    wait_until("the restore is aborted", || node.log().contains("aborted restore"));
    node.wait_until_writable();
    wait_until("the snapshot has lost the upload too", || {
        let file = snapshot_file(&node, ".snapshot").map(|name| node.dir.join("snapshots").join(name));
        file.and_then(|file| file.metadata().ok()).is_some_and(|file| file.len() < MIB)
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_died_while_it_received_and_installed_snapshots_catches_up() {
    let mut cluster = Cluster::start(1, &[]).await;
    cluster.join(2).await;
    let [leader, member] = &mut cluster.nodes[..] else { panic!("there are two nodes") };
    member.kill();
    leader.put("missed", "1");
    leader.post("/nodes/1/snapshot", &json!({})).ok();
    leader.put("later", "2");

    println!("the snapshot has its final name, and the new state does not");
    let (snapshots, name) = (member.dir.join("snapshots"), snapshot_file(leader, ".snapshot").unwrap());
    fs::copy(leader.dir.join("snapshots").join(&name), snapshots.join(&name)).unwrap();
    fs::write(member.dir.join("state.redb.new"), "a database").unwrap();
    fs::write(snapshots.join("00000000000000000002-1048576-9f3a01c4-7.partial"), "of a dead leader").unwrap();
    member.start_serving();
    assert_eq!(["missed", "later"].map(|key| member.value(key).unwrap()), ["1", "2"]);
    assert!(!member.dir.join("state.redb.new").exists());
    member.post("/nodes/2/snapshot", &json!({})).ok();
    assert_eq!(snapshot_file(member, ".partial"), None);
}

#[test]
fn a_download_is_undone_and_a_defragmentation_is_completed_when_their_callers_die() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    // This is more than the buffers of a connection hold.
    (0..40).for_each(|key| node.put(&format!("k{key}"), &noise(key, VALUE_BYTES)));

    for (request, body) in [("GET /backup", ""), ("POST /v3/maintenance/snapshot", "{}")] {
        wait_until("a download begins", || {
            let mut status = [0; 12];
            send(&node, request, body).read_exact(&mut status).unwrap();
            status == *b"HTTP/1.1 200"
        });
        wait_until("its temporary file is removed", || snapshot_file(&node, ".tmp").is_none());
    }

    let caller = send(&node, "POST /v3/maintenance/defragment", "{}");
    wait_until("the copy has begun", || {
        node.dir.join("state.redb.shrunk").exists() || node.log().contains("defragmented state.redb")
    });
    drop(caller);
    wait_until("the last step purges the log", || {
        node.get("/cluster").ok()["purged_index"].as_u64() > Some(40)
    });
}

#[test]
fn a_backup_into_a_directory_removes_only_the_files_of_killed_backups() {
    let (dir, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let generated =
        |day| format!("aspen-2026-03-0{day}T02-00-00.007Z-7ab6271e-ca92-46c2-865a-39464a5ce2dd.backup");
    let files = [generated(1), generated(2) + ".age", generated(3), "aspen-manual.backup".to_owned()]
        .map(|name| backups.path().join(name + ".partial"));
    for file in &files {
        fs::write(file, "half a backup").unwrap();
    }
    let running = File::open(&files[2]).unwrap();
    running.lock().unwrap();

    let mut backup = aspen(dir.path());
    let output = backup
        .args(["--addr", &node.http().to_string(), "backup"])
        .arg(backups.path().join(""))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(files.map(|file| file.exists()), [false, false, true, true]);
}
