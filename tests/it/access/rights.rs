//! The rights of clients, and tokens that are replaced or revoked.

use std::io::Write;
use std::time::Instant;

use serde_json::json;

use super::{REVOKED_WITHIN, get, put, watch, write_secret};
use crate::support::bearer::{begin, headers, post, read_until, text};
use crate::support::cluster::Cluster;
use crate::support::http::{connect, request};
use crate::support::node::Node;
use crate::support::tunnel::Tunnel;
use crate::support::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_tokens_may_do_what_their_rights_allow_with_authentication_off_and_on() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let permission = json!({"permType": "READWRITE", "key": text("a"), "range_end": text("b")});
    node.post("/v3/auth/role/add", &json!({"name": "a"})).ok();
    node.post("/v3/auth/role/grant", &json!({"name": "a", "perm": permission})).ok();
    node.post("/v3/auth/user/add", &json!({"name": "root", "password": "r"})).ok();
    node.post("/v3/auth/user/grant", &json!({"user": "root", "role": "root"})).ok();
    let expected = [
        ("all", "get-a put-a get-z put-z txn-z lease compact"),
        ("reader --read-only", "get-a get-z"),
        ("prefix --prefix a", "get-a put-a lease"),
        ("range --range y zz --read-only", "get-z"),
        ("role --role a", "get-a put-a lease"),
        ("auditor --role root --read-only", "get-a get-z"),
        ("admin --role root", "get-a put-a get-z put-z txn-z lease compact ticket role"),
    ];
    let clients = expected.map(|(client, _)| {
        let tunnel = Tunnel::open(cluster.dir(), &[&node.aspen(&format!("client add key-{client}"))]);
        (tunnel, node.aspen(&format!("client add token-{client} --token")))
    });
    let attempts = [
        ("get-a", "/read", json!({"get": {"key": "a"}})),
        ("put-a", "/v3/kv/put", json!({"key": text("a")})),
        ("get-z", "/v3/kv/range", json!({"key": text("z")})),
        ("put-z", "/write", json!({"put": {"key": "z", "value": ""}})),
        ("txn-z", "/v3/kv/txn", json!({"failure": [{"request_delete_range": {"key": text("z")}}]})),
        ("lease", "/leases", json!({"ttl_s": 60})),
        ("compact", "/v3/kv/compaction", json!({"revision": 1})),
        ("ticket", "/tickets", json!({"ttl_s": 60, "uses": 1})),
        ("role", "/v3/auth/role/grant", json!({"name": "a", "perm": permission})),
    ];
    let allowed = |addr, token: &str| {
        let is_allowed = |(_, path, body): &&(&str, &str, _)| match post(addr, token, path, body) {
            answer if answer.status == 200 || answer.body.contains("has been compacted") => true,
            answer if answer.status == 403 => false,
            answer => panic!("{path}: {answer:?}"),
        };
        attempts.iter().filter(is_allowed).map(|(name, ..)| *name).collect::<Vec<_>>().join(" ")
    };
    let admin = &clients[6].1;
    for switch in ["disable", "enable"] {
        post(node.http(), admin, &format!("/v3/auth/{switch}"), &json!({})).ok();
        for ((client, rights), (tunnel, token)) in expected.iter().zip(&clients) {
            assert_eq!(allowed(node.http(), token), *rights, "{switch}: token of {client}");
            assert_eq!(allowed(tunnel.addr, ""), *rights, "{switch}: key of {client}");
            assert_eq!(allowed(tunnel.addr, admin), *rights, "{switch}: no token widens the key of {client}");
        }
    }

    println!("phase: the command line works for a client that is limited to a prefix");
    let token_file = cluster.dir().join("prefix.token");
    write_secret(&token_file, &clients[2].1);
    for command in ["put a/k v", "lock a/lock -- true", "del a/k"] {
        node.aspen(&format!("--token-file {} {command}", token_file.display()));
    }

    println!("phase: a role that is deleted and made anew grants its former clients nothing");
    post(node.http(), admin, "/v3/auth/role/delete", &json!({"role": "a"})).ok();
    post(node.http(), admin, "/v3/auth/role/add", &json!({"name": "a"})).ok();
    post(node.http(), admin, "/v3/auth/role/grant", &json!({"name": "a", "perm": permission})).ok();
    assert_eq!(allowed(node.http(), &clients[4].1), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_loses_its_watches_and_its_place_in_a_queue_on_another_member() {
    let cluster = Cluster::start(3, &[]).await;
    let (node, other) = (&cluster.nodes[0], cluster.nodes[2].http());
    let token = node.aspen("client add app --token");
    let events = watch(other, &token, "a");
    let mut gateway =
        begin(other, &token, "POST", "/v3/watch", &json!({"create_request": {"key": text("a")}}));
    read_until(&mut gateway, "created");
    for id in [1, 2] {
        node.post("/v3/lease/grant", &json!({"ID": id, "TTL": 600})).ok();
    }
    node.post("/v3/lock/lock", &json!({"name": text("l"), "lease": 1})).ok();
    let waiting = begin(other, &token, "POST", "/v3/lock/lock", &json!({"name": text("l"), "lease": 2}));
    wait_until("it is in the queue", || node.value("l/2").is_some());

    node.aspen("client revoke app");
    let revoked = Instant::now();
    node.put("a", "secret");
    for (mut stream, end) in [(events, "not_admitted"), (gateway, "auth token"), (waiting, "auth token")] {
        let rest = read_until(&mut stream, end);
        assert!(!rest.contains("mod_revision"), "{rest}");
    }
    assert!(revoked.elapsed() < REVOKED_WITHIN);
    assert_eq!(get(other, &token, "a"), 401);
    wait_until("it has left the queue", || node.value("l/2").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_administrator_cannot_finish_a_request_that_began_before() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let (headers, mut stream) =
        (headers(&node.aspen("client add thief --role root --token")), connect(node.http()));
    let body = json!({"name": "backdoor", "token": true}).to_string();
    let head = "POST /clients HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue";
    write!(stream, "{head}\r\n{headers}content-length: {}\r\n\r\n", body.len()).unwrap();
    read_until(&mut stream, "100 Continue");
    node.aspen("client revoke thief");
    stream.write_all(body.as_bytes()).unwrap();
    read_until(&mut stream, "not_admitted");
    assert_eq!(node.aspen("client list"), "");
}

#[test]
fn two_tokens_are_valid_while_one_replaces_the_other() {
    let dir = tempfile::tempdir().unwrap();
    let (file, [old, new, wrong]) =
        (dir.path().join("token"), ["o", "n", "w"].map(|letter| letter.repeat(20)));
    write_secret(&file, &old);
    let mut node = Node::new(1, dir.path(), &["--http-token-file", file.to_str().unwrap()]);
    node.start_serving();
    let statuses = || [&old, &new, &wrong, ""].map(|token| put(node.http(), token, "a"));
    let reload = |tokens: &str| {
        write_secret(&file, tokens);
        node.signal("HUP");
    };
    let mut of_old = watch(node.http(), &old, "w");
    reload(&format!("{new}\n{old}\n"));
    wait_until("both are valid", || statuses() == [200, 200, 401, 401]);
    let mut of_new = watch(node.http(), &new, "w");
    let both_wrong = format!("token: {wrong}\r\nauthorization: Bearer {new}{old}\r\n");
    assert_eq!(request(node.http(), "GET", "/cluster", &both_wrong, b"").status, 401);

    println!("phase: a file without a usable token changes nothing");
    for (count, tokens) in (1..).zip(["", "short\nshort", &format!("{old}\n{new}\n{wrong}")]) {
        reload(tokens);
        wait_until("it is refused", || {
            node.log().matches("cannot reload the configuration").count() == count
        });
        assert_eq!(statuses(), [200, 200, 401, 401]);
    }

    reload(&new);
    read_until(&mut of_old, "not_admitted");
    assert_eq!(statuses(), [401, 200, 401, 401]);
    put(node.http(), &new, "w");
    read_until(&mut of_new, "mod_revision");
    assert!(!node.log().contains(&old) && !node.log().contains(&new));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_of_use_only_to_those_who_may_write_all_its_keys() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let token = node.aspen("client add app --token --prefix a --prefix c");
    for (lease, keys, is_allowed) in [(1, ["a1", "a2", "c1"], true), (2, ["a3", "b", "c2"], false)] {
        node.post("/v3/lease/grant", &json!({"ID": lease, "TTL": 600})).ok();
        for key in keys {
            node.post("/v3/kv/put", &json!({"key": text(key), "lease": lease})).ok();
        }
        let put = json!({"key": text("a"), "lease": lease});
        for (path, body) in [
            ("/v3/kv/txn", json!({"success": [{"request_put": put}]})),
            ("/v3/kv/put", put),
            (&format!("/leases/{lease}/renew"), json!({})),
            ("/v3/lease/keepalive", json!({"ID": lease})),
            ("/v3/lease/revoke", json!({"ID": lease})),
        ] {
            let answer = post(node.http(), &token, path, &body).body;
            let found = (answer.contains("error"), answer.contains("denied"));
            assert_eq!(found, (!is_allowed, !is_allowed), "{path} of lease {lease}: {answer}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_are_listed_for_those_who_may_read_their_keys() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let token = node.aspen("client add app --token --prefix a --read-only");
    for (lease, key, status) in [(1, "a", 200), (2, "b", 403)] {
        node.post("/v3/lease/grant", &json!({"ID": lease, "TTL": 600})).ok();
        node.post("/v3/kv/put", &json!({"key": text(key), "lease": lease})).ok();
        assert_eq!(request(node.http(), "GET", "/leases", &headers(&token), b"").status, status);
        assert_eq!(post(node.http(), &token, "/v3/lease/leases", &json!({})).status, status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_lock_or_campaign_leaves_no_lease() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    node.post("/v3/auth/role/add", &json!({"name": "half"})).ok();
    for (access, key, end) in [("READ", "r", "s"), ("WRITE", "w", "x")] {
        let permission = json!({"permType": access, "key": text(key), "range_end": text(end)});
        node.post("/v3/auth/role/grant", &json!({"name": "half", "perm": permission})).ok();
    }
    let token = node.aspen("client add app --token --prefix a/ --role half");
    let enter = |path, name| post(node.http(), &token, path, &json!({"name": text(name)})).status;
    for path in ["/v3/lock/lock", "/v3/election/campaign"] {
        assert_eq!(["r", "w", "z"].map(|name| enter(path, name)), [403; 3], "{path}");
    }
    assert_eq!(node.get("/leases").ok()["leases"], json!([]));
    assert_eq!(enter("/v3/lock/lock", "a"), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_reply_of_a_session_goes_only_to_clients_that_may_read_it() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let [owner, successor, other] = ["owner --prefix a", "successor --prefix a", "other --prefix b"]
        .map(|client| node.aspen(&format!("client add {client} --token")));
    let write = |token: &str, key: &str| {
        let session = json!({"id": "8c8c7cf4-6ac2-4c3e-9a8b-0d7a0f1f6f11", "sequence": 1});
        let txn = json!({"success": [{"put": {"key": key, "value": "private"}}, {"get": {"key": key}}]});
        post(node.http(), token, "/write", &json!({"txn": txn, "session": session}))
    };
    let mut first = write(&owner, "a").ok();
    let refused = write(&other, "b");
    assert!(refused.status == 403 && !refused.body.contains("private"), "{refused:?}");
    assert!(
        refused.body.contains("an earlier write with this session and sequence was applied"),
        "{refused:?}"
    );
    // A retry takes effect once, also if the program has changed its token since.
    first["replayed"] = true.into();
    assert_eq!(write(&owner, "a").ok(), first);
    assert_eq!(write(&successor, "a").ok(), first);
}
