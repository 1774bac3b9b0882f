//! Replacing a client's token.

use aspen_access::generate_client_token;
use aspen_model::ClusterVersion;
use serde_json::json;

use super::authors::{add_client, await_version, pinned_node};
use crate::support::bearer::{begin, post, read_until, text};
use crate::support::cluster::Cluster;
use crate::support::node::Node;

fn put(node: &Node, token: &str, key: &str) -> u16 {
    post(node.http(), token, "/write", &json!({"put": {"key": key, "value": "v"}})).status
}

fn new_token() -> String {
    generate_client_token().0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_keeps_the_permissions_and_ends_the_old_token_with_its_streams() {
    let mut cluster = Cluster::start(2, &[]).await;
    let (one, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    await_version(other, ClusterVersion::NEWEST);
    let (old, new) = (add_client(other, "web", &json!({"prefixes": ["a"]})), new_token());
    let mut watch = begin(one.http(), &old, "GET", "/watch?key=a", &json!({}));
    read_until(&mut watch, "\nid:");
    let create = json!({"create_request": {"key": text("a")}});
    let mut etcd_watch = begin(other.http(), &old, "POST", "/v3/watch", &create);
    read_until(&mut etcd_watch, "created");

    for _ in 0..2 {
        other.client().admin().rotate_client_token("web", &new).await.unwrap();
    }
    for node in [one, other] {
        assert_eq!([put(node, &old, "a"), put(node, &new, "b"), put(node, &new, "a")], [401, 403, 200]);
        let log_in = |token| node.post("/v3/auth/authenticate", &json!({"name": "web", "password": token}));
        assert_eq!([log_in(&old).status, log_in(&new).status], [400, 200]);
    }
    for stream in [&mut watch, &mut etcd_watch] {
        let rest = read_until(stream, "\r\n0\r\n\r\n");
        assert!(!rest.contains("mod_revision"), "{rest}");
    }
    let audit = one.get("/audit").body;
    assert!(audit.contains(r#""action":"client rotate","detail":"web""#), "{audit}");
    assert!(!audit.contains(&new) && !other.log().contains(&new));

    println!("phase: a member crashes");
    cluster.nodes[0].kill();
    cluster.nodes[0].start_serving();
    assert_eq!([&old, &new].map(|token| put(&cluster.nodes[0], token, "a")), [401, 200]);
}

#[test]
fn a_delayed_or_invalid_rotation_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    await_version(&node, ClusterVersion::NEWEST);
    let [web, admin] = [("web", json!({})), ("admin", json!({"roles": ["root"]}))]
        .map(|(name, rights)| add_client(&node, name, &rights));
    node.aspen("client add laptop");
    let rotate =
        |by: &str, name: &str, body| post(node.http(), by, &format!("/clients/{name}/token"), &body).status;
    let session = |sequence: u64| json!({"id": "7f2c0a54-0b1e-4f57-9d0a-3c1c8f6f2a11", "sequence": sequence});
    let (first, second) = (new_token(), new_token());
    assert_eq!(rotate(&web, "web", json!({"token": first})), 403);

    println!("phase: a copy of the first rotation arrives after the second");
    let delayed = json!({"token": first, "session": session(1)});
    for body in [delayed.clone(), json!({"token": second}), delayed] {
        assert_eq!(rotate(&admin, "web", body), 200);
    }

    println!("phase: invalid rotations");
    node.post("/write", &json!({"put": {"key": "a", "value": ""}, "session": session(2)})).ok();
    for (name, body, status) in [
        ("web", json!({"token": first, "session": session(2)}), 400),
        ("web", json!({"token": admin}), 400),
        ("web", json!({"token": "aspentoken1234"}), 400),
        ("laptop", json!({"token": first}), 400),
        ("none", json!({"token": first}), 404),
    ] {
        assert_eq!(rotate(&admin, name, body.clone()), status, "{name}: {body}");
    }
    assert_eq!([&web, &first, &second].map(|token| put(&node, token, "a")), [401, 401, 200]);

    println!("phase: an administrator replaces its own token");
    assert_eq!(rotate(&admin, "admin", json!({"token": first})), 200);
    assert_eq!([&admin, &first].map(|token| put(&node, token, "a")), [401, 200]);
}

#[tokio::test(flavor = "multi_thread")]
async fn below_version_6_a_rotation_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = pinned_node(dir.path());
    let old = add_client(&node, "web", &json!({}));
    let error = node.client().admin().rotate_client_token("web", &new_token()).await.unwrap_err();
    assert_eq!((error.code(), error.is_outcome_unknown()), ("cluster_version", false));
    assert_eq!(put(&node, &old, "a"), 200);
}
