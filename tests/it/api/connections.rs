//! The connections of ordinary clients stay open and are served.

mod backoff;
mod fleet;
mod frames;
mod handshakes;
mod health;
mod remote;

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use aspen_access::open_files;
use aspen_client::tls::{Connector, TlsFiles};
use aspen_model::messages::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use serde_json::json;
use tempfile::TempDir;

use crate::support::bearer::{begin, headers, post, read_until};
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::tunnel::Tunnel;
use crate::support::{PATIENCE, skipped, wait_until};
use frames::{Client, DATA, END_STREAM, RST_STREAM, framed};

/// What gRPC clients send as `:authority`.
const AUTHORITIES: [&str; 10] = [
    "#initially=[http://127.0.0.1:2379;http://127.0.0.2:2379]",
    "127.0.0.1:2379",
    "a:1,b:2",
    "/run/etcd.sock",
    "",
    "%2Frun%2Fetcd.sock",
    "http://127.0.0.1:2379",
    "::1:2379",
    "etcd cluster",
    "bücher.example:2379",
];

const CANCEL: [u8; 4] = [0, 0, 0, 8];

/// A node on which the key `a` has the value `found`.
fn serving() -> (TempDir, Node) {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    node.put("a", "found");
    (dir, node)
}

fn write_secret(path: &Path, text: &str) -> String {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

async fn http2_client<B>(addr: SocketAddr) -> SendRequest<B>
where
    B: hyper::body::Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let stream = tokio::net::TcpStream::connect(addr).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (requests, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    requests
}

fn grpc<B>(method: &str, body: B) -> Request<B> {
    let request = Request::post(format!("http://localhost/etcdserverpb.{method}"));
    request.header("content-type", "application/grpc").body(body).unwrap()
}

/// The second round refers to the table entries of the first.
async fn assert_serves_any_authority(client: &mut Client) {
    for authority in AUTHORITIES.iter().chain(&AUTHORITIES) {
        client.assert_reads(authority).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_authority_is_served_over_tcp_and_through_a_tunnel() {
    let (dir, node) = serving();
    let tunnel = Tunnel::open(dir.path(), &[&node.aspen("client add app")]);
    for addr in [node.http(), tunnel.addr] {
        assert_serves_any_authority(&mut Client::connect(addr).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_authority_is_served_over_tls_and_none_lets_a_page_of_another_site_in() {
    let dir = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let cert = write_secret(&dir.path().join("cert"), &certified.cert.pem());
    let key = write_secret(&dir.path().join("key"), &certified.signing_key.serialize_pem());
    let mut node = Node::new(1, dir.path(), &["--tls-cert", &cert, "--tls-key", &key]);
    node.start();
    wait_until("the node leads", || node.log().contains("leads in term"));
    let connector =
        Connector::new(&TlsFiles { authorities: Some(cert.into()), identity: None }, &[]).unwrap();
    let stream = connector.open(&format!("https://{}", node.http()).parse().unwrap()).await.unwrap();
    let mut client = Client::over(TokioIo::new(stream)).await;
    let put = client.open_grpc("/run/etcd.sock", "KV/Put").await;
    client.send(DATA, END_STREAM, put, &framed(b"\x0a\x01a\x12\x05found")).await;
    client.body_of(put).await;
    assert_serves_any_authority(&mut client).await;

    for (authority, origin, expected) in [
        ("node.example", "https://node.example", "found"),
        ("node.example", "https://other.example", "not_from_pages"),
        ("a:1,b:2", "https://a:1,b:2", "not_from_pages"),
        ("a:1,b:2", "https://node.example", "not_from_pages"),
        ("a:1,b:2", "https://localhost", "not_from_pages"),
        ("", "https://", "not_from_pages"),
    ] {
        let stream = client
            .open(authority, "/read", &[("content-type", "application/json"), ("origin", origin)])
            .await;
        client.send(DATA, END_STREAM, stream, br#"{"get": {"key": "a"}}"#).await;
        let answer = String::from_utf8(client.body_of(stream).await).unwrap();
        assert!(answer.contains(expected), "'{authority}' from {origin}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_calls_that_time_out_together_leave_the_connection_open() {
    let (_dir, node) = serving();
    let mut client = Client::connect(node.http()).await;
    client.assert_reads("localhost").await;
    // The burst must fit into the buffers of the two sockets.
    node.signal("STOP");
    for _ in 0..2_000 {
        let stream = client.open_grpc("localhost", "KV/Range").await;
        client.send(DATA, END_STREAM, stream, &framed(b"\x0a\x01a")).await;
        client.send(RST_STREAM, 0, stream, &CANCEL).await;
    }
    let flushed = tokio::time::timeout(PATIENCE, client.flush()).await;
    node.signal("CONT");
    flushed.expect("the sockets hold the burst");
    client.assert_reads("localhost").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_of_refused_calls_empty_frames_and_pings_leave_the_connection_open() {
    let (_dir, node) = serving();
    let mut client = Client::connect(node.http()).await;
    println!("phase: bodies arrive after their calls were refused");
    let mut refused = Vec::new();
    for _ in 0..1_500 {
        refused.push(client.open_grpc("localhost", "KV/NoSuchMethod").await);
    }
    let mut resets = 0;
    while resets < refused.len() {
        resets += usize::from(client.receive().await.kind == RST_STREAM);
    }
    for stream in refused {
        client.send(DATA, END_STREAM, stream, &framed(b"")).await;
    }
    client.assert_reads("localhost").await;

    println!(
        "phase: pings without a call, as Go's client sends them to keep a connection and to size its window"
    );
    for number in 0..200 {
        client.ping(number).await;
    }

    println!("phase: empty DATA frames");
    let stream = client.open_grpc("localhost", "KV/Range").await;
    for _ in 0..200 {
        client.send(DATA, 0, stream, &[]).await;
    }
    client.send(DATA, END_STREAM, stream, &framed(b"\x0a\x01a")).await;
    assert!(client.body_of(stream).await.escape_ascii().to_string().contains("found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_of_ten_thousand_leases_in_one_burst_are_all_answered() {
    const COUNT: i64 = 10_000;
    const TTL_S: i64 = 600;
    let (_dir, node) = serving();
    let grants = http2_client(node.http()).await;
    let grant = async |id| {
        let message = framed(&LeaseGrantRequest { id, ttl: TTL_S }.encode_to_vec());
        let granted =
            grants.clone().send_request(grpc("Lease/LeaseGrant", Full::<Bytes>::from(message))).await;
        let granted = granted.unwrap().into_body().collect().await.unwrap();
        assert_eq!(granted.trailers().expect("it is granted")["grpc-status"], "0");
    };
    stream::iter(1..=COUNT).for_each_concurrent(200, grant).await;

    // Each renewal has a frame of its own. Together they take 80 kB of the stream's window.
    let mut client = Client::connect(node.http()).await;
    let stream = client.open_grpc("localhost", "Lease/LeaseKeepAlive").await;
    for id in 1..=COUNT {
        client.send(DATA, 0, stream, &framed(&LeaseKeepAliveRequest { id }.encode_to_vec())).await;
    }
    client.send(DATA, END_STREAM, stream, &[]).await;
    let answers = client.body_of(stream).await;
    let mut rest = &answers[..];
    for id in 1..=COUNT {
        let (prefix, _) = rest.split_first_chunk::<5>().unwrap_or_else(|| panic!("no answer for lease {id}"));
        let message;
        (message, rest) = rest[5..].split_at(usize::from(prefix[4]));
        let renewed = LeaseKeepAliveResponse::decode(message).unwrap();
        assert_eq!((renewed.id, renewed.ttl), (id, TTL_S));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_uploads_give_their_memory_to_a_put_on_the_same_connection() {
    let dir = tempfile::tempdir().unwrap();
    // This cache leaves the least to the pools, which three of these puts then fill.
    let cache_bytes = (1_u64 << 40).to_string();
    let mut node = Node::new(1, dir.path(), &[]).with_env("ASPEN_STORAGE_OPTIONS__CACHE_BYTES", &cache_bytes);
    node.start_serving();
    let mut client = Client::connect(node.http()).await;
    for _ in 0..3 {
        let stream = client.open_grpc("localhost", "KV/Put").await;
        client.send(DATA, 0, stream, &framed(&vec![0; 1_095_000])[..1_000]).await;
    }
    let value = "v".repeat(client.stream_window_bytes as usize - 100);
    let stream = client.open_grpc("localhost", "KV/Put").await;
    for data in framed(&aspen_model::PutRequest::new("a", value.clone()).encode_to_vec()).chunks(16 * 1024) {
        client.send(DATA, 0, stream, data).await;
    }
    client.send(DATA, END_STREAM, stream, &[]).await;
    client.flush().await;
    // Without the memory, the put would be refused before the paused ones time out.
    crate::support::wait_until("the put is stored", || node.value("a").as_ref() == Some(&value));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_puts_that_share_a_connection_arrive_intact_unless_they_exceed_their_length() {
    let (_dir, node) = serving();
    let stream = TokioIo::new(tokio::net::TcpStream::connect(node.http()).await.unwrap());
    let (mut requests, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let puts = [("one", 0), ("two", 1), ("three", 0), ("four", 1_000_000), ("five", 0)];
    let calls = puts.map(|(key, excess_bytes)| {
        let mut put = framed(&aspen_model::PutRequest::new(key, key.repeat(200_000)).encode_to_vec());
        put.resize(put.len() + excess_bytes, 0);
        // A stream has no `content-length`.
        let body = http_body_util::StreamBody::new(http_body_util::BodyStream::new(Full::<Bytes>::from(put)));
        let request =
            Request::post("http://localhost/etcdserverpb.KV/Put").header("content-type", "application/grpc");
        requests.send_request(request.body(body).unwrap())
    });
    for ((key, excess_bytes), call) in puts.into_iter().zip(calls) {
        let response = tokio::time::timeout(PATIENCE, call).await.unwrap().unwrap();
        let refusal = response.headers().get("grpc-message").map(|message| message.to_str().unwrap());
        assert_eq!(refusal.is_some_and(|text| text.contains("declared")), excess_bytes > 0, "{refusal:?}");
        assert!(node.value(key) == (excess_bytes == 0).then(|| key.repeat(200_000)), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_little_memory_refuses_a_flood_of_puts_before_their_bodies_arrive() {
    let dir = tempfile::tempdir().unwrap();
    // This cache leaves the least to the pools, which then take about 600 of these puts.
    let cache_bytes = (1_u64 << 40).to_string();
    let mut node = Node::new(1, dir.path(), &[]).with_env("ASPEN_STORAGE_OPTIONS__CACHE_BYTES", &cache_bytes);
    node.start_serving();
    let mut client = Client::connect(node.http()).await;
    let (put, mut last) = (framed(&vec![0; 42_000]), 0);
    for _ in 0..900 {
        last = client.open_grpc("localhost", "KV/Put").await;
        client.send(DATA, 0, last, &put[..100]).await;
    }
    let mut refusal = client.receive().await;
    while refusal.stream == 0 || refusal.flags & END_STREAM == 0 {
        refusal = client.receive().await;
    }
    assert!(refusal.stream > last / 2, "an early put timed out first");
}

/// Sends a GET that leaves the connection open, and reads its answer, which must be a success.
fn assert_gets(stream: &mut TcpStream, token: &str, path: &str) {
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{}\r\n", headers(token));
    stream.write_all(request.as_bytes()).unwrap();
    let answer = read_until(stream, "}");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[test]
fn only_an_authorized_http1_connection_may_idle_and_a_slow_head_never() {
    const TOKEN: &str = "0123456789abcdef";
    let dir = tempfile::tempdir().unwrap();
    let file = write_secret(&dir.path().join("token"), TOKEN);
    let mut node = Node::new(1, dir.path(), &["--http-token-file", &file]);
    node.start_serving();
    let [mut idle, mut slow, mut anonymous] = [(); 3].map(|()| connect(node.http()));
    let mut watch = begin(node.http(), TOKEN, "GET", "/watch?key=a", &json!({}));
    read_until(&mut watch, "\nid:");
    assert_gets(&mut idle, TOKEN, "/health");
    assert_gets(&mut slow, TOKEN, "/health");
    slow.write_all(b"GET /health HTTP/1.1\r\nho").unwrap();
    anonymous.write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    read_until(&mut anonymous, "Connection: close");
    // The timeout of `slow` began after `idle` fell silent.
    for mut closed in [slow, anonymous] {
        closed.read_to_end(&mut Vec::new()).expect("the node closes the connection in time");
    }
    assert_gets(&mut idle, TOKEN, "/health");
    post(node.http(), TOKEN, "/write", &json!({"put": {"key": "a", "value": "late"}})).ok();
    read_until(&mut watch, "late");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_limited_by_open_files_and_a_refusal_names_the_limit() {
    // 5,000 connections for one address, and what the node needs besides.
    const OPEN_FILES: usize = 6_933;
    open_files::raise_limit();
    if open_files::connections_max_count() < 2 * OPEN_FILES {
        return skipped(
            "connections_are_limited_by_open_files_and_a_refusal_names_the_limit",
            "too few open files",
        );
    }
    let dir = tempfile::tempdir().unwrap();
    let mut node =
        Node::new(1, dir.path(), &[]).with_launcher(&["prlimit", &format!("--nofile={OPEN_FILES}")]);
    node.start_serving();
    let mut open = Vec::new();
    while !node.log().contains("connection limit reached (5000 connections from one address)") {
        assert!(open.len() < OPEN_FILES, "the node accepts more connections than it has files for");
        for _ in 0..100 {
            open.push(connect(node.http()));
            assert_gets(open.last_mut().unwrap(), "", "/health");
        }
    }
    assert!(open.len() >= 5_000, "{}", open.len());
    // A place may have been freed by the node's last readiness probe.
    open.extend([(); 4].map(|()| connect(node.http())));
    let range = grpc("KV/Range", Full::<Bytes>::from(framed(b"\x0a\x01a")));
    let refused = http2_client(node.http()).await.send_request(range).await.unwrap();
    assert_eq!(refused.headers()["grpc-status"], "14");
    assert_eq!(refused.headers()["grpc-message"], "there is no connection available");
    assert!(refused.headers()["aspen-reason"].to_str().unwrap().contains("connections"), "{refused:?}");
    assert_gets(&mut open[0], "", "/health");
}
