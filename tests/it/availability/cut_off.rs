//! A member without a leader sends gRPC clients elsewhere, but only with calls that it has not begun.
//!
//! The member's peers are killed, which it cannot tell from a partition.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use aspen_model::messages::etcdserverpb::{
    AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, MemberListRequest,
};
use aspen_model::messages::v3electionpb::CampaignRequest;
use aspen_model::messages::v3lockpb::LockRequest;
use aspen_model::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use serde_json::{Value, json};

use crate::backup::etcd_snapshot::is_installed;
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::{PATIENCE, eventually, let_pass, skipped, wait_until};

pub(super) const OK: &str = "0 ";
pub(crate) const ELSEWHERE: &str = "14 there is no connection available";
pub(crate) const NO_LEADER: &str = "14 etcdserver: no leader";

pub(crate) const PUT: &str = "etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "etcdserverpb.KV/Range";
pub(super) const LOCK: &str = "v3lockpb.Lock/Lock";
const LOGIN: &str = "etcdserverpb.Auth/Authenticate";
pub(super) const RENEW: &str = "etcdserverpb.Lease/LeaseKeepAlive";

async fn begin(
    addr: SocketAddr,
    method: &str,
    message: impl Message,
    has_leader: &str,
) -> Response<Incoming> {
    begin_with(addr, method, message, &[("hasleader", has_leader)]).await
}

/// Sends one message, with this metadata. A stream of renewals stays open after it.
pub(crate) async fn begin_with(
    addr: SocketAddr,
    method: &str,
    message: impl Message,
    metadata: &[(&str, &str)],
) -> Response<Incoming> {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    let framed = Bytes::from([&[0], &length[..], &message.encode_to_vec()].concat());
    let rest = stream::pending().take(usize::from(method == RENEW));
    let body = StreamBody::new(stream::iter([Ok::<_, Infallible>(Frame::data(framed))]).chain(rest));
    let request = Request::post(format!("http://localhost/{method}"));
    let request = request.header("content-type", "application/grpc");
    let request = metadata.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let io = TokioIo::new(tokio::net::TcpStream::connect(addr).await.unwrap());
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
    tokio::spawn(connection);
    let response = sender.send_request(request.body(body).unwrap());
    tokio::time::timeout(2 * PATIENCE, response).await.expect("the member answers").unwrap()
}

/// The code and the text with which a call ends.
pub(crate) async fn status(response: Response<Incoming>) -> String {
    let (head, mut body) = response.into_parts();
    let mut headers = head.headers;
    while !headers.contains_key("grpc-status") {
        let frame = tokio::time::timeout(PATIENCE, body.frame()).await.expect("the call ends");
        headers = frame.unwrap().unwrap().into_trailers().unwrap_or_default();
    }
    let text = |name: &str| headers.get(name).map_or("", |value| value.to_str().unwrap()).to_owned();
    format!("{} {}", text("grpc-status"), text("grpc-message"))
}

pub(crate) async fn call(addr: SocketAddr, method: &'static str, message: impl Message) -> String {
    status(begin(addr, method, message, "false").await).await
}

pub(crate) fn kill_peers(cluster: &mut Cluster, member: usize) {
    for distance in [1, 2] {
        cluster.nodes[(member + distance) % 3].kill();
    }
}

/// Starts only one peer, so that all that the member has appended to its log is committed.
async fn restore_quorum(cluster: &mut Cluster, member: usize) {
    cluster.nodes[(member + 1) % 3].start();
    await_reads(cluster.nodes[member].http(), OK).await;
}

async fn await_reads(addr: SocketAddr, status: &str) {
    let what = format!("reads end with the status '{status}'");
    eventually(&what, async || call(addr, RANGE, RangeRequest::get("key")).await == status).await;
}

fn all_keys(node: &Node) -> Value {
    node.post("/v3/kv/range", &json!({"key": "AA==", "range_end": "AA=="})).ok()
}

fn txn(op: request_op::Request) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(op) }], ..TxnRequest::default() }
}

fn login(name: &str) -> AuthenticateRequest {
    AuthenticateRequest { name: name.to_owned(), password: "password".to_owned() }
}

async fn check_answers(mut cluster: Cluster, member: usize) {
    let addr = cluster.nodes[member].http();
    let grant = |id| call(addr, "etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { id, ttl: 600 });
    let renew = || begin(addr, RENEW, LeaseKeepAliveRequest { id: 7 }, "true");
    assert_eq!(grant(7).await, OK);
    await_reads(addr, OK).await;
    let revision = all_keys(&cluster.nodes[member])["header"]["revision"].clone();
    let mut renewals = renew().await;
    assert!(renewals.body_mut().frame().await.unwrap().unwrap().is_data());

    println!("phase: calls that require a leader learn that there is none");
    kill_peers(&mut cluster, member);
    let put = || PutRequest::new("key", "value");
    assert_eq!(status(renewals).await, NO_LEADER);
    assert_eq!(status(renew().await).await, NO_LEADER);
    assert_eq!(status(begin(addr, PUT, put(), "true").await).await, NO_LEADER);

    println!("phase: other calls are sent elsewhere");
    let campaign = CampaignRequest { name: "election".into(), ..CampaignRequest::default() };
    let list =
        |linearizable| call(addr, "etcdserverpb.Cluster/MemberList", MemberListRequest { linearizable });
    let run = |op| call(addr, "etcdserverpb.KV/Txn", txn(op));
    assert_eq!(call(addr, PUT, put()).await, ELSEWHERE);
    assert_eq!(call(addr, RANGE, RangeRequest::get("key")).await, ELSEWHERE);
    assert_eq!(run(request_op::Request::RequestPut(put())).await, ELSEWHERE);
    assert_eq!(grant(8).await, ELSEWHERE);
    assert_eq!(call(addr, "etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id: 7 }).await, ELSEWHERE);
    assert_eq!(call(addr, LOCK, LockRequest { name: "lock".into(), lease: 0 }).await, ELSEWHERE);
    assert_eq!(call(addr, "v3electionpb.Election/Campaign", campaign).await, ELSEWHERE);
    assert_eq!(call(addr, LOGIN, login("root")).await, ELSEWHERE);
    let new_client = AuthenticateRequest { password: "aspentokennew".to_owned(), ..login("app") };
    assert_eq!(call(addr, LOGIN, new_client).await, ELSEWHERE, "the majority may know this token");
    assert_eq!(list(true).await, ELSEWHERE);

    println!("phase: calls that need no leader are served");
    let stale = RangeRequest { serializable: true, ..RangeRequest::get("key") };
    assert_eq!(call(addr, RANGE, stale.clone()).await, OK);
    assert_eq!(run(request_op::Request::RequestRange(stale)).await, OK);
    assert_eq!(list(false).await, OK);
    for method in
        ["etcdserverpb.Maintenance/Status", "etcdserverpb.Maintenance/HashKV", "grpc.health.v1.Health/Check"]
    {
        assert_eq!(call(addr, method, ()).await, OK, "{method}");
    }
    let node = &cluster.nodes[member];
    assert_eq!(node.post("/v3/maintenance/status", &json!({})).ok()["leader"], Value::Null);

    println!("phase: the gateway and Aspen's own API wait for a leader");
    assert_eq!(node.post("/v3/kv/range", &json!({"key": "AA=="})).json()["message"], "etcdserver: no leader");
    assert_eq!(node.post("/read", &json!({"get": {"key": "key"}})).json()["error"]["code"], "no_quorum");

    println!("phase: no refused call has had an effect");
    restore_quorum(&mut cluster, member).await;
    let node = &cluster.nodes[member];
    assert_eq!(all_keys(node)["header"]["revision"], revision);
    assert_eq!(node.post("/v3/lease/leases", &json!({})).ok()["leases"], json!([{"ID": "7"}]));
    assert!(renew().await.body_mut().frame().await.unwrap().unwrap().is_data());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_leader_sends_clients_elsewhere() {
    let cluster = Cluster::start(3, &[]).await;
    let leader = cluster.leader().await;
    Box::pin(check_answers(cluster, leader)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_follower_sends_clients_elsewhere() {
    let cluster = Cluster::start(3, &[]).await;
    let follower = (cluster.leader().await + 1) % 3;
    Box::pin(check_answers(cluster, follower)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_has_begun_is_never_sent_elsewhere() {
    let mut cluster = Cluster::start(3, &[]).await;
    let leader = cluster.leader().await;
    let addr = cluster.nodes[leader].http();
    let node = &cluster.nodes[leader];
    node.post("/leases", &json!({"ttl_s": 600, "lease": 7})).ok();
    assert_eq!(call(addr, LOCK, LockRequest { name: "lock".into(), lease: 7 }).await, OK);
    let waiter = tokio::spawn(call(addr, LOCK, LockRequest { name: "lock".into(), lease: 0 }));
    wait_until("the waiter has written its lease and its key", || all_keys(node)["count"] == "2");

    println!("phase: puts arrive before and after the leader misses its quorum");
    kill_peers(&mut cluster, leader);
    let puts = (0..30).map(|number| async move {
        tokio::time::sleep(Duration::from_millis(200 * number)).await;
        let key = format!("key{number}");
        (call(addr, PUT, PutRequest::new(&key, "value")).await, key)
    });
    let puts = futures::future::join_all(puts).await;

    println!("phase: only puts that were never proposed were sent elsewhere");
    restore_quorum(&mut cluster, leader).await;
    let node = &cluster.nodes[leader];
    let (refused, begun): (Vec<_>, Vec<_>) = puts.iter().partition(|(status, _)| status == ELSEWHERE);
    assert!(!refused.is_empty() && !begun.is_empty(), "{puts:?}");
    for (_, key) in refused {
        assert_eq!(node.value(key), None, "{key}");
    }
    node.post("/v3/lease/revoke", &json!({"ID": "7"})).ok();
    assert_ne!(waiter.await.unwrap(), ELSEWHERE);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_known_user_logs_in_on_a_cut_off_member() {
    let mut cluster = Cluster::start(3, &[]).await;
    let leader = cluster.leader().await;
    let node = &cluster.nodes[leader];
    let addr = node.http();
    node.post("/v3/auth/user/add", &json!({"name": "root", "password": "password"})).ok();
    node.post("/v3/auth/user/grant", &json!({"user": "root", "role": "root"})).ok();
    node.post("/v3/auth/enable", &json!({})).ok();
    let other = || AuthenticateRequest { password: "other".to_owned(), ..login("root") };
    assert!(call(addr, LOGIN, other()).await.contains("authentication failed"));
    kill_peers(&mut cluster, leader);
    eventually("an unknown user is sent elsewhere", async || {
        call(addr, LOGIN, login("new")).await == ELSEWHERE
    })
    .await;
    assert_eq!(call(addr, LOGIN, other()).await, ELSEWHERE, "the majority may know this password");
    assert_eq!(call(addr, LOGIN, login("root")).await, OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_go_client_survives_ten_seconds_without_any_leader() {
    if !is_installed("etcdctl") {
        skipped("a_go_client_survives_ten_seconds_without_any_leader", "etcdctl is not on the PATH");
        return;
    }
    let mut cluster = Cluster::start(3, &[]).await;
    cluster.client().put("key", "value").await.unwrap();
    let leader = cluster.leader().await;
    let addr = cluster.nodes[leader].http();
    kill_peers(&mut cluster, leader);
    await_reads(addr, ELSEWHERE).await;
    let clients = [("get key", "key\nvalue\n"), ("put new value", "OK\n")].map(|(line, expected)| {
        let mut command = Command::new("etcdctl");
        command.args(["--endpoints", &addr.to_string(), "--dial-timeout=30s", "--command-timeout=60s"]);
        command.args(line.split(' ')).stdin(Stdio::null());
        (tokio::task::spawn_blocking(move || command.output().unwrap()), expected)
    });
    let_pass(Duration::from_secs(10));
    restore_quorum(&mut cluster, leader).await;
    for (client, expected) in clients {
        let output = client.await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
    }
    assert_eq!(all_keys(&cluster.nodes[leader])["kvs"][1]["version"], "1", "the put was applied once");
}
