//! Backups and snapshots that arrive zipped or through a pipe.

use std::fs;
use std::io::{self, Read};
use std::process::Stdio;

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::programs;

const SNAPSHOT: &[u8] = include_bytes!("../../fixtures/etcd/3.5.30.db");

/// Written as a stream, with the sizes after the content, as Go's archive/zip does it.
const ZIPPED: &[u8] = include_bytes!("../../fixtures/etcd/3.5.30.db.zip");
const TWO_FILES: &[u8] = include_bytes!("../../fixtures/etcd/two-files.zip");
const TWO_SNAPSHOTS: &[u8] = include_bytes!("../../fixtures/etcd/two-snapshots.zip");
const AMONG_FILES: &[u8] = include_bytes!("../../fixtures/etcd/among-files.zip");

/// Runs a command in the cluster's directory, and checks its exit code and a part of its output.
fn expect(node: &Node, line: &str, mut input: impl Read, code: i32, part: &str) {
    let mut command = programs::aspen_at(node.http());
    command.args(line.split(' '));
    command.current_dir(node.dir.parent().unwrap());
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A command that refuses its input closes the pipe.
    io::copy(&mut input, &mut child.stdin.take().unwrap()).ok();
    let output = child.wait_with_output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        output.status.code() == Some(code) && printed.contains(part),
        "{line}: {}: {printed}",
        output.status
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_from_a_pipe_is_restored_only_if_it_is_complete() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, large) = (&cluster.nodes[0], crate::support::noise(0, 500_000));
    node.put("key", &large);
    expect(node, "backup saved", io::empty(), 0, "1 key");
    let saved = fs::read(cluster.dir().join("saved")).unwrap();
    for pipe in ["-", "/dev/stdin"] {
        node.put("key", "newer");
        let (restore, mut junk) = (format!("restore --replace {pipe}"), io::repeat(b'y').take(64 << 20));
        expect(node, &restore, &saved[..saved.len() - 1], 2, "truncated");
        expect(node, &restore, io::empty(), 2, "the pipe is empty");
        expect(node, &restore, &mut junk, 2, "not an Aspen backup");
        assert!(junk.limit() > 0, "all of the pipe was copied");
        assert_eq!(node.value("key").as_deref(), Some("newer"));
        expect(node, &format!("backup --check {pipe}"), &saved[..], 0, "is intact: 1 key");
        expect(node, &restore, &saved[..], 0, "restored 1 key");
        assert_eq!(node.value("key").as_ref(), Some(&large));
    }
    expect(node, "restore --replace --users skip -", SNAPSHOT, 0, "restored 44 keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn zipped_snapshot_is_restored_and_a_bad_archive_is_named() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, mut flipped) = (&cluster.nodes[0], ZIPPED.to_vec());
    flipped[ZIPPED.len() / 2] ^= 1;
    for (archive, code, part) in [
        (&ZIPPED[..ZIPPED.len() - 30], 2, "cannot be unzipped"),
        (&flipped[..], 2, "corrupt or incomplete"),
        (TWO_FILES, 2, "zip archive with several files"),
        (TWO_SNAPSHOTS, 2, "zip archive with several etcd snapshots"),
        (&b"\x1f\x8b\x08\0"[..], 2, "pipe it through zcat"),
        (ZIPPED, 0, "44 keys"),
    ] {
        fs::write(cluster.dir().join("saved"), archive).unwrap();
        expect(node, "backup --check saved", io::empty(), code, part);
        expect(node, "restore -", archive, code, part);
    }
    expect(node, "backup --check -", AMONG_FILES, 0, "44 keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn database_without_a_checksum_is_restored_only_if_asked() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, mut flipped) = (&cluster.nodes[0], SNAPSHOT.to_vec());
    flipped[30_000] ^= 1;
    // etcd extends its file beyond the pages that are in use.
    let database = [&SNAPSHOT[..SNAPSHOT.len() - 32], &[0; 8192][..]].concat();
    expect(node, "restore -", &database[..], 2, "--skip-hash-check");
    expect(node, "restore --skip-hash-check -", &database[..20_480], 2, "is truncated");
    expect(node, "restore --skip-hash-check -", &flipped[..], 2, "fails its SHA-256 checksum");
    expect(node, "restore --skip-hash-check -", &database[..], 0, "restored 44 keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_stops_before_it_leaves_protected_keys_open() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    node.post("/v3/auth/user/add", &serde_json::json!({"name": "root", "password": "own"})).ok();
    expect(node, "restore --users add -", SNAPSHOT, 4, "lacks the role root");
    assert_eq!(node.value("app/a"), None);
    node.aspen("user grant-role root root");
    expect(node, "restore --users add -", SNAPSHOT, 0, "authentication is enabled");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_names_a_value_that_the_default_limit_refuses() {
    let cluster = Cluster::start(1, &["--max-request-bytes", "4194304"]).await;
    let node = &cluster.nodes[0];
    node.client().put("large", vec![b'v'; 1_900_000]).await.unwrap();
    expect(node, "backup saved", io::empty(), 0, "1 key");
    expect(node, "restore --replace saved", io::empty(), 0, "kv.max_request_bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_repeats_no_revision_below_cluster_version_7() {
    let dir = tempfile::tempdir().unwrap();
    let settings = dir.path().join("aspen.toml");
    fs::write(&settings, "cluster_version_max = 6").unwrap();
    let flags = ["--config", settings.to_str().unwrap()];
    let (lost, rebuilt) = tokio::join!(Cluster::start(1, &flags), Cluster::start(1, &flags));
    lost.nodes[0].put("owner", "nobody");
    expect(&lost.nodes[0], "backup saved", io::empty(), 0, "1 key");
    let saved = fs::read(lost.dir().join("saved")).unwrap();
    expect(&lost.nodes[0], "restore --replace -", &saved[..], 0, "restored 1 key");
    let seen = lost.client().put("owner", "ann").await.unwrap().revision;

    expect(&rebuilt.nodes[0], "restore -", &saved[..], 0, "restored 1 key");
    assert!(rebuilt.client().put("owner", "bob").await.unwrap().revision > seen);
}
