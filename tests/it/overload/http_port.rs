//! How much of an HTTP port unauthenticated clients can take, and what is then left for others.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use aspen_access::open_files;
use aspen_api::HTTP_HEADER_MAX_BYTES;
use aspen_model::limits;
use aspen_store::memory::MemorySizes;
use bytes::Bytes;
use http_body_util::{Full, StreamBody};
use hyper::Request;
use hyper::body::{Body, Frame};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;

use crate::support::hosts::Hosts;
use crate::support::http::{connect, exchange, request};
use crate::support::node::Node;
use crate::support::{eventually, wait_until};

/// More connections than unauthenticated clients get, and than a node gets whose open files are limited to as
/// many.
const FLOOD_COUNT: usize = 4_096;

/// The memory of a node whose accounts the tests fill.
const LIMIT_BYTES: u64 = 1 << 30;

/// Full pages that leave no room for another one. Large replies have half of the account for output.
const PAGES_COUNT: usize = MemorySizes::within(LIMIT_BYTES).output_bytes / 2 / limits::RANGE_MAX_BYTES;

fn limited(dir: &std::path::Path) -> Node {
    Node::new(1, dir, &[]).with_memory(LIMIT_BYTES)
}

/// Connections on which a request was begun that never goes on.
fn open_silent(addr: SocketAddr, count: usize) -> Vec<TcpStream> {
    let open = |_| {
        let mut stream = connect(addr);
        // The node may have closed it.
        stream.write_all(b"GET /livez HTTP/1.1\r\n").ok();
        stream
    };
    (0..count).map(open).collect()
}

#[test]
fn probes_and_operators_are_answered_while_silent_connections_take_all_places() {
    open_files::raise_limit();
    let dir = tempfile::tempdir().unwrap();
    let mut node =
        Node::new(1, dir.path(), &[]).with_launcher(&["prlimit", &format!("--nofile={FLOOD_COUNT}")]);
    node.start_serving();
    let mut silent = Vec::new();
    wait_until("all places are taken", || {
        // They are closed in time, and those of an earlier round count no more.
        silent.clear();
        silent = open_silent(node.http(), FLOOD_COUNT);
        let answer = node.get("/leases");
        answer.status == 503 && answer.json()["error"]["code"] == "overloaded"
    });
    for path in ["/livez", "/readyz", "/metrics", "/doctor"] {
        assert_eq!(node.get(path).status, 200, "{path}");
    }
    node.aspen("--timeout 3 status");
    node.aspen(&format!("--timeout 3 backup {}", dir.path().join("backup").display()));
    drop(silent);
    wait_until("there are places again", || node.get("/leases").status == 200);
}

#[test]
fn one_address_without_the_token_keeps_nobody_else_out() {
    let Some(hosts) = Hosts::make(3, "one_address_without_the_token_keeps_nobody_else_out") else { return };
    open_files::raise_limit();
    let dir = hosts.dir();
    let file = dir.path().join("token");
    let token = "0123456789abcdef";
    fs::write(&file, token).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let addr = SocketAddr::from((hosts[0].address(), 4600));
    let (at, token_file) = (addr.to_string(), file.to_string_lossy().into_owned());
    let flags = ["--http-addr", &at, "--http-token-file", &token_file];
    let mut node = hosts[0].node(1, dir.path(), &flags);
    node.spawn();
    let probe = || hosts[2].within(|| TcpStream::connect(addr).is_ok());
    wait_until("the node listens", probe);

    let silent = hosts[1].within(|| open_silent(addr, FLOOD_COUNT));
    let bearing = format!("authorization: Bearer {token}\r\n");
    let started = std::time::Instant::now();
    let answer = hosts[2].within(|| request(addr, "GET", "/cluster", &bearing, b""));
    assert_eq!(answer.status, 200, "{answer:?}");
    let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap();
    assert!(took_ms < limits::HTTP_HEADER_TIMEOUT_MS, "it had to wait for a place: {took_ms} ms");
    drop(silent);
}

#[test]
fn connection_that_sends_half_of_a_first_line_is_closed_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    for half in ["PRI * HTTP", "GET /clus"] {
        let mut client = TcpStream::connect(node.http()).unwrap();
        client.set_read_timeout(Some(Duration::from_millis(limits::HTTP_HEADER_TIMEOUT_MS * 2))).unwrap();
        client.write_all(half.as_bytes()).unwrap();
        let ended = client.read_to_end(&mut Vec::new());
        let is_open = ended.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        assert!(!is_open, "'{half}' keeps a connection");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_that_nobody_takes_have_a_bound_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = limited(dir.path());
    node.start_serving();
    for key in ["a", "b", "c", "d"] {
        node.put(key, &"x".repeat(1_040_000));
    }
    let page = json!({ "range": { "prefix": "" } }).to_string();
    let ask = format!(
        "POST /read HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{page}",
        page.len()
    );
    let mut takers = Vec::new();
    for _ in 0..2 * PAGES_COUNT {
        // The system would take a whole page for one with a buffer of the usual size.
        let taker = TcpSocket::new_v4().unwrap();
        taker.set_recv_buffer_size(4_096).unwrap();
        let mut taker = taker.connect(node.http()).await.unwrap();
        taker.write_all(ask.as_bytes()).await.unwrap();
        takers.push(taker);
    }
    let mut waiting = await_page_that_waits(&node);
    assert_eq!(
        node.post("/read", &json!({ "range": { "prefix": "none" } })).status,
        200,
        "small reads do not wait"
    );
    drop(takers);
    assert_answered(&mut waiting);
}

/// Asks for a page of all keys until a request waits for memory, and returns that connection.
fn await_page_that_waits(node: &Node) -> TcpStream {
    let page = json!({ "range": { "prefix": "" } }).to_string();
    let head = "POST /read HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json";
    let mut waiting = None;
    wait_until("a page waits for memory", || {
        let mut client = connect(node.http());
        write!(client, "{head}\r\ncontent-length: {}\r\n\r\n{page}", page.len()).unwrap();
        waiting = Some(client);
        node.figure("aspen_replies_waiting") > 0.0
    });
    waiting.unwrap()
}

fn assert_answered(client: &mut TcpStream) {
    let mut status = [0; 12];
    client.read_exact(&mut status).unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200");
}

/// A client of HTTP/2 that answers pings, whatever it leaves of the replies.
async fn http2<B>(addr: SocketAddr) -> SendRequest<B>
where
    B: Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let stream = tokio::net::TcpStream::connect(addr).await.unwrap();
    let mut client = http2::Builder::new(TokioExecutor::new());
    client.initial_stream_window_size(16 * 1024);
    // h2 limits the small frames that are left unread by the size of this window.
    client.initial_connection_window_size(1 << 30);
    let (requests, connection) = client.handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    requests
}

fn of_http2(path: &str, content_type: &str, body: Vec<u8>) -> Request<Full<Bytes>> {
    let request = Request::post(format!("http://localhost{path}")).header("content-type", content_type);
    request.body(Full::from(body)).unwrap()
}

fn grpc(method: &str, message: &[u8]) -> Request<Full<Bytes>> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    of_http2(method, "application/grpc", [&[0], &length[..], message].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_left_untaken_on_a_living_connection_give_their_memory_back_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = limited(dir.path());
    node.start_serving();
    for key in ["a", "b", "c", "d"] {
        node.put(key, &"x".repeat(1_040_000));
    }
    let page = json!({ "range": { "prefix": "" } }).to_string().into_bytes();
    let client = http2(node.http()).await;
    let asked = (0..PAGES_COUNT).map(|_| {
        let (mut client, ask) = (client.clone(), of_http2("/read", "application/json", page.clone()));
        async move { client.send_request(ask).await.unwrap() }
    });
    let untaken = futures::future::join_all(asked).await;
    assert_answered(&mut await_page_that_waits(&node));
    drop(untaken);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_by_the_thousand_share_a_connection_and_have_a_bound_in_all() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = limited(dir.path());
    node.start_serving();
    // Of the key "a".
    let watch = grpc("/etcdserverpb.Watch/Watch", b"\x0a\x03\x0a\x01a");
    // Most streams renew leases and stay silent. So many watches, each with a timer, would overload a debug
    // build.
    let silent = || StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Infallible>>());
    let renewal = || grpc("/etcdserverpb.Lease/LeaseKeepAlive", b"").map(|_| silent());
    let (mut client, mut renewals) = (http2(node.http()).await, http2(node.http()).await);
    let before_mib = node.peak_mib();
    let begun = (0..2_048).map(|_| client.send_request(watch.clone()));
    let mut streams = futures::future::try_join_all(begun).await.unwrap();
    let refused = loop {
        let stream = renewals.send_request(renewal()).await.unwrap();
        if stream.headers().contains_key("grpc-status") {
            break stream;
        }
        streams.push(stream);
    };
    assert!(
        streams.len() > 8_000 && streams.iter().all(|stream| !stream.headers().contains_key("grpc-status"))
    );
    assert_eq!(refused.headers()["grpc-status"], "14", "{refused:?}");
    assert!(refused.headers()["grpc-message"].to_str().unwrap().contains("memory limit"), "{refused:?}");
    let (grown_mib, account_mib) =
        (node.peak_mib() - before_mib, MemorySizes::within(LIMIT_BYTES).open_bytes >> 20);
    assert!(
        grown_mib < account_mib as u64,
        "{} streams take {grown_mib} MiB, which is more than their charges",
        streams.len()
    );
    node.put("a", "other requests are served");
    streams.clear();
    eventually("there is room for another stream", async || {
        let stream = renewals.clone().send_request(renewal()).await.unwrap();
        !stream.headers().contains_key("grpc-status")
    })
    .await;
}

#[test]
fn head_of_a_request_has_a_bound() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start();
    let endless =
        format!("GET /livez HTTP/1.1\r\nhost: localhost\r\nx: {}", "x".repeat(HTTP_HEADER_MAX_BYTES));
    let answer = String::from_utf8_lossy(&exchange(node.http(), endless.as_bytes())).into_owned();
    assert!(answer.starts_with("HTTP/1.1 431"), "{answer}");
}
