//! What clients of etcd count on: watches, leases, locks and users, also while leaders die. The test suites
//! of such clients run in `tests/e2e/etcd-clients/run.sh`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use aspen_client::Watch;
use aspen_model::KeyRange;
use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::http::{Answer, request};
use crate::support::node::Node;
use crate::support::{PATIENCE, bearer, eventually};

/// Calls a method of etcd in its JSON form.
fn call(node: &Node, method: &str, body: &Value) -> Answer {
    request(node.http(), "POST", &format!("/v3/{method}"), "", body.to_string().as_bytes())
}

/// The text and the code of an error.
fn refusal(answer: &Answer) -> (String, u64) {
    let body = answer.json();
    (body["message"].as_str().unwrap_or_default().to_owned(), body["code"].as_u64().unwrap_or(0))
}

fn text(text: &str) -> Value {
    BASE64.encode(text.as_bytes()).into()
}

/// The values that a watch tells until the last one.
async fn told(watch: &mut Watch, last: &str) -> Vec<String> {
    let mut values = Vec::new();
    while values.last().is_none_or(|value| value != last) {
        let changes = tokio::time::timeout(PATIENCE, watch.next()).await;
        let changes = changes.unwrap_or_else(|_| panic!("nothing follows {:?}", values.last())).unwrap();
        let kvs = changes.events.into_iter().filter_map(|event| event.kv);
        values.extend(kvs.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()));
    }
    values
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_tell_every_write_once_and_in_order_while_leaders_die() {
    let mut cluster = Cluster::start(3, &[]).await;
    let client = cluster.client();
    let first = client.put("w/0", "begin").await.unwrap().revision;
    let mut watch = client.watch(&KeyRange::prefix("w/"), Some(first.into())).unwrap();
    // It goes on at another member whenever its own dies.
    let watching = tokio::spawn(async move { told(&mut watch, "end").await });
    let mut expected = vec!["begin".to_owned()];
    for round in 0..4 {
        for write in 0..50 {
            let value = format!("{round}/{write}");
            client.put(format!("w/{}", write % 7), value.clone()).await.unwrap();
            expected.push(value);
        }
        let leader = cluster.leader().await;
        cluster.nodes[leader].kill();
        client.put("w/0", format!("{round} without a leader")).await.unwrap();
        expected.push(format!("{round} without a leader"));
        cluster.nodes[leader].start();
    }
    client.put("w/0", "end").await.unwrap();
    expected.push("end".to_owned());
    assert_eq!(watching.await.unwrap(), expected);
    for node in &cluster.nodes {
        let mut watch = node.client().watch(&KeyRange::prefix("w/"), Some(first.into())).unwrap();
        assert_eq!(told(&mut watch, "end").await, expected, "through node {}", node.id);
    }
}

/// Takes a lock as `aspen lock` does, so that its lease is renewed only while `lost` is awaited.
async fn hold(client: &aspen_client::KvClient, name: &str, ttl_s: u64) -> aspen_client::Held {
    let (value, mut lease) = (bytes::Bytes::new(), None);
    let held =
        client.hold_or_resume(name.as_bytes(), &value, ttl_s, &mut lease, std::future::pending()).await;
    held.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_outlives_leaders_while_it_is_renewed_and_ends_soon_when_it_is_not() {
    let mut cluster = Cluster::start(3, &[]).await;
    let client = cluster.client();
    let ttl = Duration::from_secs(6);
    let mut held = hold(&client, "office", ttl.as_secs()).await;
    let key = held.key.clone();
    let (kills_are_over, after_kills) = tokio::sync::oneshot::channel();
    let keeps = tokio::spawn(async move {
        let renewed_long_enough = async {
            after_kills.await.unwrap();
            tokio::time::sleep(ttl).await;
        };
        tokio::select! {
            lost = held.lost() => panic!("the lease was not kept: {lost:?}"),
            () = renewed_long_enough => Instant::now(),
        }
    });
    for _ in 0..2 {
        let leader = cluster.leader().await;
        cluster.nodes[leader].kill();
        assert!(client.get(&key).await.unwrap().is_some(), "the next leader begins its time anew");
        // Otherwise the next kill would leave no majority until this node has started.
        cluster.nodes[leader].start_serving();
    }
    kills_are_over.send(()).ok();
    let given_up_at = keeps.await.unwrap();
    assert!(client.get(&key).await.unwrap().is_some());
    eventually("the key ends with its lease", async || client.get(&key).await.unwrap().is_none()).await;
    let lived = given_up_at.elapsed();
    // It was renewed up to a third of its time before.
    assert!(lived >= ttl * 2 / 3, "it ended after {lived:?}");
    assert!(lived <= ttl + Duration::from_secs(5), "it ended after {lived:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_passes_on_when_its_holder_lets_go_or_is_gone() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let first = client.lock("lock", 60).await.unwrap();
    let second = {
        let client = client.clone();
        tokio::spawn(async move { hold(&client, "lock", 2).await })
    };
    eventually("two stand in the queue", async || {
        client.range(KeyRange::prefix("lock/")).await.unwrap().range.kvs.len() == 2
    })
    .await;
    assert!(!second.is_finished());
    first.release().await.unwrap();
    let second = second.await.unwrap();
    // Nobody renews its lease.
    let third = tokio::time::timeout(PATIENCE, client.lock("lock", 60)).await;
    assert!(third.expect("the lock passes on").unwrap().token() > second.created);
    assert_eq!(client.get(&second.key).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_shows_its_own_clients_what_they_have_written_also_from_its_own_state() {
    let cluster = Cluster::start(3, &[]).await;
    for round in 0..40 {
        let (node, other) = (&cluster.nodes[round % 3], &cluster.nodes[(round + 1) % 3]);
        let value = text(&round.to_string());
        call(node, "kv/put", &json!({ "key": text("k"), "value": value })).ok();
        let read = call(node, "kv/range", &json!({ "key": text("k"), "serializable": true })).ok();
        assert_eq!(read["kvs"][0]["value"], value, "through node {}", node.id);
        // Changes of roles stop no writes while nobody needs a role.
        call(other, "auth/role/add", &json!({ "name": round.to_string() })).ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_are_answered_as_etcd_answers_them() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let expect = |method, body: Value, text: &str, code| {
        let answer = call(node, method, &body);
        assert_eq!(refusal(&answer), (format!("etcdserver: {text}"), code), "{method} {body}");
    };
    expect("kv/put", json!({}), "key is not provided", 3);
    expect("kv/put", json!({"key": text("a"), "lease": 7}), "requested lease not found", 5);
    expect("kv/put", json!({"key": text("a"), "ignore_value": true}), "key not found", 3);
    expect(
        "kv/range",
        json!({"key": text("a"), "revision": 99}),
        "mvcc: required revision is a future revision",
        11,
    );
    expect("lease/grant", json!({"TTL": i64::MAX}), "too large lease TTL", 11);
    expect("lease/revoke", json!({"ID": 9}), "requested lease not found", 5);
    let put = json!({"request_put": {"key": text("a")}});
    expect("kv/txn", json!({"success": [put, put]}), "duplicate key given in txn request", 3);
    let mut nested = json!({"success": []});
    for _ in 0..100 {
        nested = json!({"success": [{"request_txn": nested}]});
    }
    assert!([200, 400].contains(&call(node, "kv/txn", &nested).status), "it is answered");
    assert_eq!(call(node, "lease/grant", &json!({"TTL": -5})).ok()["TTL"], "2");
    assert_eq!(call(node, "lease/keepalive", &json!({"ID": 9})).ok()["result"]["TTL"], Value::Null);
    let reversed = json!({"key": text("b"), "range_end": text("a")});
    assert_eq!(call(node, "kv/range", &reversed).ok().get("kvs"), None);
    let password = "x".repeat(1024 * 1024);
    assert_eq!(call(node, "auth/user/add", &json!({"name": "ann", "password": password})).status, 400);
    let added = call(node, "cluster/member/add", &json!({"peerURLs": ["http://192.0.2.1:2380"]}));
    assert!(refusal(&added).0.contains("aspen ticket new"), "{added:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_have_their_rights_whatever_they_speak_until_they_are_removed() {
    let cluster = Cluster::start(3, &[]).await;
    let node = &cluster.nodes[0];
    for (method, body) in [
        ("auth/user/add", json!({"name": "root", "password": "r"})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/user/add", json!({"name": "ann", "password": "a"})),
        ("auth/role/add", json!({"name": "reader"})),
        (
            "auth/role/grant",
            json!({"name": "reader", "perm": {"permType": "READ", "key": text("a"), "range_end": text("b")}}),
        ),
        ("auth/user/grant", json!({"user": "ann", "role": "reader"})),
        ("kv/put", json!({"key": text("a1"), "value": text("1")})),
        ("auth/enable", json!({})),
    ] {
        call(node, method, &body).ok();
    }
    let login = |node: &Node, name: &str, password: &str| {
        call(node, "auth/authenticate", &json!({"name": name, "password": password}))
    };
    assert_eq!(login(node, "ann", "b").status, 400);
    let token = login(&cluster.nodes[1], "ann", "a").ok()["token"].as_str().unwrap().to_owned();
    let root = login(node, "root", "r").ok()["token"].as_str().unwrap().to_owned();
    let send = |node: &Node, path: &str, token: &str, body: Value| {
        let headers = format!("authorization: {token}\r\ncontent-type: application/json\r\n");
        request(node.http(), "POST", path, &headers, body.to_string().as_bytes()).status
    };
    let (read, write) = (json!({"get": {"key": "a1"}}), json!({"put": {"key": "a1", "value": "2"}}));
    for node in &cluster.nodes {
        assert_eq!(send(node, "/v3/kv/range", &token, json!({"key": text("a1")})), 200);
        assert_eq!(send(node, "/v3/kv/range", &token, json!({"key": text("c")})), 403);
        assert_eq!(send(node, "/v3/kv/put", &token, json!({"key": text("a1")})), 403);
        assert_eq!(send(node, "/read", &format!("Bearer {token}"), read.clone()), 200);
        assert_eq!(send(node, "/write", &format!("Bearer {token}"), write.clone()), 403);
        assert_eq!(node.post("/read", &read).status, 401, "without a token");
    }
    assert_eq!(
        send(node, "/v3/auth/user/delete", &root, json!({"name": "root"})),
        400,
        "the last administrator"
    );
    assert_eq!(send(node, "/v3/auth/user/delete", &root, json!({"name": "ann"})), 200);
    eventually("nobody serves a user who was removed", async || {
        cluster.nodes.iter().all(|node| send(node, "/v3/kv/range", &token, json!({"key": text("a1")})) == 401)
    })
    .await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_of_a_node_is_the_password_of_its_first_administrator() {
    const TOKEN: &str = "0123456789abcdef";
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, TOKEN).unwrap();
    std::fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let mut node = Node::new(1, dir.path(), &["--http-token-file", file.to_str().unwrap()]);
    node.start();
    let log_in = |password| call(&node, "auth/authenticate", &json!({"name": "root", "password": password}));
    eventually("it takes its token", async || log_in(TOKEN).status == 200).await;
    assert_ne!(log_in("0123456789abcdeg").status, 200);
    let token = log_in(TOKEN).ok()["token"].as_str().unwrap().to_owned();
    let add = |headers: &str| {
        let user = json!({"name": "root", "password": "r"}).to_string();
        request(node.http(), "POST", "/v3/auth/user/add", headers, user.as_bytes()).status
    };
    assert_eq!(add("content-type: application/json\r\n"), 400);
    assert_eq!(add(&format!("authorization: {token}\r\ncontent-type: application/json\r\n")), 200);
}

#[test]
fn a_put_right_after_the_first_start_waits_for_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &["--bootstrap", "manual"]);
    node.start();
    let put = json!({ "key": text("key") });
    assert_eq!(refusal(&call(&node, "kv/put", &put)).0, "etcdserver: no leader", "the wait has an end");

    let mut early = bearer::begin(node.http(), "", "POST", "/v3/kv/put", &put);
    node.post("/init", &json!({})).ok();
    bearer::read_until(&mut early, r#""revision":"2""#);
}

#[test]
fn a_refused_grpc_call_is_counted_as_a_failure() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let (route, without_key) = ("/etcdserverpb.KV/Put", [0; 5]);
    assert_eq!(request(node.http(), "POST", route, "", &without_key).status, 200);
    assert_eq!(node.figure(&format!(r#"aspen_http_requests_total{{route="{route}",status="400"}}"#)), 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_liveness_probe_of_etcd_passes_without_a_quorum() {
    let mut cluster = Cluster::start(2, &[]).await;
    cluster.nodes[1].kill();
    let survivor = &cluster.nodes[0];
    eventually("the survivor misses its quorum", async || survivor.get("/health").status == 503).await;
    assert_eq!(survivor.get("/health?exclude=NOSPACE&serializable=true").ok()["health"], "true");
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_are_listed_by_expiry_and_a_watch_from_a_negative_revision_is_refused() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    for (id, ttl_s) in [(2, 9_000_000_000_u64), (3, 600), (1, 600)] {
        call(node, "lease/grant", &json!({"ID": id, "TTL": ttl_s})).ok();
        // A new leader restarts the time of all leases once, at the latest before it renews one.
        call(node, "lease/keepalive", &json!({"ID": id})).ok();
    }
    let listed = call(node, "lease/leases", &json!({})).ok();
    assert_eq!(listed["leases"], json!([{"ID": "3"}, {"ID": "1"}, {"ID": "2"}]));

    let create = json!({"create_request": {"key": text("key"), "start_revision": -1}});
    bearer::read_until(
        &mut bearer::begin(node.http(), "", "POST", "/v3/watch", &create),
        "has been compacted",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hash_is_reported_under_the_revision_that_was_hashed_while_keys_are_written() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let writer = tokio::spawn(async move {
        for write in 0..1_000 {
            client.put(format!("k/{write}"), "value").await.unwrap();
        }
    });
    let hash = |body: &Value| call(&cluster.nodes[0], "maintenance/hashkv", body).ok();
    let mut hashes = vec![hash(&json!({}))];
    while !writer.is_finished() {
        hashes.push(hash(&json!({})));
    }
    writer.await.unwrap();
    hashes.push(hash(&json!({})));
    assert_eq!(hashes[hashes.len() - 1]["hash_revision"], "1001");
    for found in &hashes {
        assert_eq!(found["hash_revision"], found["header"]["revision"], "{found}");
    }
    let middle = &hashes[hashes.len() / 2];
    assert_eq!(hash(&json!({"revision": middle["header"]["revision"]}))["hash"], middle["hash"]);
}
