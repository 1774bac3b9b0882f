//! Nodes on file systems that lack what a local disk has.

use std::path::Path;
use std::process::Command;

use crate::support::node::Node;
use crate::support::tunnel::keygen;
use crate::support::{noise, preload, programs, wait_until};

fn library(dir: &Path) -> String {
    preload::build(dir, include_str!("file_systems/faults.c"), &[]).display().to_string()
}

/// A node on a file system that `faults.c` imitates.
fn node_with(fault: &str, dir: &Path) -> Node {
    Node::new(1, dir, &[]).with_env("LD_PRELOAD", &library(dir)).with_env("FAULT", fault)
}

#[test]
fn node_answers_while_its_file_server_does_not_report_the_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let hang = dir.path().join("hang");
    let mut node = node_with("hangs", dir.path())
        .with_env("HANG_ONCE", hang.to_str().unwrap())
        .with_env("ASPEN_THREADS", "1");
    node.start_serving();
    node.put("key", "value");
    std::fs::write(&hang, "").unwrap();
    wait_until("a call hangs", || !hang.exists());
    // Every periodic check runs in this time.
    let until_s = node.figure("aspen_uptime_seconds") + 4.0;
    wait_until("the node has answered for a while", || {
        for path in ["/livez", "/readyz", "/version", "/cluster", "/doctor"] {
            assert_eq!(node.get(path).status, 200, "{path}");
        }
        node.figure("aspen_uptime_seconds") >= until_s
    });
    assert_eq!(node.value("key").as_deref(), Some("value"));
}

#[test]
fn blocks_that_are_kept_for_root_do_not_count_as_free() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node_with("reserved-blocks", dir.path());
    node.start_serving();
    assert_eq!(node.get("/cluster").ok()["disk"]["free_bytes"], 2_u64 << 30);
}

#[test]
fn file_system_that_reports_no_size_takes_writes() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node_with("no-size", dir.path());
    node.start_serving();
    // More than the first segments of the log hold.
    (0..8).for_each(|number| node.put(&format!("k{number}"), &noise(number, 500_000)));
    wait_until("the node warns", || node.log().contains("reports no size"));
}

#[test]
fn file_system_that_reports_no_free_inodes_because_it_has_no_limit_takes_writes() {
    for fault in ["no-inode-limit", "fuse-counts-files"] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = node_with(fault, dir.path());
        node.start_serving();
        node.put("key", "value");
    }
}

#[test]
fn node_starts_and_restarts_without_hard_links() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node_with("no-links", dir.path());
    node.start_serving();
    node.put("key", "value");
    assert!(node.terminate().success());
    node.start_serving();
    assert_eq!(node.value("key").as_deref(), Some("value"));
}

#[test]
fn fixed_modes_refuse_the_first_start_until_key_and_socket_are_elsewhere() {
    let dir = tempfile::tempdir().unwrap();
    let assert_refused = |mut node: Node, cause: &str| {
        node.spawn();
        assert!(!node.wait_for_end().success());
        assert!(node.last_log().contains(cause), "{}", node.last_log());
    };
    for _ in 0..2 {
        assert_refused(node_with("fixed-modes", dir.path()), "secret_key_file");
    }
    let (key, _) = keygen(dir.path(), "key");
    let with_key = || node_with("fixed-modes", dir.path()).with_flags(["--secret-key-file", key.as_str()]);
    let socket = format!("--unix-socket={}/socket", dir.path().display());
    assert_refused(with_key().with_flags([socket]), "ignores unix_socket_mode");

    let mut node = with_key();
    node.start_serving();
    node.put("key", "value");
    assert!(node.terminate().success());
    node.start_serving();
    assert_eq!(node.value("key").as_deref(), Some("value"));
}

#[test]
fn directory_on_nfs_is_verified_only_while_its_node_is_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let mut verify = Command::new(programs::NODE);
    verify.env("LD_PRELOAD", library(dir.path())).env("FAULT", "nfs-locks");
    let mut node = node_with("nfs-locks", dir.path());
    verify.args(["verify", "--data-dir"]).arg(&node.dir);
    node.start_serving();
    let refused = verify.output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("stop it first"), "{refused:?}");
    assert!(node.terminate().success());
    let verified = verify.output().unwrap();
    assert!(verified.status.success(), "{verified:?}");
}
