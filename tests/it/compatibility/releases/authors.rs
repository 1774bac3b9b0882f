//! The authors that a release has recorded are read from its state, its log and its chain.
//!
//! The expected files list no authors. In the samples, the client `deploy` created [`CLIENTS_KEY`], the
//! client `cleaner` overwrote it, and all other writes had no credentials.

use serde_json::{Value, json};

use super::{base64, expected_of, fixture, list, number, output_of, unpacked, write_and_restart};
use crate::support::node::Node;
use crate::support::programs;

/// The only key that clients with a token have written.
const CLIENTS_KEY: &str = "app/owner";

/// The revision of the full backup with which the chain begins. Only later revisions are in change files.
const CHAIN_BASE_REVISION: u64 = 41;

/// Each revision from `first` to the sample's newest, with its author.
fn expected_authors(expected: &Value, first: u64) -> Vec<(u64, Value)> {
    let key = base64(&json!(CLIENTS_KEY));
    let kv = list(&expected["kvs"]).iter().find(|kv| kv["key"] == key).unwrap();
    let author = |revision: u64| {
        if revision == number(&kv["create_revision"]) {
            json!({ "kind": "client", "name": "deploy" })
        } else if revision == number(&kv["mod_revision"]) {
            json!({ "kind": "client", "name": "cleaner" })
        } else {
            json!({ "kind": "anonymous" })
        }
    };
    (first..=number(&expected["revision"])).map(|revision| (revision, author(revision))).collect()
}

/// Compares the author of each revision of the sample that is not compacted.
fn assert_authors(node: &Node, expected: &Value) {
    let page = node.get(&format!("/revision-authors?from=1&to={}", expected["revision"])).ok();
    let mut found = Vec::new();
    for span in list(&page["spans"]) {
        for revision in number(&span["first"])..=number(&span["last"]) {
            found.push((revision, span["author"].clone()));
        }
    }
    assert_eq!(found, expected_authors(expected, number(&expected["compacted_revision"])));
}

fn assert_opens_with_authors(archive: &str, expected: &Value) {
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked(archive, base.path());
    node.start_serving();
    assert_authors(&node, expected);

    // This write extends the row of authors that the release has written.
    write_and_restart(&mut node, number(&expected["revision"]));
    assert_authors(&node, expected);
}

#[test]
fn the_state_of_a_stopped_0_1_8_keeps_its_authors() {
    assert_opens_with_authors("0.1.8/data-dir.tar.gz", &expected_of("0.1.8", "expected.json"));
}

#[test]
fn the_state_and_the_log_of_a_killed_0_1_8_keep_their_authors() {
    assert_opens_with_authors("0.1.8/data-dir-killed.tar.gz", &expected_of("0.1.8", "expected-killed.json"));
}

#[test]
fn the_state_of_a_stopped_0_1_9_keeps_its_authors() {
    assert_opens_with_authors("0.1.9/data-dir.tar.gz", &expected_of("0.1.9", "expected.json"));
}

#[test]
fn the_state_and_the_log_of_a_killed_0_1_9_keep_their_authors() {
    assert_opens_with_authors("0.1.9/data-dir-killed.tar.gz", &expected_of("0.1.9", "expected-killed.json"));
}

#[test]
fn the_state_of_a_stopped_0_2_0_keeps_its_authors() {
    assert_opens_with_authors("0.2.0/data-dir.tar.gz", &expected_of("0.2.0", "expected.json"));
}

#[test]
fn the_state_and_the_log_of_a_killed_0_2_0_keep_their_authors() {
    assert_opens_with_authors("0.2.0/data-dir-killed.tar.gz", &expected_of("0.2.0", "expected-killed.json"));
}

/// The log is not purged, so the new member applies all old entries.
#[test]
fn a_new_member_reads_the_authors_from_the_log_of_0_1_8() {
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked("0.1.8/data-dir-killed.tar.gz", base.path());
    node.start_serving();
    let ticket = node.post("/tickets", &json!({})).ok();
    let mut joiner = Node::new(2, base.path(), &["--join", ticket["ticket"].as_str().unwrap()]).without_id();
    joiner.start_serving();
    assert_authors(&joiner, &expected_of("0.1.8", "expected-killed.json"));
    assert!(!joiner.log().contains("arrived from the leader"), "it got a snapshot: {}", joiner.log());
}

fn assert_change_files_name_their_authors(release: &str) {
    let first = CHAIN_BASE_REVISION + 1;
    let mut history = programs::aspen();
    history
        .args(["--json", "history", "--from", &first.to_string(), "--backup"])
        .arg(fixture(&format!("{release}/chain")));
    let mut found = Vec::new();
    for line in output_of(&mut history).lines() {
        let change: Value = serde_json::from_str(line).unwrap();
        found.push((number(&change["revision"]), change["author"].clone()));
    }
    // One revision may have several changes.
    found.dedup();
    assert_eq!(found, expected_authors(&expected_of(release, "expected.json"), first));
}

#[test]
fn the_change_files_of_0_1_8_name_their_authors() {
    assert_change_files_name_their_authors("0.1.8");
}

#[test]
fn the_change_files_of_0_1_9_name_their_authors() {
    assert_change_files_name_their_authors("0.1.9");
}

#[test]
fn the_change_files_of_0_2_0_name_their_authors() {
    assert_change_files_name_their_authors("0.2.0");
}
