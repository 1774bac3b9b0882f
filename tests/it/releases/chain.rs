//! The backup chain of release d3cc058 is checked, and restored as of its end, of a time and of a revision.

use std::path::Path;

use serde_json::Value;

use super::{
    aspen, assert_access, assert_keys, assert_leases, assert_passwords, expected_of_d3cc058, fixture, list,
    number, restored_at, write_and_restart,
};
use crate::support::node::Node;

fn chain() -> String {
    fixture("d3cc058/chain").display().to_string()
}

fn new_node(base: &Path) -> Node {
    let mut node = Node::new(1, base, &[]);
    node.start_serving();
    node
}

/// Restores the chain, which must give these keys of `backup_revision`. Returns the cluster's new revision.
fn assert_restores(node: &Node, flags: &[&str], backup_revision: u64, kvs: &Value) -> u64 {
    let chain = chain();
    let mut words = vec!["restore", "--replace", chain.as_str()];
    words.extend_from_slice(flags);
    let restored = aspen(node, &words);
    assert_eq!(restored["backup_revision"], backup_revision, "{flags:?}");
    let revision = number(&restored["revision"]);
    assert_keys(node, 0, &restored_at(revision, kvs));
    revision
}

#[test]
fn a_chain_of_d3cc058_is_checked_and_restored_with_its_leases_and_users() {
    let (expected, base) = (expected_of_d3cc058("expected.json"), tempfile::tempdir().unwrap());
    let mut node = new_node(base.path());
    let checked = aspen(&node, &["backup", "--check", &chain()]);
    assert_eq!(list(&checked["chains"]).len(), 1, "{checked}");
    assert_eq!(checked["chains"][0]["cluster_id"], expected["cluster_id"]);
    assert_eq!(checked["chains"][0]["last_revision"], expected["revision"]);

    let revision = assert_restores(&node, &[], number(&expected["revision"]), &expected["kvs"]);
    write_and_restart(&mut node, revision);
    assert_keys(&node, revision, &restored_at(revision, &expected["kvs"]));
    assert_leases(&node, list(&expected["leases"]));
    assert_access(&node, &expected);
    assert_passwords(&node, &expected);
}

#[test]
fn a_chain_of_d3cc058_is_restored_as_of_earlier_times_and_revisions() {
    let (expected, base) = (expected_of_d3cc058("expected.json"), tempfile::tempdir().unwrap());
    let node = new_node(base.path());
    for (time, revision) in expected["revision_at_time"].as_object().unwrap() {
        let kvs = &expected["kvs_at_revision"][revision.to_string()];
        assert_restores(&node, &["--at", time], number(revision), kvs);
    }
    for (revision, kvs) in expected["kvs_at_revision"].as_object().unwrap() {
        assert_restores(&node, &["--rev", revision], revision.parse().unwrap(), kvs);
    }
}
