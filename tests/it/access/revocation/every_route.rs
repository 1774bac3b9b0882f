//! Every route of both APIs, on a member that has not applied a revocation.
//!
//! The routes come from the node itself, so a new one is tested without an edit here. The lists name the
//! exceptions.

use std::io::{BufRead, BufReader, Write};

use aspen_model::messages::v3electionpb::{LeaderKey, ResignRequest};
use aspen_model::{CompactionRequest, PutRequest, TxnRequest};
use prost::Message;
use serde_json::json;

use super::Guarded;
use crate::availability::lagging_member::{stop_entries, three};
use crate::support::bearer::{headers, post, text};
use crate::support::grpc_call;
use crate::support::http::{connect, request};
use crate::support::node::Node;

/// Probes and metrics never wait for the leader. They refuse a sender once the member knows of the
/// revocation.
const PROBES: [&str; 4] = ["/health", "/activity", "/metrics", "/iroh-metrics"];

/// What a user without any role may call, beside the probes.
const FOR_EVERY_USER: [&str; 25] = [
    "GET /cluster",
    "GET /doctor",
    "GET /nodes/{id}",
    "GET /nodes/{id}/activity",
    "GET /peers",
    "GET /readable-prefixes",
    "GET /whoami",
    "GET /revision",
    "GET /revision-authors",
    "GET /revision-times",
    "GET /leases",
    "POST /leases",
    "GET /leases/{id}",
    "DELETE /leases/{id}",
    "POST /leases/{id}/renew",
    "GRPC /etcdserverpb.Auth/AuthStatus",
    "GRPC /etcdserverpb.Cluster/MemberList",
    "GRPC /etcdserverpb.Lease/LeaseGrant",
    "GRPC /etcdserverpb.Lease/LeaseKeepAlive",
    "GRPC /etcdserverpb.Lease/LeaseLeases",
    "GRPC /etcdserverpb.Lease/LeaseRevoke",
    "GRPC /etcdserverpb.Lease/LeaseTimeToLive",
    "GRPC /etcdserverpb.Maintenance/Alarm",
    "GRPC /etcdserverpb.Maintenance/Status",
    "GRPC /etcdserverpb.Watch/Watch",
];

/// Each route that takes a token, as a method and a path. Another test compares the OpenAPI description with
/// the router.
fn routes(node: &Node) -> Vec<String> {
    let mut routes = Vec::new();
    for (path, operations) in node.get("/openapi.json").ok()["paths"].as_object().unwrap() {
        let guarded = operations.as_object().unwrap().iter().filter(|(_, it)| it["security"] != json!([]));
        routes.extend(guarded.map(|(method, _)| format!("{} {path}", method.to_uppercase())));
    }
    for path in aspen_api::etcd_paths() {
        let is_open = path.starts_with("/grpc.health.") || path.to_lowercase().ends_with("/authenticate");
        if !path.starts_with("/v3beta/") && !is_open {
            routes.push(format!("{} {path}", if path.starts_with("/v3/") { "POST" } else { "GRPC" }));
        }
    }
    routes.sort();
    routes
}

fn is_probe(route: &str) -> bool {
    PROBES.contains(&route.split_once(' ').unwrap().1)
}

/// Calls a route, and returns its status unless that refuses the sender.
async fn served(node: &Node, token: &str, route: &str) -> Option<String> {
    let (status, refusals) = match route.split_once(' ').unwrap() {
        ("GRPC", path) => (grpc_status(node, token, path).await, ["16", "7"]),
        (method, path) => (http_status(node, token, method, path), ["401", "403"]),
    };
    (!refusals.contains(&&*status)).then(|| format!("{route}: {status}"))
}

fn http_status(node: &Node, token: &str, method: &str, path: &str) -> String {
    let key = json!({"key": text("a")});
    let body = match path {
        "/read" => json!({"get": {"key": "a"}}),
        "/write" => json!({"put": {"key": "a", "value": ""}}),
        "/top" | "/du" => json!({"prefix": "a"}),
        "/leases" => json!({"ttl_s": 60}),
        "/v3/kv/compaction" => json!({"revision": 1}),
        "/v3/kv/txn" => json!({"success": [{"request_put": key}]}),
        "/v3/election/proclaim" | "/v3/election/resign" => json!({"leader": key}),
        _ => key,
    };
    let query = if ["/watch", "/value"].contains(&path) { "?key=a" } else { "" };
    let (path, body) = (path.replace("{id}", "3").replace(['{', '}'], ""), body.to_string());
    // With `via`, the node does not take the test's own user for an operator.
    let head = format!("host: localhost\r\nvia: test\r\n{}content-length: {}", headers(token), body.len());
    let (mut stream, mut line) = (connect(node.http()), String::new());
    stream.write_all(format!("{method} {path}{query} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()).unwrap();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line.split(' ').nth(1).unwrap().to_owned()
}

async fn grpc_status(node: &Node, token: &str, path: &str) -> String {
    let put = PutRequest::new("a", "");
    let message = match path.rsplit_once('/').unwrap().1 {
        // All of these have the key as their first field.
        "Range" | "RangeStream" | "Put" | "DeleteRange" | "Unlock" => put.encode_to_vec(),
        "Txn" => TxnRequest { success: vec![put.into()], ..TxnRequest::default() }.encode_to_vec(),
        "Compact" => CompactionRequest { revision: 1, physical: false }.encode_to_vec(),
        "Proclaim" | "Resign" => {
            ResignRequest { leader: Some(LeaderKey { key: put.key, ..LeaderKey::default() }) }.encode_to_vec()
        }
        _ => Vec::new(),
    };
    grpc_call::status(node, token, path, &message).await
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_member_refuses_a_revoked_administrator_on_every_route() {
    let Some((disk, cluster)) = three("lagging_member_refuses_a_revoked_administrator").await else { return };
    stop_entries(&disk, &cluster.nodes[2]);
    let guarded = Guarded::on(cluster);
    let (leader, member) = (&guarded.cluster.nodes[0], &guarded.cluster.nodes[2]);
    let (routes, applied) = (routes(leader), member.status().await.applied_index);
    // A linearizable read brings the member the leader's permissions.
    let inform = || post(member.http(), &guarded.root, "/read", &json!({"get": {"key": "a"}})).ok();
    let mut allowed = Vec::new();

    println!("phase: authentication was turned on");
    allowed.extend(served(member, "none", "POST /v3/auth/user/list").await);

    println!("phase: a client is revoked right before each call");
    for route in &routes {
        let added = leader
            .post("/clients", &json!({"name": "former", "rights": {"roles": ["root"]}, "token": true}))
            .ok();
        let token = added["token"].as_str().unwrap();
        request(member.http(), "GET", "/peers", &headers(token), b"").ok();
        request(leader.http(), "DELETE", "/clients/former", "", b"").ok();
        if is_probe(route) {
            inform();
        }
        allowed.extend(served(member, token, route).await);
    }
    assert!(allowed.is_empty(), "a revoked client was not refused: {allowed:#?}");
    assert_eq!(member.status().await.applied_index, applied, "it has applied none of this");
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_member_refuses_a_user_who_lost_the_role_root() {
    let Some((disk, cluster)) = three("lagging_member_refuses_a_user_who_lost").await else { return };
    stop_entries(&disk, &cluster.nodes[2]);
    let guarded = Guarded::on(cluster);
    let (leader, member) = (&guarded.cluster.nodes[0], &guarded.cluster.nodes[2]);
    let (routes, applied) = (routes(leader), member.status().await.applied_index);
    // A linearizable read brings the member the leader's permissions.
    let inform = || post(member.http(), &guarded.root, "/read", &json!({"get": {"key": "a"}})).ok();
    let mut allowed = Vec::new();

    println!("phase: a user loses the role root right before each call");
    guarded.revoke();
    let promote = || {
        guarded.administer("auth/user/grant", &json!({"user": "ann", "role": "root"}));
        inform()
    };
    for route in &routes {
        if !is_probe(route) && !route.contains("/v3/") && !FOR_EVERY_USER.contains(&&**route) {
            promote();
            guarded.administer("auth/user/revoke", &json!({"name": "ann", "role": "root"}));
            allowed.extend(served(member, &guarded.ann, route).await);
        }
    }
    assert!(allowed.is_empty(), "a user without a role was not refused: {allowed:#?}");
    for route in FOR_EVERY_USER {
        assert!(served(leader, &guarded.ann, route).await.is_some(), "{route} needs a role");
    }

    println!("phase: a deleted user cannot log in");
    guarded.administer("auth/user/delete", &json!({"name": "ann"}));
    let login = member.post("/v3/auth/authenticate", &json!({"name": "ann", "password": "a"}));
    assert!(login.body.contains("authentication failed"), "{login:?}");
    assert_eq!(member.status().await.applied_index, applied, "it has applied none of this");
}
