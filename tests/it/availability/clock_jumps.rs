//! Nodes whose wall clock jumps 25 hours, 32 days and 400 days ahead, by libfaketime. What has a life span
//! ends, and everything else goes on.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aspen_client::KvClient;
use aspen_client::tls::TlsFiles;
use aspen_model::messages::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use serde_json::{Value, json};

use crate::support::bearer::{begin, post, read_until, text};
use crate::support::grpc_stream::GrpcStream;
use crate::support::node::{Node, free_tcp_port};
use crate::support::tunnel::Tunnel;
use crate::support::{eventually, skipped, wait_until};

const HOUR_S: u64 = 60 * 60;
const DAY_S: u64 = 24 * HOUR_S;

/// Past the life of a user's token, past the longest life of a ticket, and past a year.
const JUMPS_S: [u64; 3] = [25 * HOUR_S, 32 * DAY_S, 400 * DAY_S];

/// The wall clock of all nodes of a test.
pub(crate) struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Clock {
    pub(crate) fn new(dir: &Path, test: &str) -> Option<Self> {
        let directories = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let mut libraries = directories.map(|directory| directory.path().join("faketime/libfaketimeMT.so.1"));
        let Some(library) = libraries.find(|library| library.exists()) else {
            skipped(test, "it needs Debian's package libfaketime");
            return None;
        };
        let clock = Self { library, file: dir.join("clock") };
        clock.set(0);
        Some(clock)
    }

    /// Nodes see the new time within a second.
    pub(crate) fn set(&self, ahead_s: u64) {
        let new = self.file.with_extension("new");
        std::fs::write(&new, format!("+{ahead_s}")).unwrap();
        std::fs::rename(new, &self.file).unwrap();
    }

    pub(crate) fn node(&self, id: u64, flags: &[&str]) -> Node {
        let node = Node::new(id, self.file.parent().unwrap(), flags);
        self.variables().into_iter().fold(node, |node, (name, value)| node.with_env(name, value))
    }

    /// The environment in which a process has this clock.
    pub(crate) fn variables(&self) -> [(&str, &str); 4] {
        [
            ("LD_PRELOAD", self.library.to_str().unwrap()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.to_str().unwrap()),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ]
    }

    /// Sets the clock, and waits until a node has seen that.
    pub(crate) fn jump(&self, ahead_s: u64, node: &Node) {
        println!("phase: the clock is {} hours ahead", ahead_s / HOUR_S);
        self.set(ahead_s);
        let now_s = || node.get("/nodes/1/support-bundle").ok()["collected_at_ms"].as_u64().unwrap() / 1_000;
        wait_until("the node has the new time", || {
            now_s().abs_diff(since_epoch().as_secs() + ahead_s) < HOUR_S
        });
    }
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

fn call(node: &Node, token: &str, method: &str, body: &Value) -> Value {
    post(node.http(), token, &format!("/v3/{method}"), body).ok()
}

pub(crate) fn log_in(node: &Node, name: &str) -> String {
    call(node, "", "auth/authenticate", &json!({"name": name, "password": "p"}))["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Turns authentication on. The user ann may read and write the keys that begin with `a`.
pub(crate) fn add_users(node: &Node) {
    let perm = json!({"permType": "READWRITE", "key": text("a"), "range_end": text("b")});
    for (method, body) in [
        ("auth/user/add", json!({"name": "root", "password": "p"})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/user/add", json!({"name": "ann", "password": "p"})),
        ("auth/role/add", json!({"name": "app"})),
        ("auth/role/grant", json!({"name": "app", "perm": perm})),
        ("auth/user/grant", json!({"user": "ann", "role": "app"})),
        ("auth/enable", json!({})),
    ] {
        call(node, "", method, &body);
    }
}

/// A watch of etcd, a watch of Aspen and an observer, all of the key `a/leader`.
fn open_streams(node: &Node, token: &str) -> [TcpStream; 3] {
    let create = json!({"create_request": {"key": text("a/leader")}});
    [
        ("POST", "/v3/watch", create, "created"),
        ("GET", "/watch?key=YS9sZWFkZXI%3D&encoding=base64", json!({}), "\nid:"),
        ("POST", "/v3/election/observe", json!({"name": text("a")}), "result"),
    ]
    .map(|(method, path, body, begun)| {
        let mut stream = begin(node.http(), token, method, path, &body);
        read_until(&mut stream, begun);
        stream
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_leases_and_waiting_locks_outlive_their_token_and_end_with_their_user() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), "streams_leases_and_waiting_locks_outlive_their_token") else {
        return;
    };
    let mut node = clock.node(1, &[]);
    node.start_serving();
    add_users(&node);
    let (ann, mut root) = (log_in(&node, "ann"), log_in(&node, "root"));
    for (id, ttl_s) in [(1, 600), (2, 365 * DAY_S)] {
        call(&node, &ann, "lease/grant", &json!({"ID": id, "TTL": ttl_s}));
    }
    call(&node, &ann, "kv/put", &json!({"key": text("a/leader"), "lease": 1}));
    let mut streams = open_streams(&node, &ann);
    let mut renewals = GrpcStream::open(node.http(), "etcdserverpb.Lease/LeaseKeepAlive", &ann).await;
    call(&node, &ann, "lock/lock", &json!({"name": text("a-lock"), "lease": 1}));
    let mut waiter =
        begin(node.http(), &ann, "POST", "/v3/lock/lock", &json!({"name": text("a-lock"), "lease": 2}));
    let place = json!({"key": text("a-lock/2")});
    wait_until("the second client waits", || call(&node, &ann, "kv/range", &place)["count"] == "1");

    for ahead_s in JUMPS_S {
        clock.jump(ahead_s, &node);
        assert_eq!(post(node.http(), &root, "/v3/kv/range", &place).status, 401, "the token has expired");
        root = log_in(&node, "root");
        call(&node, &root, "auth/role/add", &json!({"name": ahead_s.to_string()}));
        let value = text(&format!("after {ahead_s} s"));
        call(&node, &root, "kv/put", &json!({"key": text("a/leader"), "value": value, "lease": 1}));
        for stream in &mut streams {
            read_until(stream, value.as_str().unwrap());
        }
        renewals.send(&LeaseKeepAliveRequest { id: 1 });
        assert_eq!(renewals.next::<LeaseKeepAliveResponse>().await.unwrap().ttl, 600);
        let left = call(&node, &root, "lease/timetolive", &json!({"ID": 2}));
        assert!(left["TTL"].as_str().unwrap().parse::<u64>().unwrap() > 365 * DAY_S - HOUR_S, "{left}");
    }
    call(&node, &root, "lock/unlock", &json!({"key": text("a-lock/1")}));
    read_until(&mut waiter, text("a-lock/2").as_str().unwrap());

    println!("phase: the user is deleted");
    call(&node, &root, "auth/user/delete", &json!({"name": "ann"}));
    call(&node, &root, "kv/put", &json!({"key": text("a/leader"), "value": text("secret")}));
    for stream in &mut streams {
        assert!(!read_until(stream, "error").contains(text("secret").as_str().unwrap()));
    }
    renewals.send(&LeaseKeepAliveRequest { id: 1 });
    assert_eq!(renewals.next::<LeaseKeepAliveResponse>().await, Err("16".to_owned()));

    clock.jump(0, &node);
    assert_eq!(post(node.http(), &root, "/v3/kv/range", &place).status, 401, "the token is from the future");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_in_use_lasts_until_a_new_password_or_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), "a_login_in_use_lasts") else { return };
    let mut node = clock.node(1, &[]);
    node.start_serving();
    add_users(&node);
    let status = |node: &Node, token: &str| {
        post(node.http(), token, "/v3/kv/range", &json!({"key": text("a")})).status
    };
    let [root, renewing, idle] = ["root", "ann", "ann"].map(|name| log_in(&node, name));
    call(&node, &renewing, "lease/grant", &json!({"ID": 1, "TTL": 600}));
    let mut renewals = GrpcStream::open(node.http(), "etcdserverpb.Lease/LeaseKeepAlive", &renewing).await;
    for hours in [23, 46, 69] {
        clock.jump(hours * HOUR_S, &node);
        assert_eq!(status(&node, &root), 200);
        renewals.send(&LeaseKeepAliveRequest { id: 1 });
        assert_eq!(renewals.next::<LeaseKeepAliveResponse>().await.unwrap().ttl, 600);
    }
    assert_eq!([status(&node, &renewing), status(&node, &idle)], [200, 401]);

    println!("phase: a new password");
    call(&node, &root, "auth/user/changepw", &json!({"name": "ann", "password": "p"}));
    assert_eq!(status(&node, &renewing), 401);

    println!("phase: a restart ends only the logins that are over a day old");
    let young = log_in(&node, "ann");
    assert!(node.terminate().success());
    node.start_serving();
    assert_eq!([status(&node, &young), status(&node, &root)], [200, 401]);
}

#[test]
fn a_member_with_a_wrong_clock_shares_tokens_and_tickets_which_still_expire() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), "a_member_with_a_wrong_clock_shares_tokens") else { return };
    clock.set(3 * DAY_S);
    let mut first = clock.node(1, &[]);
    first.start_serving();
    let join = ticket(&first, "/tickets", &json!({}));
    let mut behind =
        Node::new(2, dir.path(), &["--join", &join, "--learner"]).without_id().at_http_addr(free_tcp_port());
    behind.start_serving();
    add_users(&first);
    let status = |node: &Node, token: &str| {
        post(node.http(), token, "/v3/kv/range", &json!({"key": text("a")})).status
    };
    wait_until("authentication is on", || status(&behind, "") != 200);
    let of_first = log_in(&first, "ann");
    wait_until("it accepts the other's token", || status(&behind, &of_first) == 200);
    let of_behind = log_in(&behind, "ann");
    assert_eq!(status(&first, &of_behind), 200);
    Tunnel::open(&dir.path().join("laptop"), &[&ticket(&behind, "/clients", &json!({"name": "laptop"}))]);
    let audit = first.get("/audit").ok();
    let records = audit["records"].as_array().unwrap();
    assert!(records.iter().any(|record| record["node_id"] == 2), "{audit}");
    let earliest_ms = (since_epoch().as_secs() + 2 * DAY_S) * 1_000;
    assert!(records.iter().all(|record| record["at_ms"].as_u64().unwrap() > earliest_ms), "{audit}");

    clock.jump(3 * DAY_S + JUMPS_S[0], &first);
    behind.get("/doctor").ok();
    for node in [&first, &behind] {
        wait_until("both tokens have expired", || {
            status(node, &of_first) == 401 && status(node, &of_behind) == 401
        });
    }
}

fn ticket(node: &Node, path: &str, form: &Value) -> String {
    node.post(path, form).ok()["ticket"].as_str().unwrap().to_owned()
}

#[test]
fn tickets_and_relay_passes_expire_while_members_clients_sessions_and_the_audit_log_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), "tickets_and_relay_passes_expire") else { return };
    let relay = free_tcp_port().to_string();
    let mut first = clock.node(1, &["--serve-relay", &relay]);
    first.start_serving();
    let relay = format!("http://{relay}");
    let joining = |id, ticket: &str, paths| {
        clock
            .node(id, &["--join", ticket, "--learner", "--iroh-relay", &relay, "--iroh-paths", paths])
            .without_id()
            .at_http_addr(free_tcp_port())
    };
    let month = ticket(&first, "/tickets", &json!({"ttl_s": 31 * DAY_S, "uses": 5}));
    let laptop = dir.path().join("laptop");
    let used = ticket(&first, "/clients", &json!({"name": "laptop"}));
    let unused = ticket(&first, "/clients", &json!({"name": "late"}));
    let tunnel = Tunnel::open(&laptop, &[&used]);
    let client = first.post("/clients", &json!({"name": "ci", "token": true})).ok();
    let session = json!({"id": "8c8c7cf4-6ac2-4c3e-9a8b-0d7a0f1f6f11", "sequence": 1});
    let write = json!({"put": {"key": "once", "value": "1"}, "session": session});
    first.post("/write", &write).ok();

    clock.jump(JUMPS_S[0], &first);
    Tunnel::spawn(&dir.path().join("late"), &[&unused]).assert_ends(4, "expired");
    let mut second = joining(2, &month, "all");
    second.start_serving();
    assert_eq!(post(tunnel.addr, "", "/write", &write).ok()["replayed"], true);

    clock.jump(JUMPS_S[1], &first);
    assert_eq!(first.get("/tickets").ok()["tickets"], json!([]));
    let mut late = joining(3, &month, "all");
    late.spawn();
    assert!(late.wait_for_end().code() == Some(1) && late.log().contains("expired"));
    let refusals = || first.figure("aspen_relay_rejected_total");
    let (before, mut late) = (refusals(), joining(4, &month, "relay"));
    late.spawn();
    wait_until("the relay refuses the pass", || refusals() > before);
    drop((late, tunnel));

    clock.jump(JUMPS_S[2], &first);
    for node in [&mut first, &mut second] {
        assert!(node.terminate().success());
        node.start_serving();
    }
    let mut third = joining(5, &ticket(&first, "/tickets", &json!({})), "relay");
    third.start_serving();
    let tunnel = Tunnel::open(&laptop, &[&used]);
    for (addr, token) in [(third.http(), client["token"].as_str().unwrap()), (tunnel.addr, "")] {
        assert_eq!(post(addr, token, "/write", &write).ok()["replayed"], true);
    }
    let audit = second.get("/audit").ok();
    let times: Vec<u64> =
        audit["records"].as_array().unwrap().iter().map(|record| record["at_ms"].as_u64().unwrap()).collect();
    assert!(times.is_sorted() && times[times.len() - 1] - times[0] >= JUMPS_S[2] * 1_000, "{audit}");
}

/// Writes a CA to the file `ca`, and certificates with their keys that are valid for so many days.
fn write_certificates(dir: &Path, certificates: &[(&str, u64)]) {
    let named = |name: &str| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let mut params = named("ca");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(dir.join("ca"), issuer.pem()).unwrap();
    for (name, days) in certificates {
        let (mut params, key) = (named(name), KeyPair::generate().unwrap());
        params.not_after = date_time_ymd(1970, 1, 1) + since_epoch() + Duration::from_secs(days * DAY_S);
        std::fs::write(dir.join(name), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
        let key_file = dir.join(format!("{name}.key"));
        std::fs::write(&key_file, key.serialize_pem()).unwrap();
        std::fs::set_permissions(key_file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_expire_under_a_running_node() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let Some(clock) = Clock::new(dir, "certificates_expire_under_a_running_node") else { return };
    write_certificates(dir, &[("server", 365), ("day", 1), ("month", 30), ("year", 365)]);
    let files = [("tls-cert", "server"), ("tls-key", "server.key"), ("client-ca", "ca")];
    let flags = files.map(|(flag, file)| format!("--{flag}={}", dir.join(file).display()));
    let mut node = clock.node(1, &[]).with_flags(flags);
    node.start();
    let put = async |name: &str| {
        let identity = Some((dir.join(name), dir.join(format!("{name}.key"))));
        let client = KvClient::builder().address(format!("https://{}", node.http()).parse().unwrap());
        let client = client.tls(TlsFiles { authorities: Some(dir.join("ca")), identity }).impatient();
        client.build().unwrap().put("a", "1").await.map(drop).map_err(|error| error.to_string())
    };
    eventually("the node serves", async || put("day").await.is_ok()).await;
    for (ahead_s, (expired, valid)) in
        JUMPS_S.into_iter().zip([("day", Some("month")), ("month", Some("year")), ("year", None)])
    {
        assert!(valid.is_none() || !node.log().contains("has expired"));
        clock.set(ahead_s);
        let is_refused = async || put(expired).await.is_err_and(|error| error.contains("CertificateExpired"));
        eventually("the client's certificate is refused", is_refused).await;
        if let Some(valid) = valid {
            put(valid).await.unwrap();
        }
    }
    wait_until("the node reports its own certificate", || node.log().contains("has expired"));
}
