//! The export of release cd91eba is imported, and this build exports the same.

use serde_json::Value;

use super::{all_keys_at, aspen, etcd, expected_of, fixture, list, number, read_json};
use crate::support::node::Node;

/// An export has no revisions, so only keys and values are compared.
fn key_and_value(kv: &Value) -> (&Value, &Value) {
    (&kv["key"], &kv["value"])
}

#[test]
fn an_export_of_cd91eba_is_imported_and_exported_again() {
    let (expected, base) = (expected_of("cd91eba", "expected.json"), tempfile::tempdir().unwrap());
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    aspen(&node, &["import", "--file", fixture("cd91eba/export.json").to_str().unwrap()]);

    // An export leaves out the keys that have a lease.
    let exported: Vec<_> = list(&expected["kvs"]).iter().filter(|kv| number(&kv["lease"]) == 0).collect();
    let reply = etcd(&node, "kv/range", &all_keys_at(0));
    assert_eq!(list(&reply["kvs"]).len(), exported.len(), "the number of keys");
    for (kv, expected) in list(&reply["kvs"]).iter().zip(exported) {
        assert_eq!(key_and_value(kv), key_and_value(expected));
    }
    assert_eq!(aspen(&node, &["export", "--prefix", ""]), read_json("cd91eba/export.json"));
}
