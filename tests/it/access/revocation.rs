//! Users whose rights change while their requests are under way.

mod every_route;
mod new_credentials;

use std::io::Write;

use serde_json::{Value, json};

use crate::support::bearer::{begin, headers, post, read_until, text};
use crate::support::cluster::Cluster;
use crate::support::http::{connect, request};
use crate::support::node::Node;
use crate::support::wait_until;

/// A cluster with authentication on, whose user ann has the role `reader` for all keys that begin with `a`.
struct Guarded {
    cluster: Cluster,
    root: String,
    ann: String,
}

impl Guarded {
    async fn start(count: u64) -> Self {
        Self::on(Cluster::start(count, &[]).await)
    }

    fn on(cluster: Cluster) -> Self {
        let call = |method: &str, body: &Value| {
            post(cluster.nodes[0].http(), "", &format!("/v3/{method}"), body).ok()
        };
        let all = json!({"permType": "READWRITE", "key": text("a"), "range_end": text("b")});
        for (method, body) in [
            ("auth/user/add", json!({"name": "root", "password": "r"})),
            ("auth/user/grant", json!({"user": "root", "role": "root"})),
            ("auth/user/add", json!({"name": "ann", "password": "a"})),
            ("auth/role/add", json!({"name": "reader"})),
            ("auth/role/grant", json!({"name": "reader", "perm": all})),
            ("auth/user/grant", json!({"user": "ann", "role": "reader"})),
            ("auth/enable", json!({})),
        ] {
            call(method, &body);
        }
        let login = |name: &str, password: &str| {
            let answer = call("auth/authenticate", &json!({"name": name, "password": password}));
            answer["token"].as_str().expect("a login gives a token").to_owned()
        };
        let (root, ann) = (login("root", "r"), login("ann", "a"));
        Self { cluster, root, ann }
    }

    /// Calls a method of etcd at the first node, as an administrator.
    fn administer(&self, method: &str, body: &Value) -> Value {
        post(self.cluster.nodes[0].http(), &self.root, &format!("/v3/{method}"), body).ok()
    }

    fn revoke(&self) {
        self.administer("auth/user/revoke", &json!({"name": "ann", "role": "reader"}));
    }

    fn put(&self, key: &str, value: &str) {
        self.administer("kv/put", &json!({"key": text(key), "value": text(value)}));
    }

    /// The version of a key, which is 0 without one.
    fn version(&self, key: &str) -> u64 {
        let found = self.administer("kv/range", &json!({"key": text(key)}));
        found["kvs"][0]["version"].as_str().map_or(0, |version| version.parse().expect("it is a number"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_reads_nothing_once_his_role_is_revoked_also_from_members_that_lag() {
    let guarded = Guarded::start(3).await;
    guarded.administer("lease/grant", &json!({"ID": 7, "TTL": 600}));
    guarded.administer("kv/put", &json!({"key": text("a"), "lease": 7}));
    let lease = json!({"ID": 7, "keys": true});
    for round in 0..30 {
        let node = &guarded.cluster.nodes[1 + round % 2];
        let ask = || match round % 3 {
            0 => post(node.http(), &guarded.ann, "/read", &json!({"get": {"key": "a"}})).status,
            1 => request(node.http(), "GET", "/leases/7", &headers(&guarded.ann), b"").status,
            _ => post(node.http(), &guarded.ann, "/v3/lease/timetolive", &lease).status,
        };
        wait_until("ann may read", || ask() == 200);
        guarded.revoke();
        assert_eq!(ask(), 403, "in round {round}");
        guarded.administer("auth/user/grant", &json!({"user": "ann", "role": "reader"}));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_refuses_the_requests_whose_bodies_are_still_arriving() {
    let guarded = Guarded::start(1).await;
    let key = json!({"key": text("a")});
    let begun = [
        ("/write", json!({"put": {"key": "a", "value": ""}})),
        ("/read", json!({"get": {"key": "a"}})),
        ("/leases", json!({"ttl_s": 60})),
        ("/du", json!({"prefix": "a"})),
        ("/v3/kv/put", key.clone()),
        ("/v3/kv/range", key.clone()),
        ("/v3/watch", json!({"create_request": key})),
        ("/v3/maintenance/status", json!({})),
    ]
    .map(|(path, body)| {
        let (mut stream, body) = (connect(guarded.cluster.nodes[0].http()), body.to_string());
        let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue");
        write!(stream, "{head}\r\n{}content-length: {}\r\n\r\n", headers(&guarded.ann), body.len()).unwrap();
        // The node asks for the body only after it has admitted the request.
        read_until(&mut stream, "100 Continue\r\n\r\n");
        (path, stream, body)
    });
    guarded.administer("auth/user/changepw", &json!({"name": "ann", "password": "new"}));
    for (path, mut stream, body) in begun {
        stream.write_all(body.as_bytes()).unwrap();
        let answer = read_until(&mut stream, "\r\n");
        assert!(answer.starts_with("HTTP/1.1 401"), "{path}: {answer}");
    }
    assert_eq!(guarded.version("a"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_tell_a_user_nothing_that_was_written_after_his_role_was_revoked() {
    let guarded = Guarded::start(1).await;
    let node = &guarded.cluster.nodes[0];
    for (method, path, body) in [
        ("GET", "/watch?prefix=YQ%3D%3D&encoding=base64", json!({})),
        ("POST", "/v3/election/observe", json!({"name": text("a")})),
    ] {
        guarded.administer("auth/user/grant", &json!({"user": "ann", "role": "reader"}));
        guarded.put("a/1", "before");
        let mut stream = begin(node.http(), &guarded.ann, method, path, &body);
        read_until(&mut stream, "\r\n\r\n");
        guarded.put("a/1", "open");
        read_until(&mut stream, text("open").as_str().unwrap());
        guarded.revoke();
        guarded.put("a/1", "secret");
        let rest = read_until(&mut stream, "error");
        assert!(!rest.contains(text("secret").as_str().unwrap()), "{path}: {rest}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_keeps_no_watch_open_once_authentication_is_off() {
    let guarded = Guarded::start(1).await;
    let addr = guarded.cluster.nodes[0].http();
    // The header hides that the sender is the machine's operator, who needs no login.
    let from_afar = format!("{}\r\nx-forwarded-for: 192.0.2.1", guarded.ann);
    let mut streams = [
        begin(addr, &from_afar, "GET", "/watch?prefix=YQ%3D%3D&encoding=base64", &json!({})),
        begin(addr, &from_afar, "POST", "/v3/watch", &json!({"create_request": {"key": text("a")}})),
    ];
    for (stream, beginning) in streams.iter_mut().zip(["\r\n\r\n", "created"]) {
        read_until(stream, beginning);
    }
    guarded.administer("auth/disable", &json!({}));
    guarded.put("a", "secret");
    for (stream, refusal) in streams.iter_mut().zip(["error", "permission denied"]) {
        let rest = read_until(stream, refusal);
        assert!(!rest.contains(text("secret").as_str().unwrap()), "{rest}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_streams_end_with_their_permissions_and_with_the_leader_that_they_require() {
    let mut guarded = Guarded::start(2).await;
    let addr = guarded.cluster.nodes[0].http();
    let create = json!({"create_request": {"key": text("a")}});
    guarded.put("a/1", "leads");
    let mut streams = [
        begin(addr, &guarded.ann, "POST", "/v3/watch", &create),
        begin(addr, &guarded.ann, "POST", "/v3/election/observe", &json!({"name": text("a")})),
    ];
    for stream in &mut streams {
        read_until(stream, "result");
    }
    guarded.revoke();
    for stream in &mut streams {
        read_until(stream, "permission denied");
    }

    println!("phase: the quorum is lost");
    let token_and_demand = format!("{}\r\ngrpc-metadata-hasleader: true", guarded.root);
    let mut watch = begin(addr, &token_and_demand, "POST", "/v3/watch", &create);
    read_until(&mut watch, "created");
    guarded.cluster.nodes[1].kill();
    read_until(&mut watch, "etcdserver: no leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_passes_on_although_users_were_changed_and_clients_have_gone_while_they_waited() {
    let guarded = Guarded::start(1).await;
    let node = &guarded.cluster.nodes[0];
    for id in 1..=3 {
        guarded.administer("lease/grant", &json!({"ID": id, "TTL": 600}));
    }
    let lock = |lease: u64| {
        begin(node.http(), &guarded.ann, "POST", "/v3/lock/lock", &json!({"name": text("a"), "lease": lease}))
    };
    read_until(&mut lock(1), text("a/1").as_str().unwrap());
    let gone = lock(2);
    wait_until("the second client waits", || guarded.version("a/2") == 1);
    let former = lock(3);
    wait_until("the third client waits", || guarded.version("a/3") == 1);
    let mut third = lock(3);
    wait_until("the third client waits on another connection", || guarded.version("a/3") == 2);

    guarded.administer("auth/role/add", &json!({"name": "other"}));
    drop(former);
    drop(gone);
    wait_until("the place of the client that has gone is free", || guarded.version("a/2") == 0);
    guarded.administer("lock/unlock", &json!({"key": text("a/1")}));
    read_until(&mut third, text("a/3").as_str().unwrap());
    assert_eq!(guarded.version("a/3"), 2, "the third client has its key still");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_a_user_can_diagnose_and_repair_but_not_declare_a_new_key() {
    let mut guarded = Guarded::start(2).await;
    let mut outsider = Node::new(9, guarded.cluster.dir(), &[]);
    outsider.start();
    let [known, new] = [&guarded.cluster.nodes[1], &outsider].map(|node| json!({"peers": [node.endpoint()]}));
    guarded.cluster.nodes[1].kill();
    let (addr, root) = (guarded.cluster.nodes[0].http(), &guarded.root);
    // In parallel, because each call looks for a leader.
    std::thread::scope(|scope| {
        for path in ["/cluster", "/doctor", "/peers", "/audit", "/nodes/1", "/nodes/1/support-bundle"] {
            scope.spawn(move || request(addr, "GET", path, &headers(root), b"").ok());
        }
        for (path, body) in [
            ("/v3/auth/authenticate", json!({"name": "root", "password": "r"})),
            ("/v3/maintenance/status", json!({})),
            ("/v3/maintenance/alarm", json!({})),
            ("/v3/maintenance/hashkv", json!({})),
            ("/v3/cluster/member/list", json!({})),
            ("/v3/kv/range", json!({"key": text("a"), "serializable": true})),
            ("/nodes/1/log-filter", json!({"filter": "info"})),
            ("/peers", known),
        ] {
            scope.spawn(move || post(addr, root, path, &body).ok());
        }
        scope.spawn(move || {
            assert_eq!(post(addr, root, "/nodes/2/elect", &json!({})).json()["error"]["code"], "no_quorum");
        });
        assert_eq!(post(addr, root, "/peers", &new).status, 503);
    });
    // The cluster cannot revoke the machine's operator.
    post(addr, "", "/peers", &new).ok();
}
