//! Behaviour that programs rely on, and that the examples of the baseline do not show.

use serde_json::{Value, json};

use crate::support::bearer::post;
use crate::support::node::Node;
use crate::support::tunnel::{Tunnel, aspen};
use crate::support::wait_until;

#[test]
fn revision_zero_is_empty_until_it_is_compacted_and_compaction_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    node.put("a", "1");
    node.put("b", "2");
    let compact = |revision: u64| node.post("/write", &json!({"compact": {"revision": revision}}));
    let done = json!({"revision": 3, "succeeded": true, "results": [], "replayed": false});
    let at_zero = json!({"range": {}, "revision": 0});

    println!("phase: nothing is compacted");
    assert_eq!(compact(0).ok(), done);
    assert_eq!(node.post("/read", &at_zero).ok(), json!({"revision": 3, "kvs": [], "more": false}));
    assert_eq!(node.aspen("--json range --rev 0"), "[]");
    let mut get = aspen(dir.path());
    let get =
        get.args(["--addr", &node.http().to_string(), "--json", "get", "a", "--rev", "0"]).output().unwrap();
    let complaint: Value = serde_json::from_slice(&get.stderr).unwrap();
    assert_eq!((get.status.code(), &complaint["error"]["code"]), (Some(1), &json!("no_such_key")));

    println!("phase: the same and older revisions are compacted again");
    for revision in [3, 3, 2, 0] {
        assert_eq!(compact(revision).ok(), done, "revision {revision}");
    }
    assert_eq!(node.get("/cluster").ok()["compacted_revision"], 3);
    assert_eq!(
        serde_json::from_str::<Value>(&node.aspen("--json compact 2")).unwrap(),
        json!({"revision": 3, "succeeded": true, "results": [], "replayed": false, "compacted_revision": 2})
    );
    assert_eq!(
        node.post("/read", &at_zero).json()["error"]["details"],
        json!({"requested": 0, "compacted": 3})
    );
    assert_eq!(compact(4).json()["error"]["code"], "future_revision");
    assert_eq!(node.post("/v3/kv/compaction", &json!({"revision": 3})).status, 400, "etcd refuses it");
}

#[test]
fn a_transaction_of_the_command_line_says_that_a_delete_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    node.put("a/1", "");
    let file = dir.path().join("txn.json");
    std::fs::write(&file, r#"{"success": [{"delete_prefix": {"prefix": "a/"}}]}"#).unwrap();
    let reply: Value = serde_json::from_str(&node.aspen(&format!("--json txn {}", file.display()))).unwrap();
    assert_eq!(reply["results"], json!([{"delete": {"deleted": 1, "more": false}}]));
}

#[test]
fn log_filters_select_the_lines_of_a_running_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &["--log-filter", "warn,aspen=debug"]);
    node.start_serving();
    let request = |id: &str| {
        crate::support::http::request(node.http(), "GET", "/livez", &format!("x-request-id: {id}\r\n"), b"")
            .ok();
    };
    let set_filter = |filter: &str| {
        assert_eq!(node.post("/nodes/1/log-filter", &json!({"filter": filter})).ok()["filter"], filter);
    };
    request("as-configured");
    set_filter("aspen_api::middleware=off,aspen=debug");
    request("hidden");
    set_filter("warn,aspen_api::middleware=debug");
    request("as-changed");
    wait_until("the last request is logged", || node.log().contains("as-changed"));
    assert!(node.log().contains("as-configured") && !node.log().contains("hidden"));
}

#[test]
fn reads_and_writes_over_iroh_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let tunnel = Tunnel::open(&dir.path().join("home"), &[&node.aspen("client add app")]);
    node.put("not over iroh", "");
    for (path, body, status) in [
        ("/write", json!({"put": {"key": "a", "value": "1"}}), 200),
        ("/v3/kv/put", json!({"key": "YQ=="}), 200),
        ("/read", json!({"get": {"key": "a"}}), 200),
        ("/read", json!({"get": {"key": "a"}, "revision": 99}), 400),
    ] {
        assert_eq!(post(tunnel.addr, "", path, &body).status, status, "{path} {body}");
    }
    let count = |kind, result| {
        node.figure(&format!("aspen_client_requests_total{{kind=\"{kind}\",result=\"{result}\"}}"))
    };
    let counts =
        [count("write", "ok"), count("write", "failed"), count("read", "ok"), count("read", "failed")];
    assert_eq!(counts, [2.0, 0.0, 1.0, 1.0]);
}
