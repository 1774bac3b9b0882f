//! Changing a client's permissions in place.

use aspen_model::ClusterVersion;
use serde_json::{Value, json};

use super::authors::{add_client, await_version};
use crate::support::bearer::{begin, post, read_until, text};
use crate::support::cluster::Cluster;
use crate::support::node::Node;

/// Returns the statuses of a read and of a write of `key`.
fn tries(node: &Node, token: &str, key: &str) -> [u16; 2] {
    [("/read", json!({"get": {"key": key}})), ("/write", json!({"put": {"key": key, "value": "v"}}))]
        .map(|(path, body)| post(node.http(), token, path, &body).status)
}

fn rights(node: &Node) -> Value {
    node.get("/clients").ok()["clients"][0]["rights"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_keeps_the_token_and_applies_at_once_to_open_watches() {
    let mut cluster = Cluster::start(2, &[]).await;
    let (one, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    await_version(other, ClusterVersion::NEWEST);
    let token = add_client(one, "web", &json!({"prefixes": ["own/"]}));
    assert_eq!(tries(other, &token, "b"), [403, 403]);

    one.aspen("client change web --add-read-prefix b");
    assert_eq!([tries(other, &token, "b"), tries(other, &token, "own/")], [[200, 403], [200, 200]]);
    let mut watch = begin(one.http(), &token, "GET", "/watch?key=b", &json!({}));
    read_until(&mut watch, "\nid:");
    let create = json!({"create_request": {"key": text("b")}});
    let mut etcd_watch = begin(other.http(), &token, "POST", "/v3/watch", &create);
    read_until(&mut etcd_watch, "created");
    let mut kept_watch = begin(other.http(), &token, "GET", "/watch?key=own/", &json!({}));
    read_until(&mut kept_watch, "\nid:");

    other.aspen("client change web --remove-prefix b");
    one.put("b", "secret");
    one.put("own/", "still watched");
    for stream in [&mut watch, &mut etcd_watch] {
        let rest = read_until(stream, "permission");
        assert!(!rest.contains("mod_revision"), "{rest}");
    }
    read_until(&mut kept_watch, "still watched");
    let audit = one.get("/audit").body;
    assert!(audit.contains(r#""action":"client change","detail":"web: remove prefix b""#), "{audit}");

    cluster.nodes[0].kill();
    cluster.nodes[0].start_serving();
    assert_eq!(["b", "own/"].map(|key| tries(&cluster.nodes[0], &token, key)), [[403, 403], [200, 200]]);
}

#[test]
fn a_refused_or_repeated_change_changes_nothing_and_the_last_removal_leaves_no_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    await_version(&node, ClusterVersion::NEWEST);
    let token = add_client(&node, "web", &json!({"prefixes": ["a"]}));
    let change = |body: Value| node.post("/clients/web/rights", &body).status;
    let before = rights(&node);
    let many = Vec::from_iter((0..16).map(|number| number.to_string()));
    for (body, status) in [
        (json!({"remove": {"prefixes": ["typo"]}, "add": {"prefixes": ["b"]}}), 400),
        (json!({"add": {"prefixes": ["b"], "roles": ["missing"]}}), 404),
        (json!({"add": {"prefixes": many}}), 400),
        (json!({}), 400),
    ] {
        assert_eq!((change(body.clone()), rights(&node)), (status, before.clone()), "{body}");
    }
    let typo = node.post("/clients/web/rights", &json!({"remove": {"prefixes": ["typo"]}}));
    assert!(typo.body.contains("'typo'"), "{typo:?}");
    let promotion = json!({"add": {"roles": ["root"]}});
    assert_eq!(post(node.http(), &token, "/clients/web/rights", &promotion).status, 403);

    let session = json!({"id": "8c8c7cf4-6ac2-4c3e-9a8b-0d7a0f1f6f11", "sequence": 1});
    let delayed = json!({"add": {"prefixes": ["b"]}, "session": session});
    assert_eq!(change(delayed.clone()), 200);
    assert_eq!(change(json!({"remove": {"prefixes": ["a", "b"]}})), 200);
    assert_eq!(change(delayed), 200);
    assert_eq!(["a", "b", "c"].map(|key| tries(&node, &token, key)), [[403, 403]; 3]);
    assert!(node.aspen("client show web").ends_with("no keys"));
}

#[test]
fn a_change_needs_cluster_version_7_and_a_prefix_to_read_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]).with_env("ASPEN_CLUSTER_VERSION_MAX", "6");
    node.start_serving();
    await_version(&node, ClusterVersion::SIXTH);
    let token = add_client(&node, "web", &json!({"read_prefixes": ["a"]}));
    let refused = node.post("/clients/web/rights", &json!({"add": {"prefixes": ["a"]}}));
    assert!(refused.status == 409 && refused.body.contains("version 7"), "{refused:?}");
    assert_eq!([tries(&node, &token, "a"), tries(&node, &token, "b")], [[200, 403], [403, 403]]);
}
