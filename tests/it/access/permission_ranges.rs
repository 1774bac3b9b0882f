//! The key ranges that a permission may have, and the prefixes that a client may read.

use serde_json::{Value, json};

use crate::support::bearer::{headers, post, text};
use crate::support::cluster::Cluster;
use crate::support::http::request;
use crate::support::node::Node;

fn grant(node: &Node, key: &str, range_end: &str) -> (u16, Value) {
    let perm = json!({"permType": "READ", "key": text(key), "range_end": text(range_end)});
    let answer = node.post("/v3/auth/role/grant", &json!({"name": "app", "perm": perm}));
    (answer.status, answer.json()["message"].clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permission_for_a_range_without_keys_is_refused_as_etcd_refuses_it() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    node.post("/v3/auth/role/add", &json!({"name": "app"})).ok();
    for (key, range_end) in [("b", "a"), ("b", "b"), ("ba", "b")] {
        assert_eq!(grant(node, key, range_end), (400, json!("etcdserver: invalid auth management")));
    }
    for (key, range_end) in [("a", "b"), ("b", ""), ("c", "\0"), ("", "\0")] {
        assert_eq!(grant(node, key, range_end).0, 200, "{key:?} to {range_end:?}");
    }
    let role = node.post("/v3/auth/role/get", &json!({"role": "app"})).ok();
    assert_eq!(role["perm"].as_array().unwrap().len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_learns_the_prefixes_that_it_and_its_roles_may_read() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    node.post("/v3/auth/role/add", &json!({"name": "app"})).ok();
    grant(node, "app/", "app0");
    grant(node, "one-key", "");
    let rights = json!({"roles": ["app"], "prefixes": ["builds/old/", "builds/"]});
    let added =
        post(node.http(), "", "/clients", &json!({"name": "ci", "token": true, "rights": rights})).ok();
    let prefixes = |token| request(node.http(), "GET", "/readable-prefixes", &headers(token), b"").ok();
    assert_eq!(
        prefixes(added["token"].as_str().unwrap()),
        json!({"prefixes": [text("app/"), text("builds/")]})
    );
    assert_eq!(prefixes(""), json!({"prefixes": [""]}));
}
