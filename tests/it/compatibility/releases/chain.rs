//! The backup chains of releases are checked, and restored as of their end, of a time and of a revision.

use std::path::Path;

use serde_json::{Value, json};

use super::{
    aspen, assert_access, assert_keys, assert_leases, assert_passwords, expected_of, fixture, list, number,
    restored_at, write_and_restart,
};
use crate::support::node::Node;

fn chain_of(release: &str) -> String {
    fixture(&format!("{release}/chain")).display().to_string()
}

fn new_node(base: &Path) -> Node {
    let mut node = Node::new(1, base, &[]);
    node.start_serving();
    node
}

/// Restores the chain, which must give these keys of `backup_revision`. Returns the cluster's new revision.
fn assert_restores(node: &Node, chain: &str, flags: &[&str], backup_revision: u64, kvs: &Value) -> u64 {
    let mut words = vec!["restore", "--replace", chain];
    words.extend_from_slice(flags);
    let restored = aspen(node, &words);
    assert_eq!(restored["backup_revision"], backup_revision, "{flags:?}");
    let revision = number(&restored["revision"]);
    assert_keys(node, 0, &restored_at(revision, kvs));
    revision
}

fn assert_end_restores(release: &str) {
    let (expected, base) = (expected_of(release, "expected.json"), tempfile::tempdir().unwrap());
    let chain = chain_of(release);
    let mut node = new_node(base.path());
    let checked = aspen(&node, &["backup", "--check", &chain]);
    assert_eq!(list(&checked["chains"]).len(), 1, "{checked}");
    assert_eq!(checked["chains"][0]["cluster_id"], expected["cluster_id"]);
    assert_eq!(checked["chains"][0]["last_revision"], expected["revision"]);

    let revision = assert_restores(&node, &chain, &[], number(&expected["revision"]), &expected["kvs"]);
    write_and_restart(&mut node, revision);
    assert_keys(&node, revision, &restored_at(revision, &expected["kvs"]));
    assert_leases(&node, list(&expected["leases"]));
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

/// Restores each expected time, and each expected revision with `revision_flags`.
fn assert_history_restores(release: &str, revision_flags: &[&str]) {
    let (expected, base) = (expected_of(release, "expected.json"), tempfile::tempdir().unwrap());
    let chain = chain_of(release);
    let node = new_node(base.path());
    for (time, revision) in expected["revision_at_time"].as_object().unwrap() {
        let kvs = &expected["kvs_at_revision"][revision.to_string()];
        assert_restores(&node, &chain, &["--at", time], number(revision), kvs);
    }
    for (revision, kvs) in expected["kvs_at_revision"].as_object().unwrap() {
        let flags = [&["--rev", revision.as_str()], revision_flags].concat();
        assert_restores(&node, &chain, &flags, revision.parse().unwrap(), kvs);
    }
}

#[test]
fn a_chain_of_0_1_3_is_checked_and_restored_with_its_leases_and_users() {
    assert_end_restores("0.1.3");
}

#[test]
fn a_chain_of_0_1_3_is_restored_as_of_earlier_times_and_revisions() {
    assert_history_restores("0.1.3", &[]);
}

#[test]
fn a_chain_of_0_1_4_is_checked_and_restored_with_its_leases_and_users() {
    assert_end_restores("0.1.4");
}

#[test]
fn a_chain_of_0_1_4_is_restored_as_of_earlier_times_and_revisions() {
    // Revision 61 is in a hole, in which only the keys are known.
    assert_history_restores("0.1.4", &["--users", "skip"]);
}

#[test]
fn a_hole_in_a_chain_of_0_1_4_is_reported_and_refuses_a_restore_of_users() {
    let (chain, base) = (chain_of("0.1.4"), tempfile::tempdir().unwrap());
    let node = new_node(base.path());
    let checked = aspen(&node, &["backup", "--check", &chain]);
    let summary = |hole: &Value| json!([hole["reason"], hole["from_revision"], hole["to_revision"]]);
    let holes: Vec<_> = list(&checked["holes"]).iter().map(summary).collect();
    assert_eq!(holes, [json!(["no_users", 45, 62])]);

    let mut restore = crate::support::tunnel::aspen(&base.path().join("home"));
    restore.args(["--addr", &node.http().to_string(), "restore", &chain, "--rev", "61"]);
    let refused = restore.output().unwrap();
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--users skip"), "{refused:?}");
    assert_keys(&node, 0, &[]);
}

#[test]
fn a_chain_of_0_1_5_is_checked_and_restored_with_its_leases_and_users() {
    assert_end_restores("0.1.5");
}

#[test]
fn a_chain_of_0_1_5_is_restored_as_of_earlier_times_and_revisions() {
    // Revision 61 is in a hole, in which only the keys are known.
    assert_history_restores("0.1.5", &["--users", "skip"]);
}

#[test]
fn a_chain_of_0_1_6_is_checked_and_restored_with_its_leases_and_users() {
    assert_end_restores("0.1.6");
}

#[test]
fn a_chain_of_0_1_6_is_restored_as_of_earlier_times_and_revisions() {
    // Revision 61 is in a hole, in which only the keys are known.
    assert_history_restores("0.1.6", &["--users", "skip"]);
}

#[test]
fn a_chain_of_0_1_7_is_checked_and_restored_with_its_leases_and_users() {
    assert_end_restores("0.1.7");
}

#[test]
fn a_chain_of_0_1_7_is_restored_as_of_earlier_times_and_revisions() {
    // Revision 61 is in a hole, in which only the keys are known.
    assert_history_restores("0.1.7", &["--users", "skip"]);
}

#[test]
fn a_chain_of_0_1_8_is_checked_and_restored_with_its_leases_and_users() {
    assert_end_restores("0.1.8");
}

#[test]
fn a_chain_of_0_1_8_is_restored_as_of_earlier_times_and_revisions() {
    // Revision 61 is in a hole, in which only the keys are known.
    assert_history_restores("0.1.8", &["--users", "skip"]);
}

#[test]
fn a_chain_of_0_1_9_is_checked_and_restored_with_its_leases_and_users() {
    assert_end_restores("0.1.9");
}

#[test]
fn a_chain_of_0_1_9_is_restored_as_of_earlier_times_and_revisions() {
    // Revision 61 is in a hole, in which only the keys are known.
    assert_history_restores("0.1.9", &["--users", "skip"]);
}

#[test]
fn a_chain_of_0_2_0_is_checked_and_restored_with_its_leases_and_users() {
    assert_end_restores("0.2.0");
}

#[test]
fn a_chain_of_0_2_0_is_restored_as_of_earlier_times_and_revisions() {
    // Revision 61 is in a hole, in which only the keys are known.
    assert_history_restores("0.2.0", &["--users", "skip"]);
}
