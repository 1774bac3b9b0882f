//! The authors of revisions: who is named, and who may learn that.

use std::path::Path;

use aspen_model::json::{AuthorsShown, HistoryForm};
use aspen_model::{ClusterVersion, PutRequest, Revision};
use prost::Message;
use serde_json::{Value, json};

use crate::availability::clock_jumps::{add_users, log_in};
use crate::support::bearer::{begin, headers, post, text};
use crate::support::cluster::Cluster;
use crate::support::http::request;
use crate::support::node::Node;
use crate::support::tunnel::Tunnel;
use crate::support::{grpc_call, wait_until};

pub(super) fn await_version(node: &Node, version: ClusterVersion) {
    wait_until("the version has risen", || node.get("/cluster").ok()["cluster_version"] == json!(version));
}

pub(super) fn add_client(node: &Node, name: &str, rights: &Value) -> String {
    let added = node.post("/clients", &json!({"name": name, "token": true, "rights": rights})).ok();
    added["token"].as_str().unwrap().to_owned()
}

/// Starts a node whose setting holds the cluster at version 5.
pub(super) fn pinned_node(dir: &Path) -> Node {
    let settings = dir.join("pin.toml");
    std::fs::write(&settings, "cluster_version_max = 5").unwrap();
    let mut node = Node::new(1, dir, &["--config", settings.to_str().unwrap()]);
    node.start_serving();
    await_version(&node, ClusterVersion::FIFTH);
    node
}

fn put(key: &str) -> Value {
    json!({"put": {"key": key, "value": "v"}})
}

fn describe(author: &Value) -> String {
    let parts = [&author["kind"], &author["name"]].into_iter().filter_map(Value::as_str);
    if author.is_null() { "unknown".to_owned() } else { parts.collect::<Vec<_>>().join(" ") }
}

/// The author of each change under a prefix, as the holder of `token` sees it.
fn authors(node: &Node, token: &str, prefix: &str) -> Vec<String> {
    // With `via`, the node does not take the test's own user for an operator, who may read the audit log.
    let via = if token.is_empty() { "" } else { "via: test\r\n" };
    let (head, body) = (format!("{via}{}", headers(token)), json!({"prefix": prefix}).to_string());
    let page = request(node.http(), "POST", "/history", &head, body.as_bytes()).ok();
    page["changes"].as_array().unwrap().iter().map(|change| describe(&change["author"])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_write_names_its_author_on_every_member() {
    let mut cluster = Cluster::start(2, &[]).await;
    let follower = &cluster.nodes[1 - cluster.leader().await];
    await_version(follower, ClusterVersion::NEWEST);
    let [web, job] = ["web", "job"].map(|name| add_client(follower, name, &json!({})));
    let call = |token: &str, path: &str, body: Value| post(follower.http(), token, path, &body).ok();

    println!("phase: Aspen's API, the gateway, gRPC and a tunnel");
    follower.put("key", "v");
    call(&web, "/write", json!({"put": {"key": "key", "value": "compressed".repeat(1_000)}}));
    call(&job, "/v3/kv/deleterange", json!({"key": text("key")}));
    let message = PutRequest::new("key", "v").encode_to_vec();
    assert_eq!(grpc_call::status(follower, &web, "/etcdserverpb.KV/Put", &message).await, "0");
    let tunnel = Tunnel::open(cluster.dir(), &[&follower.aspen("client add laptop")]);
    post(tunnel.addr, "", "/write", &put("key")).ok();
    post(tunnel.addr, &job, "/write", &put("key")).ok();
    let of_key = ["anonymous", "client web", "client job", "client web", "client laptop", "client job"];

    println!("phase: a lock is taken, a waiter gives up, and the holder's lease is revoked");
    for lease in [1, 2] {
        call("", "/leases", json!({"ttl_s": 600, "lease": lease}));
    }
    call(&web, "/v3/lock/lock", json!({"name": text("lock"), "lease": 1}));
    let waiter =
        begin(follower.http(), &job, "POST", "/v3/lock/lock", &json!({"name": text("lock"), "lease": 2}));
    wait_until("the waiter is queued", || authors(follower, "", "lock").len() == 2);
    drop(waiter);
    wait_until("the waiter has left", || authors(follower, "", "lock").len() == 3);
    call(&web, "/v3/lease/revoke", json!({"ID": 1}));

    println!("phase: a lease expires");
    wait_until("a key has a short lease", || {
        let lease = call(&web, "/leases", json!({"ttl_s": 2}))["lease"].clone();
        let write = json!({"put": {"key": "short", "value": "", "lease": lease}});
        post(follower.http(), &web, "/write", &write).status == 200
    });
    wait_until("the key has expired", || follower.value("short").is_none());

    println!("phase: a member is defragmented and crashes, and another joins");
    drop(tunnel);
    follower.aspen("node compact-files 1");
    cluster.nodes[0].kill();
    cluster.nodes[0].start_serving();
    cluster.join(3).await;
    for node in &cluster.nodes {
        assert_eq!(authors(node, "", "key"), of_key);
        assert_eq!(authors(node, "", "lock"), ["client web", "client job", "client job", "client web"]);
        assert_eq!(authors(node, "", "short"), ["client web", "expiry"]);
    }

    println!("phase: a restore");
    let (node, backup) = (&cluster.nodes[1], cluster.dir().join("backup").display().to_string());
    node.aspen(&format!("backup {backup}"));
    node.aspen(&format!("restore {backup} --replace"));
    assert_eq!(authors(node, "", ""), ["restore"]);
}

#[test]
fn only_readers_of_the_audit_log_learn_the_names_of_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    await_version(&node, ClusterVersion::NEWEST);
    let [namesake, other] = ["ann", "other"].map(|name| add_client(&node, name, &json!({})));
    add_users(&node);
    let (ann, root) = (log_in(&node, "ann"), log_in(&node, "root"));
    for token in [&ann, &namesake, &other, &root] {
        post(node.http(), token, "/write", &put("a")).ok();
    }
    assert_eq!(authors(&node, &root, "a"), ["user ann", "client ann", "client other", "user root"]);
    assert_eq!(authors(&node, &ann, "a"), ["user ann", "hidden", "hidden", "hidden"]);
    assert_eq!(authors(&node, &namesake, "a"), ["hidden", "client ann", "hidden", "hidden"]);

    let get = |token: &str, path: &str| {
        request(node.http(), "GET", path, &format!("via: test\r\n{}", headers(token)), b"")
    };
    let page = get(&ann, "/revision-authors").ok();
    let own = json!({"first": 2, "last": 2, "author": {"kind": "user", "name": "ann"}});
    assert_eq!(page["spans"], json!([own, {"first": 3, "last": 5, "author": {"kind": "hidden"}}]));
    assert_eq!(page["authors"], "own");
    let page = get(&root, "/revision-authors?from=4&to=4").ok();
    assert_eq!(
        page["spans"],
        json!([{"first": 4, "last": 4, "author": {"kind": "client", "name": "other"}}])
    );
    assert_eq!(page["authors"], "all");
    assert_eq!(get("", "/revision-authors").status, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn authors_begin_with_version_6_and_end_with_their_history() {
    let dir = tempfile::tempdir().unwrap();
    let node = pinned_node(dir.path());
    let (client, token) = (node.client(), add_client(&node, "web", &json!({})));
    let form = HistoryForm { prefix: Some(String::new()), ..HistoryForm::default() };
    let all = async || client.revision_authors(Revision(0), Revision(u64::MAX)).await;
    post(node.http(), &token, "/write", &put("key")).ok();
    assert_eq!(client.history(&form).await.unwrap().authors, None);
    assert_eq!(all().await.unwrap_err().code(), "cluster_version");

    println!("phase: the version rises");
    std::fs::write(dir.path().join("pin.toml"), "").unwrap();
    node.signal("HUP");
    wait_until("the upgrade is finalized", || node.post("/upgrade/finalize", &json!({})).status == 200);
    post(node.http(), &token, "/write", &put("key")).ok();
    node.put("key", "v");
    assert_eq!(authors(&node, "", ""), ["unknown", "client web", "anonymous"]);
    assert_eq!(client.history(&form).await.unwrap().authors, Some(AuthorsShown::All));
    let page = all().await.unwrap();
    assert_eq!(
        (page.author(Revision(2)), page.author(Revision(3)).unwrap().to_string()),
        (None, "client web".into())
    );

    println!("phase: a compaction");
    node.aspen("compact 4");
    let page = all().await.unwrap();
    assert_eq!((page.compacted_revision, page.spans.len(), page.author(Revision(3))), (4, 1, None));
}
