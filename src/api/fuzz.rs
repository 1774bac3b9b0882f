//! A fuzz target of `fuzz/`, which sends arbitrary bytes on a connection to the HTTP API and checks the
//! responses.

use std::cell::OnceCell;
use std::sync::Arc;

use aspen_model::{BackupOrigin, KvError, RangeRequest, ReadReply, WriteReply};
use aspen_raft::backend::{BackupStream, KeyValueStore};
use aspen_raft::fuzz::{self, Seeds};
use aspen_store::mvcc::logged::LoggedRequest;
use axum::Router;
use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};

pub use super::etcd::fuzz::{etcd_json, etcd_message, json_seeds, message_seeds};
use super::fakes::{FakeAgents, FakeCluster, FakePeers, connection_of};
use super::{Api, ApiState};

/// The buffer size of the in-memory connection: how much can be written to it before the other side reads.
const STREAM_BYTES: usize = 64 * 1024;

/// A store that starts from a fresh state for each request.
struct FreshStore;

impl KeyValueStore for FreshStore {
    fn write(&self, logged: LoggedRequest) -> BoxFuture<'_, Result<WriteReply, KvError>> {
        Box::pin(async move { fuzz::write(logged.request).map(WriteReply::from) })
    }

    fn read(&self, request: RangeRequest) -> BoxFuture<'_, Result<ReadReply, KvError>> {
        Box::pin(async move {
            let (revision, range) = fuzz::read(&request)?;
            Ok(ReadReply::new(revision, range, None, Default::default()))
        })
    }

    fn backup(&self, _: BackupOrigin, _: u32) -> BoxFuture<'_, Result<BackupStream, KvError>> {
        Box::pin(async move { Err(KvError::BackupsFull { in_work: 1 }) })
    }
}

thread_local! {
    static SERVER: OnceCell<(Runtime, Router)> = const { OnceCell::new() };
}

fn server() -> (Runtime, Router) {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime needs little");
    let state = ApiState {
        kv: Arc::new(FreshStore),
        service: None,
        stopping: tokio_util::sync::CancellationToken::new(),
        cluster: Arc::new(FakeCluster::serving()),
        agents: Arc::new(FakeAgents::default()),
        peers: Arc::new(FakePeers::default()),
        load: Arc::default(),
        render_metrics: Arc::new(String::new),
        render_iroh_metrics: Arc::new(String::new),
        access: aspen_access::AccessList::default(),
        host_names: Vec::new(),
        client_urls: Arc::default(),
        memory: Default::default(),
    };
    let router = super::fakes::over(Api::new(state), connection_of(0));
    (runtime, router)
}

/// Sends `input` as the entire content of one connection, and returns whether the first request succeeded.
///
/// Panics if a response has status 500, or if an error response has a body that is not JSON with an error
/// code.
pub fn http_request(input: &[u8]) -> bool {
    let answers = SERVER.with(|server_once| {
        let (runtime, router) = server_once.get_or_init(server);
        runtime.block_on(talk(router.clone(), input))
    });
    let mut rest = &answers[..];
    let mut first = None;
    while let Some(answer) = Answer::take(&mut rest) {
        first = first.or(Some(answer.status));
        assert_ne!(answer.status, 500, "a request is answered with a fault of the node's own");
        // hyper itself answers input that is not valid HTTP, with a status and an empty body.
        if answer.status >= 400 && !answer.body.is_empty() {
            let error: serde_json::Value = serde_json::from_slice(answer.body).expect("an error is JSON");
            assert!(error["error"]["code"].is_string(), "an error has a code: {error}");
        }
    }
    first.is_some_and(|status| status < 300)
}

/// Sends `input` on a new connection, and returns all bytes that the server sends until the connection ends.
async fn talk(router: Router, input: &[u8]) -> Vec<u8> {
    let (server, client) = tokio::io::duplex(STREAM_BYTES);
    let (mut reader, mut writer) = tokio::io::split(client);
    // The client sends all requests without waiting for responses, and then closes its side. `half_close`
    // makes the server answer all of them anyway.
    let serve = http1::Builder::new()
        .half_close(true)
        .serve_connection(TokioIo::new(server), TowerToHyperService::new(router));
    let send = async {
        // Ignore write errors, because the server may close the connection before it has read all of the
        // input.
        writer.write_all(input).await.ok();
        writer.shutdown().await.ok();
    };
    let mut answers = Vec::new();
    let read = reader.read_to_end(&mut answers);
    let (_, (), read) = tokio::join!(serve, send, read);
    read.expect("a stream within the process does not break");
    answers
}

struct Answer<'a> {
    status: u16,
    body: &'a [u8],
}

impl<'a> Answer<'a> {
    /// Parses the next HTTP response from `rest`, and advances `rest` past it. Returns `None` if no complete
    /// response head is left. If the bytes that follow do not match `Content-Length`, returns an empty body
    /// and discards all of `rest`.
    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let head_bytes = rest.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
        let (head, behind) = rest.split_at(head_bytes);
        let head = std::str::from_utf8(head).expect("the head of an answer is text");
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.expect("an answer begins with its status");
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
        let length = length.map_or(0, |length| length.parse().expect("a length is a number"));
        // The response to a HEAD request has a `Content-Length` but no body, so fewer bytes may follow.
        let (body, behind) = behind.split_at(behind.len().min(length));
        let is_whole = length == body.len() && (behind.is_empty() || behind.starts_with(b"HTTP/1.1 "));
        *rest = if is_whole { behind } else { &[] };
        Some(Self { status, body: if is_whole { body } else { &[] } })
    }
}

pub fn request_seeds() -> Seeds {
    let post = |path: &str, body: &str| {
        let length = body.len();
        format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}").into_bytes()
    };
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nhost: [::1]:4600\r\n\r\n").into_bytes();
    let chunked = "POST /write HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-type: application/json; charset=utf-8\r\ntransfer-encoding: chunked\r\n\r\n1f\r\n{\"put\":{\"key\":\"a\",\"value\":\"1\"}}\r\n0\r\n\r\n";
    let two = [get("/livez"), post("/read", r#"{"get":{"key":"a"}}"#)].concat();
    vec![
        ("write", post("/write", r#"{"put":{"key":"a","value":"1"}}"#)),
        ("write-chunked", chunked.into()),
        ("read", post("/read", r#"{"range":{"prefix":"YQ=="},"encoding":"base64"}"#)),
        ("compact", post("/write", r#"{"compact":{"revision":2}}"#)),
        ("two", two),
        ("tickets", get("/tickets")),
        ("new-ticket", post("/tickets", r#"{"uses":2}"#)),
        ("revoke", b"DELETE /tickets/abababababababab HTTP/1.1\r\nhost: localhost\r\n\r\n".to_vec()),
        ("add-learner", post("/add-learner", r#"{"ticket":"node-3"}"#)),
        ("change-membership", post("/change-membership", r#"{"voters":[1,2]}"#)),
        ("transfer-leader", post("/transfer-leader", "{}")),
        ("peers", get("/peers")),
        ("add-peers", post("/peers", r#"{"peers":["node-4"]}"#)),
        ("cluster", get("/cluster")),
        ("health", get("/health")),
        ("metrics", get("/metrics")),
    ]
}
