//! The export of a release is imported, and this build exports the same.

use serde_json::Value;

use super::{all_keys_at, aspen, etcd, expected_of, fixture, list, number, read_json};
use crate::support::node::Node;

/// An export has no revisions, so only keys and values are compared.
fn key_and_value(kv: &Value) -> (&Value, &Value) {
    (&kv["key"], &kv["value"])
}

fn assert_imports_and_exports_again(release: &str) {
    let expected = expected_of(release, "expected.json");
    let export = format!("{release}/export.json");
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    aspen(&node, &["import", "--file", fixture(&export).to_str().unwrap()]);

    // An export leaves out the keys that have a lease.
    let exported: Vec<_> = list(&expected["kvs"]).iter().filter(|kv| number(&kv["lease"]) == 0).collect();
    let reply = etcd(&node, "kv/range", &all_keys_at(0));
    assert_eq!(list(&reply["kvs"]).len(), exported.len(), "the number of keys");
    for (kv, expected) in list(&reply["kvs"]).iter().zip(exported) {
        assert_eq!(key_and_value(kv), key_and_value(expected));
    }
    assert_eq!(aspen(&node, &["export", "--prefix", ""]), read_json(&export));
}

#[test]
fn an_export_of_0_1_4_is_imported_and_exported_again() {
    assert_imports_and_exports_again("0.1.4");
}

#[test]
fn an_export_of_0_1_5_is_imported_and_exported_again() {
    assert_imports_and_exports_again("0.1.5");
}

#[test]
fn an_export_of_0_1_6_is_imported_and_exported_again() {
    assert_imports_and_exports_again("0.1.6");
}

#[test]
fn an_export_of_0_1_7_is_imported_and_exported_again() {
    assert_imports_and_exports_again("0.1.7");
}

#[test]
fn an_export_of_0_1_8_is_imported_and_exported_again() {
    assert_imports_and_exports_again("0.1.8");
}

#[test]
fn an_export_of_0_1_9_is_imported_and_exported_again() {
    assert_imports_and_exports_again("0.1.9");
}

#[test]
fn an_export_of_0_2_0_is_imported_and_exported_again() {
    assert_imports_and_exports_again("0.2.0");
}
