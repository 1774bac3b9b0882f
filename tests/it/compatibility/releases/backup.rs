//! The backups of each release are checked and restored.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::{
    all_keys_at, aspen, assert_access, assert_keys, assert_large_value, assert_leases, assert_passwords,
    etcd, expected_of, fixture, list, number, output_of, read_json, restored_at, write_and_restart,
};
use crate::support::node::Node;

fn decompressed(name: &str, base: &Path) -> PathBuf {
    let file = base.join("decompressed");
    output_of(Command::new("gzip").arg("-dc").arg(fixture(name)).stdout(fs::File::create(&file).unwrap()));
    file
}

/// A new node into which a file was restored.
struct Restored {
    node: Node,
    /// The output of `aspen backup --check`.
    checked: Value,
    revision: u64,
}

fn restore(file: &Path, base: &Path) -> Restored {
    let mut node = Node::new(1, base, &[]);
    node.start_serving();
    let file = file.to_str().unwrap();
    let checked = aspen(&node, &["backup", "--check", file]);
    let revision = number(&aspen(&node, &["restore", file])["revision"]);
    Restored { node, checked, revision }
}

/// Compares the keys and leases of a restored backup before and after a restart, and returns the node.
fn assert_backup_restores(file: &Path, expected: &Value, base: &Path) -> Node {
    let Restored { mut node, checked, revision } = restore(file, base);
    for field in ["cluster_id", "node_id", "revision"] {
        assert_eq!(checked[field], expected[field], "{field}");
    }
    assert_eq!(checked["keys"], list(&expected["kvs"]).len());

    assert!(revision > number(&expected["revision"]), "revision {revision} was seen before");
    let kvs = restored_at(revision, &expected["kvs"]);
    assert_keys(&node, 0, &kvs);
    assert_leases(&node, list(&expected["leases"]));

    write_and_restart(&mut node, revision);
    assert_keys(&node, revision, &kvs);
    assert_leases(&node, list(&expected["leases"]));
    node
}

#[test]
fn a_backup_of_0_1_1_is_checked_and_restored() {
    let (mut expected, base) = (read_json("0.1.1/expected.json"), tempfile::tempdir().unwrap());
    // Its backups have only the leases that have keys.
    expected["leases"].as_array_mut().unwrap().retain(|lease| !list(&lease["keys"]).is_empty());
    assert_backup_restores(&fixture("0.1.1/backup.aspen"), &expected, base.path());
}

#[test]
fn a_backup_of_0_1_2_is_restored_with_its_users_and_clients() {
    let (expected, base) = (read_json("0.1.2/expected.json"), tempfile::tempdir().unwrap());
    let node = assert_backup_restores(&fixture("0.1.2/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_backup_of_0_1_2_with_a_large_value_is_restored() {
    let (expected, base) = (read_json("0.1.2/expected.json"), tempfile::tempdir().unwrap());
    let file = decompressed("0.1.2/backup-large.aspen.gz", base.path());
    let Restored { mut node, checked, revision } = restore(&file, base.path());
    for field in ["revision", "keys"] {
        assert_eq!(checked[field], expected["large_backup"][field], "{field}");
    }
    write_and_restart(&mut node, revision);
    assert_eq!(checked["keys"], number(&etcd(&node, "kv/range", &all_keys_at(revision))["count"]));
    assert_large_value(&node, 0, &expected["large_values"][0]);
}

#[test]
fn a_snapshot_that_0_1_2_wrote_for_etcd_is_restored_with_its_users_and_clients() {
    let (expected, base) = (read_json("0.1.2/expected.json"), tempfile::tempdir().unwrap());
    let node =
        assert_backup_restores(&decompressed("0.1.2/snapshot.db.gz", base.path()), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_backup_of_0_1_3_is_restored_with_its_users() {
    let (expected, base) = (expected_of("0.1.3", "expected.json"), tempfile::tempdir().unwrap());
    let node = assert_backup_restores(&fixture("0.1.3/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_compressed_backup_of_0_1_4_is_restored_with_its_users() {
    let (expected, base) = (expected_of("0.1.4", "expected.json"), tempfile::tempdir().unwrap());
    let node = assert_backup_restores(&fixture("0.1.4/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_compressed_backup_of_0_1_5_is_restored_with_its_users() {
    let expected = expected_of("0.1.5", "expected.json");
    let base = tempfile::tempdir().unwrap();
    let node = assert_backup_restores(&fixture("0.1.5/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_compressed_backup_of_0_1_6_is_restored_with_its_users() {
    let expected = expected_of("0.1.6", "expected.json");
    let base = tempfile::tempdir().unwrap();
    let node = assert_backup_restores(&fixture("0.1.6/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_compressed_backup_of_0_1_7_is_restored_with_its_users() {
    let expected = expected_of("0.1.7", "expected.json");
    let base = tempfile::tempdir().unwrap();
    let node = assert_backup_restores(&fixture("0.1.7/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_compressed_backup_of_0_1_8_is_restored_with_its_users_and_clients() {
    let expected = expected_of("0.1.8", "expected.json");
    let base = tempfile::tempdir().unwrap();
    let node = assert_backup_restores(&fixture("0.1.8/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_compressed_backup_of_0_1_9_is_restored_with_its_users_and_clients() {
    let expected = expected_of("0.1.9", "expected.json");
    let base = tempfile::tempdir().unwrap();
    let node = assert_backup_restores(&fixture("0.1.9/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_compressed_backup_of_0_2_0_is_restored_with_its_users_and_clients() {
    let expected = expected_of("0.2.0", "expected.json");
    let base = tempfile::tempdir().unwrap();
    let node = assert_backup_restores(&fixture("0.2.0/backup.aspen"), &expected, base.path());
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}
