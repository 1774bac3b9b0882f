//! What a release has stored opens intact in this build.
//!
//! Each `tests/fixtures/release-*` was written by that release and is never rewritten: a data directory after
//! a clean stop, one after `kill -9`, a backup, and what they hold (`expected*.json`). Its secrets are for
//! tests alone. Release 0.1.2 also has a backup with a value that is stored in several rows, and a snapshot
//! in etcd's format. From release 0.1.3 on, each also has a backup chain, and its data has compressed values
//! and times of revisions. From release 0.1.4 on, each also has an export, its backups are compressed, and
//! its log has a lineage. Releases 0.1.5 to 0.1.7 have the same formats, but openraft 0.10.2 and redb 5
//! wrote them. Release 0.1.8 adds authors, two clients, and a file of contexts, and 0.1.9 has the same. The
//! samples of 0.2.0 hold that too, at cluster version 7, and a third data directory has declared users.

mod authors;
mod backup;
mod chain;
mod contexts;
mod declared;
mod export;
mod upgrade;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use aspen_model::Peer;
use aspen_store::StorageOptions;
use aspen_store::state::store;
use aspen_transport::ticket::node::NodeTicket;
use data_encoding::{BASE64, HEXLOWER};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::support::node::Node;
use crate::support::programs;
use crate::support::releases::{commit_of, fixture};

/// The error code of gRPC for a compacted revision.
const OUT_OF_RANGE: u64 = 11;

fn read_json(name: &str) -> Value {
    serde_json::from_slice(&fs::read(fixture(name)).unwrap()).unwrap()
}

fn expected_after_kill(release: &str) -> Value {
    let mut expected = read_json(&format!("{release}/expected.json"));
    let killed = read_json(&format!("{release}/expected-killed.json"));
    for field in ["revision", "kvs", "large_values"] {
        expected[field] = killed[field].clone();
    }
    expected
}

/// Reads an expected file of 0.1.3 or a later release, and adds what its samples hold but the file leaves
/// out.
fn expected_of(release: &str, file: &str) -> Value {
    let (cluster_id, cluster_version) = match release {
        "0.1.3" => ("2b7034a7-5d0b-4891-81d7-781d9293868f", 4),
        "0.1.4" => ("ee9b8c5a-178a-49b9-ab36-4b21504f12bf", 5),
        "0.1.5" => ("94f16037-7041-44ee-ae41-0041ea2d9cde", 5),
        "0.1.6" => ("a4e23c3e-decc-43a0-b006-d5bf22ba4e00", 5),
        "0.1.7" => ("546be376-88a1-4edc-ae7c-05ba5471ecb6", 5),
        "0.1.8" => ("e38071ad-6403-437b-9a02-ce2dbd42e755", 6),
        "0.1.9" => ("1586cd69-c9d7-4494-904c-5793608df2c5", 6),
        "0.2.0" => ("e46801fc-3843-4111-a79a-a5e160ce4149", 7),
        _ => panic!("the cluster of {release} is not listed"),
    };
    let mut expected = read_json(&format!("{release}/{file}"));
    // The last write of each sample is a put.
    let revision = list(&expected["kvs"]).iter().map(|kv| number(&kv["mod_revision"])).max();
    expected["revision"] = json!(revision);
    expected["compacted_revision"] = json!(20);
    expected["node_id"] = json!(1);
    expected["cluster_id"] = json!(cluster_id);
    expected["cluster_version"] = json!(cluster_version);
    expected["roles"] = json!({ "reader": [{ "permType": "READ", "key": "key/", "range_end": "key0" }] });
    expected["auth_enabled"] = json!(false);
    expected["clients"] = json!([]);
    // The samples with authors have two clients, so that revisions have different authors.
    if cluster_version >= 6 {
        expected["clients"] = json!([client_of_app("cleaner"), client_of_app("deploy")]);
    }
    expected
}

/// A client with a token for the prefix `app/`, as `GET /clients` lists it.
fn client_of_app(name: &str) -> Value {
    let permissions = json!({ "roles": [], "prefixes": ["app/"], "ranges": [], "read_only": false });
    json!({ "name": name, "rights": permissions, "public_key": null, "ticket_expires_at_ms": null })
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

/// Runs `aspen --json` against a node.
fn aspen(node: &Node, words: &[&str]) -> Value {
    let mut command = crate::support::tunnel::aspen(&node.dir.with_extension("home"));
    command.args(["--json", "--addr", &node.http().to_string()]).args(words);
    serde_json::from_str(&output_of(&mut command)).unwrap()
}

fn assert_verifies(dir: &Path) {
    let mut verify = Command::new(programs::NODE);
    let report = output_of(verify.args(["verify", "--json", "--data-dir"]).arg(dir));
    assert_eq!(serde_json::from_str::<Value>(&report).unwrap()["damage"], json!([]), "{report}");
}

fn etcd(node: &Node, method: &str, request: &Value) -> Value {
    node.post(&format!("/v3/{method}"), request).ok()
}

/// etcd's JSON writes 64-bit numbers as strings, and leaves out zeros.
fn number(value: &Value) -> u64 {
    value.as_str().map_or_else(|| value.as_u64().unwrap_or(0), |text| text.parse().unwrap())
}

/// etcd's JSON leaves out empty lists.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn base64(text: &Value) -> Value {
    BASE64.encode(text.as_str().unwrap().as_bytes()).into()
}

fn all_keys_at(revision: u64) -> Value {
    json!({ "key": "AA==", "range_end": "AA==", "revision": revision })
}

/// A key of etcd's JSON with all of its fields, so that two can be compared.
fn row(kv: &Value) -> Value {
    let mut row = json!({ "key": kv["key"], "value": kv["value"].as_str().unwrap_or_default() });
    for field in ["create_revision", "mod_revision", "version", "lease"] {
        row[field] = number(&kv[field]).into();
    }
    row
}

/// Compares all keys at a revision, of which 0 is the newest.
fn assert_keys(node: &Node, revision: u64, expected: &[Value]) {
    let reply = etcd(node, "kv/range", &all_keys_at(revision));
    let found = list(&reply["kvs"]);
    assert_eq!(found.len(), expected.len(), "the number of keys at revision {revision}");
    for (kv, expected) in found.iter().zip(expected) {
        assert_eq!(row(kv), row(expected), "at revision {revision}");
    }
}

/// The keys after a restore, whose revision becomes the `mod_revision` of each.
fn restored_at(revision: u64, kvs: &Value) -> Vec<Value> {
    let mut kvs = list(kvs).to_vec();
    for kv in &mut kvs {
        kv["mod_revision"] = revision.into();
    }
    kvs
}

fn assert_identity(node: &Node, expected: &Value) {
    let status = node.get("/cluster").ok();
    for field in ["node_id", "cluster_id", "compacted_revision"] {
        assert_eq!(status[field], expected[field], "{field}");
    }
    assert_eq!(status["members"][0]["public_key"], expected["public_key"]);
    // A migration removes the snapshot, and writes another one only if the log is purged.
    let is_migrated =
        expected["made_by"].as_str().is_some_and(|commit| commit.starts_with(commit_of("0.1.0")));
    for field in ["last_log_index"].into_iter().chain((!is_migrated).then_some("snapshot_index")) {
        assert!(number(&status[field]) >= number(&expected[field]), "{field} in {status}");
    }
    let ticket: NodeTicket = expected["node_ticket"].as_str().unwrap().parse().unwrap();
    assert_eq!(Peer::from(ticket).info.public_key, node.peer().info.public_key);
}

fn assert_large_value(node: &Node, revision: u64, expected: &Value) {
    let reply = etcd(node, "kv/range", &json!({ "key": base64(&expected["key"]), "revision": revision }));
    let value = BASE64.decode(reply["kvs"][0]["value"].as_str().unwrap().as_bytes()).unwrap();
    assert_eq!(expected["sha256"], HEXLOWER.encode(&Sha256::digest(value)), "{expected}");
}

fn assert_history(node: &Node, expected: &Value) {
    assert_keys(node, number(&expected["revision"]), list(&expected["kvs"]));
    for (revision, kvs) in expected["kvs_at_revision"].as_object().unwrap() {
        assert_keys(node, revision.parse().unwrap(), list(kvs));
    }
    for large in list(&expected["large_values"]) {
        assert_large_value(node, number(&large["revision"]), large);
    }
}

fn assert_compaction(node: &Node, expected: &Value) {
    let compacted = number(&expected["compacted_revision"]);
    etcd(node, "kv/range", &all_keys_at(compacted));
    assert_eq!(node.post("/v3/kv/range", &all_keys_at(compacted - 1)).json()["code"], OUT_OF_RANGE);
}

fn assert_times(node: &Node, expected: &Value) {
    for (time, revision) in expected["revision_at_time"].as_object().unwrap() {
        let keys = aspen(node, &["range", "--rev", &revision.to_string()]);
        assert!(aspen(node, &["range", "--at", time]) == keys, "{time} is not revision {revision}");
    }
}

fn assert_retry_is_replayed(node: &Node, expected: &Value) {
    let reply = node.post("/write", &expected["retry"]["request"]).ok();
    assert_eq!(reply["replayed"], true, "{reply}");
    assert_eq!(reply["revision"], expected["retry"]["revision"]);
}

/// The time of a lease begins again with each leader, so the date does not matter.
fn assert_leases(node: &Node, expected: &[Value]) {
    let listed = etcd(node, "lease/leases", &json!({}));
    let mut ids: Vec<_> = list(&listed["leases"]).iter().map(|lease| number(&lease["ID"])).collect();
    ids.sort_unstable();
    assert_eq!(ids, expected.iter().map(|lease| number(&lease["lease"])).collect::<Vec<_>>());
    for lease in expected {
        let found = etcd(node, "lease/timetolive", &json!({ "ID": lease["lease"], "keys": true }));
        assert_eq!(number(&found["grantedTTL"]), number(&lease["ttl_s"]), "{found}");
        assert_eq!(list(&found["keys"]), list(&lease["keys"]).iter().map(base64).collect::<Vec<_>>());
    }
}

fn assert_access(node: &Node, expected: &Value) {
    let enabled = etcd(node, "auth/status", &json!({}))["enabled"].as_bool().unwrap_or(false);
    assert_eq!(expected["auth_enabled"], enabled);
    for (kind, field) in [("user", "users"), ("role", "roles")] {
        let mut names: Vec<_> = expected[field].as_object().unwrap().keys().collect();
        names.sort_unstable();
        assert_eq!(etcd(node, &format!("auth/{kind}/list"), &json!({}))[field], json!(names));
    }
    for (name, user) in expected["users"].as_object().unwrap() {
        assert_eq!(etcd(node, "auth/user/get", &json!({ "name": name }))["roles"], user["roles"], "{name}");
    }
    // The role `root` has no stored permissions: it may do everything.
    for (name, permissions) in expected["roles"].as_object().unwrap().iter().filter(|role| role.0 != "root") {
        let role = etcd(node, "auth/role/get", &json!({ "role": name }));
        assert_eq!(list(&role["perm"]).len(), list(permissions).len(), "{role}");
        for (found, expected) in list(&role["perm"]).iter().zip(list(permissions)) {
            assert_eq!(expected["permType"], found["permType"].as_str().unwrap_or("READ"), "{role}");
            assert_eq!(found["key"], base64(&expected["key"]), "{role}");
            assert_eq!(found["range_end"], base64(&expected["range_end"]), "{role}");
        }
    }
    assert_eq!(node.get("/clients").ok()["clients"], expected["clients"]);
}

/// Enables authentication, without which no password is checked.
fn assert_passwords(node: &Node, expected: &Value) {
    // Authentication requires the user `root`, which the samples from 0.1.3 on do not have.
    if expected["users"]["root"].is_null() {
        etcd(node, "auth/user/add", &json!({ "name": "root", "password": "root-password" }));
        etcd(node, "auth/user/grant", &json!({ "user": "root", "role": "root" }));
    }
    etcd(node, "auth/enable", &json!({}));
    for (name, user) in expected["users"].as_object().unwrap() {
        let reply = etcd(node, "auth/authenticate", &json!({ "name": name, "password": user["password"] }));
        assert!(reply["token"].is_string(), "{reply}");
    }
    let refused = node.post("/v3/auth/authenticate", &json!({ "name": "alice", "password": "wrong" }));
    assert_eq!(refused.status, 400, "{refused:?}");
}

fn outstanding_tickets(expected: &Value) -> Value {
    let ticket = &expected["join_ticket"];
    json!([{ "id": ticket["id"], "expires_at_ms": ticket["expires_at_ms"], "uses_left": ticket["uses"] }])
}

/// A node lists the join ticket until the date on which it expires.
fn assert_ticket_is_listed_until_it_expires(node: &Node, expected: &Value) {
    let expires_at_ms = u128::from(number(&expected["join_ticket"]["expires_at_ms"]));
    let is_valid = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() < expires_at_ms;
    let was_valid = is_valid();
    let listed = node.get("/tickets").ok();
    if was_valid == is_valid() {
        assert_eq!(listed["tickets"], if was_valid { outstanding_tickets(expected) } else { json!([]) });
    }
}

/// Reads the state of a stopped node as of a time at which the ticket was valid, whatever the date is.
fn assert_ticket_is_stored(dir: &Path, expected: &Value) {
    let state = store::open(dir, StorageOptions::default(), Arc::default()).unwrap();
    let valid_at_ms = number(&expected["join_ticket"]["expires_at_ms"]) - 1;
    let stored = state.reader().outstanding_tickets(valid_at_ms).unwrap();
    assert_eq!(json!(stored), outstanding_tickets(expected));
}

fn assert_holds(node: &Node, expected: &Value) {
    assert_identity(node, expected);
    assert_history(node, expected);
    assert_compaction(node, expected);
    assert_retry_is_replayed(node, expected);
    assert_leases(node, list(&expected["leases"]));
    // Release 0.1.0 had no users.
    if expected["users"].is_object() {
        assert_access(node, expected);
    }
    assert_ticket_is_listed_until_it_expires(node, expected);
}

/// Writes a key at the revision after `revision`, restarts the node, and reads the key.
fn write_and_restart(node: &mut Node, revision: u64) {
    let written = node.post("/write", &json!({ "put": { "key": "upgraded", "value": "yes" } })).ok();
    assert_eq!(written["revision"], revision + 1);
    assert!(node.terminate().success(), "{}", node.log());
    assert_verifies(&node.dir);
    node.start_serving();
    assert_eq!(node.value("upgraded").as_deref(), Some("yes"));
}

/// A node on an unpacked data directory.
fn unpacked(archive: &str, base: &Path) -> Node {
    let node = Node::new(1, base, &[]).without_id();
    fs::create_dir(&node.dir).unwrap();
    let mut tar = Command::new("tar");
    output_of(tar.args(["--no-same-owner", "-xzf"]).arg(fixture(archive)).arg("-C").arg(&node.dir));
    node
}

fn assert_opens(archive: &str, expected: &Value) {
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked(archive, base.path());
    assert_verifies(&node.dir);

    node.start_serving();
    assert_keys(&node, 0, list(&expected["kvs"]));
    assert_holds(&node, expected);

    write_and_restart(&mut node, number(&expected["revision"]));
    assert_holds(&node, expected);
    if expected["users"].is_object() {
        assert_passwords(&node, expected);
    }
    assert!(node.terminate().success(), "{}", node.log());
    assert_ticket_is_stored(&node.dir, expected);
}

/// From 0.1.3 on, the expected files have times of revisions, but no log indexes or tickets.
fn assert_opens_with_times(archive: &str, expected: &Value) {
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked(archive, base.path());
    assert_verifies(&node.dir);
    // The archive has the ticket that the release wrote.
    let public_key = node.peer().info.public_key;
    let assert_intact = |node: &Node| {
        let status = node.get("/cluster").ok();
        for field in ["node_id", "cluster_id", "cluster_version", "compacted_revision"] {
            assert_eq!(status[field], expected[field], "{field}");
        }
        assert_eq!(node.peer().info.public_key, public_key);
        assert_history(node, expected);
        assert_compaction(node, expected);
        assert_times(node, expected);
        assert_retry_is_replayed(node, expected);
        assert_leases(node, list(&expected["leases"]));
        assert_access(node, expected);
    };

    node.start_serving();
    assert_keys(&node, 0, list(&expected["kvs"]));
    assert_intact(&node);

    write_and_restart(&mut node, number(&expected["revision"]));
    assert_intact(&node);
    assert_passwords(&node, expected);
}

#[test]
fn the_data_directory_of_a_stopped_0_1_5_opens_intact() {
    assert_opens_with_times("0.1.5/data-dir.tar.gz", &expected_of("0.1.5", "expected.json"));
}

#[test]
fn the_data_directory_of_a_killed_0_1_5_opens_intact() {
    assert_opens_with_times("0.1.5/data-dir-killed.tar.gz", &expected_of("0.1.5", "expected-killed.json"));
}

#[test]
fn the_data_directory_of_a_stopped_0_1_6_opens_intact() {
    assert_opens_with_times("0.1.6/data-dir.tar.gz", &expected_of("0.1.6", "expected.json"));
}

#[test]
fn the_data_directory_of_a_killed_0_1_6_opens_intact() {
    assert_opens_with_times("0.1.6/data-dir-killed.tar.gz", &expected_of("0.1.6", "expected-killed.json"));
}

#[test]
fn the_data_directory_of_a_stopped_0_1_7_opens_intact() {
    assert_opens_with_times("0.1.7/data-dir.tar.gz", &expected_of("0.1.7", "expected.json"));
}

#[test]
fn the_data_directory_of_a_killed_0_1_7_opens_intact() {
    assert_opens_with_times("0.1.7/data-dir-killed.tar.gz", &expected_of("0.1.7", "expected-killed.json"));
}

#[test]
fn the_data_directory_of_a_stopped_0_1_8_opens_intact() {
    assert_opens_with_times("0.1.8/data-dir.tar.gz", &expected_of("0.1.8", "expected.json"));
}

#[test]
fn the_data_directory_of_a_killed_0_1_8_opens_intact() {
    assert_opens_with_times("0.1.8/data-dir-killed.tar.gz", &expected_of("0.1.8", "expected-killed.json"));
}

#[test]
fn the_data_directory_of_a_stopped_0_1_9_opens_intact() {
    assert_opens_with_times("0.1.9/data-dir.tar.gz", &expected_of("0.1.9", "expected.json"));
}

#[test]
fn the_data_directory_of_a_killed_0_1_9_opens_intact() {
    assert_opens_with_times("0.1.9/data-dir-killed.tar.gz", &expected_of("0.1.9", "expected-killed.json"));
}

#[test]
fn the_data_directory_of_a_stopped_0_2_0_opens_intact() {
    assert_opens_with_times("0.2.0/data-dir.tar.gz", &expected_of("0.2.0", "expected.json"));
}

#[test]
fn the_data_directory_of_a_killed_0_2_0_opens_intact() {
    assert_opens_with_times("0.2.0/data-dir-killed.tar.gz", &expected_of("0.2.0", "expected-killed.json"));
}

#[test]
fn the_data_directory_of_a_stopped_0_1_4_opens_intact() {
    assert_opens_with_times("0.1.4/data-dir.tar.gz", &expected_of("0.1.4", "expected.json"));
}

#[test]
fn the_data_directory_of_a_killed_0_1_4_opens_intact() {
    assert_opens_with_times("0.1.4/data-dir-killed.tar.gz", &expected_of("0.1.4", "expected-killed.json"));
}

#[test]
fn the_data_directory_of_a_stopped_0_1_3_opens_intact() {
    assert_opens_with_times("0.1.3/data-dir.tar.gz", &expected_of("0.1.3", "expected.json"));
}

#[test]
fn the_data_directory_of_a_killed_0_1_3_opens_intact() {
    assert_opens_with_times("0.1.3/data-dir-killed.tar.gz", &expected_of("0.1.3", "expected-killed.json"));
}

#[tokio::test]
async fn the_data_directory_of_a_stopped_0_1_2_opens_intact() {
    assert_opens("0.1.2/data-dir.tar.gz", &read_json("0.1.2/expected.json"));
}

#[tokio::test]
async fn the_data_directory_of_a_killed_0_1_2_opens_intact() {
    assert_opens("0.1.2/data-dir-killed.tar.gz", &expected_after_kill("0.1.2"));
}

#[tokio::test]
async fn the_data_directory_of_a_stopped_0_1_1_opens_intact() {
    assert_opens("0.1.1/data-dir.tar.gz", &read_json("0.1.1/expected.json"));
}

#[tokio::test]
async fn the_data_directory_of_a_killed_0_1_1_opens_intact() {
    assert_opens("0.1.1/data-dir-killed.tar.gz", &expected_after_kill("0.1.1"));
}

#[tokio::test]
async fn the_data_directory_of_a_stopped_0_1_0_opens_intact() {
    assert_opens("0.1.0/data-dir.tar.gz", &read_json("0.1.0/expected.json"));
}

#[tokio::test]
async fn the_data_directory_of_a_killed_0_1_0_opens_intact() {
    assert_opens("0.1.0/data-dir-killed.tar.gz", &expected_after_kill("0.1.0"));
}

#[tokio::test]
async fn the_offline_tools_recognize_a_data_directory_of_0_1_0() {
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked("0.1.0/data-dir-killed.tar.gz", base.path());
    let dir = node.dir.clone();
    let tool =
        |words: &[&str]| output_of(Command::new(programs::NODE).args(words).arg("--data-dir").arg(&dir));
    let files = || ["metadata.redb", "raft.redb", "state.redb"].map(|name| fs::read(dir.join(name)).unwrap());
    let before = files();
    for (name, end) in
        [("verify", "no corruption found"), ("repair", "nothing to repair"), ("recover", "With --yes")]
    {
        let said = tool(&[name]);
        assert!(said.contains("release 0.1.0 wrote this directory") && said.contains(end), "{said}");
        assert!(!said.contains("CORRUPT") && !said.contains("empty"), "{said}");
        assert!(files() == before, "{name} has changed a file");
    }

    let expected = expected_after_kill("0.1.0");
    let said = tool(&["recover", "--yes"]);
    assert!(said.contains(&format!("revision {} with", expected["revision"])), "{said}");
    assert_verifies(&dir);
    node.start_serving();
    assert_keys(&node, 0, list(&expected["kvs"]));
}
