//! The router over fakes: every way that a request can fail, and the bounds.

mod clusters;
mod identification;
mod memory;
mod wire;

use aspen_model::request::Op;
use aspen_model::restore_step::Step;
use aspen_model::status::AgentReply;
use aspen_model::{
    AgentError, CompactionRequest, KvError, LeaderHint, NodeId, NodeState, Reply, RestoreId, Revision,
    SnapshotMade,
};
use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use futures::StreamExt;
use serde_json::{Value as Json, json};
use tower::ServiceExt;

use super::fakes::{FakeAgents, FakeCluster, FakePeers, FakeStore, any_kv, connection_of, over, status};
use super::*;

const TOKEN: &str = "0123456789abcdef";

pub(crate) fn state(kv: FakeStore) -> ApiState {
    ApiState {
        kv: Arc::new(kv),
        service: None,
        stopping: tokio_util::sync::CancellationToken::new(),
        cluster: Arc::new(FakeCluster::serving()),
        agents: Arc::new(FakeAgents::default()),
        peers: Arc::new(FakePeers::default()),
        load: Arc::default(),
        render_metrics: Arc::new(|| "aspen_up 1\n".to_owned()),
        render_iroh_metrics: Arc::new(|| "iroh_up 1\n".to_owned()),
        access: AccessList::default(),
        host_names: Vec::new(),
        client_urls: Arc::default(),
        memory: Default::default(),
    }
}

fn with_token() -> AccessList {
    let tokens = vec![aspen_client::token::HttpToken::new(TOKEN).unwrap()];
    AccessList::new(aspen_access::Configured { tokens, ..Default::default() })
}

/// The router, as root meets it.
fn router(state: ApiState) -> Router {
    router_within(state, Bounds::default())
}

fn router_within(state: ApiState, bounds: Bounds) -> Router {
    over(Api::within(state, bounds), connection_of(0))
}

fn api(kv: FakeStore) -> Router {
    router(state(kv))
}

fn post(path: &str, body: &str) -> Request<Body> {
    Request::post(path)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(body.to_owned()))
        .unwrap()
}

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

async fn text(router: &Router, request: Request<Body>) -> (StatusCode, String) {
    let response = router.clone().oneshot(request).await.unwrap();
    let status = response.status();
    let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    (status, String::from_utf8(bytes.to_vec()).unwrap())
}

/// Sends a request whose body may break off.
async fn status_of(router: &Router, request: Request<Body>) -> u16 {
    router.clone().oneshot(request).await.unwrap().status().as_u16()
}

async fn answer(router: &Router, request: Request<Body>) -> (u16, Json) {
    let (status, text) = text(router, request).await;
    (status.as_u16(), serde_json::from_str(&text).unwrap_or_else(|_| panic!("no JSON: {text}")))
}

/// Sends a request that must fail, and gives status and code.
async fn refusal(router: &Router, request: Request<Body>) -> (u16, String) {
    let (status, body) = answer(router, request).await;
    let error = &body["error"];
    assert!(error["message"].as_str().is_some_and(|message| !message.is_empty()), "{body}");
    assert!(error["action"].as_str().is_some_and(|action| !action.is_empty()), "{body}");
    (status, error["code"].as_str().expect("a code").to_owned())
}

#[tokio::test]
async fn write_and_read_answer_in_the_documented_form() {
    let router = api(FakeStore::default());
    let (status, body) = answer(&router, post("/write", r#"{"put":{"key":"a","value":"1"}}"#)).await;
    assert_eq!(status, 200);
    assert_eq!(body, json!({"revision": 7, "succeeded": true, "results": [{"put": {}}], "replayed": false}));
    let (status, body) = answer(&router, post("/read", r#"{"get":{"key":"a"}}"#)).await;
    assert_eq!(status, 200);
    let kv = json!({
        "key": "a", "value": "1", "create_revision": 1, "mod_revision": 2, "version": 2, "lease": 0
    });
    assert_eq!(body, json!({"revision": 7, "kvs": [kv], "more": false}));
}

#[tokio::test]
async fn base64_goes_both_ways_and_is_asked_for_where_text_cannot_say_it() {
    let router = api(FakeStore::reading(any_kv(b"a", b"\xff\x00")));
    let request = post("/read", r#"{"get":{"key":"a"}}"#);
    assert_eq!(refusal(&router, request).await, (406, "not_utf8".to_owned()));
    let (status, body) =
        answer(&router, post("/read", r#"{"get":{"key":"YQ=="},"encoding":"base64"}"#)).await;
    assert_eq!((status, &body["kvs"][0]["value"]), (200, &json!("/wA=")));
}

#[tokio::test]
async fn every_failure_of_the_store_has_its_status() {
    let leader = LeaderHint { node_id: NodeId(2), http_addr: Some("10.0.0.2:4600".parse().unwrap()) };
    let reason = || "cut".to_owned();
    let failures = [
        (KvError::ZeroSequence, 400),
        (KvError::FutureRevision { requested: Revision(9), current: Revision(1) }, 400),
        (KvError::KeyTooLarge { bytes: 2, max_bytes: 1 }, 413),
        (KvError::ValueTooLarge { bytes: 2, max_bytes: 1 }, 413),
        (KvError::TooManyOps { ops: 2, max_ops: 1 }, 413),
        (KvError::RequestTooLarge { bytes: 2, max_bytes: 1 }, 413),
        (KvError::SequenceTooOld { sequence: 1, last: 2 }, 409),
        (KvError::SessionExpired { forgotten: Revision(3) }, 409),
        (KvError::Compacted { requested: Revision(1), compacted: Revision(5) }, 410),
        (KvError::NotLeader { leader: leader.clone(), reason: reason() }, 503),
        (KvError::NoQuorum { waited_ms: 5_000, reason: reason() }, 503),
        (KvError::OutcomeUnknown { waited_ms: 5_000 }, 504),
        (KvError::NotInitialized, 503),
        (KvError::Recovering, 503),
        (KvError::Overloaded { in_work: 1 }, 503),
        (KvError::Stopping { reason: reason() }, 503),
        (KvError::Storage { reason: reason() }, 500),
        (KvError::UnsupportedByBackend { backend: reason(), operation: reason() }, 501),
        (KvError::NotEmpty { keys: 2, revision: Revision(3) }, 409),
        (KvError::NoSuchRestore { id: RestoreId::random() }, 409),
        (KvError::RestoreOutOfOrder { given: 2, expected: 1 }, 409),
        (KvError::BadRestore { reason: reason() }, 400),
        (KvError::BackupsFull { in_work: 1 }, 503),
        (KvError::DiskStalled { node_id: NodeId(1), waited_ms: 3_000 }, 503),
        (KvError::ReadTimedOut { node_id: NodeId(1), waited_ms: 5_000 }, 503),
        (KvError::DiskFull { node_id: NodeId(1), free_bytes: 1, kept_bytes: 2, needed_bytes: 3 }, 507),
    ];
    for (error, status) in failures {
        let code = error.code().to_owned();
        let router = api(FakeStore::failing(error));
        let write = refusal(&router, post("/write", r#"{"delete":{"key":"a"}}"#)).await;
        assert_eq!(write, (status, code.clone()));
        let read = refusal(&router, post("/read", r#"{"get":{"key":"a"}}"#)).await;
        assert_eq!(read, (status, code.clone()));
        assert_eq!(refusal(&router, get("/backup")).await, (status, code.clone()));
        assert_eq!(refusal(&router, post("/restore", r#"{"abort":{}}"#)).await, (status, code));
    }
}

#[tokio::test]
async fn error_carries_leader_and_values() {
    let leader = LeaderHint { node_id: NodeId(2), http_addr: Some("10.0.0.2:4600".parse().unwrap()) };
    let router = api(FakeStore::failing(KvError::NotLeader { leader, reason: "cut".to_owned() }));
    let (_, body) = answer(&router, post("/read", r#"{"get":{"key":"a"}}"#)).await;
    assert_eq!(body["error"]["leader"], json!({"node_id": 2, "http_addr": "10.0.0.2:4600"}));
    let error = KvError::Compacted { requested: Revision(1), compacted: Revision(5) };
    let (_, body) = answer(&api(FakeStore::failing(error)), post("/read", r#"{"get":{"key":"a"}}"#)).await;
    assert_eq!(body["error"]["details"], json!({"requested": 1, "compacted": 5}));
}

#[tokio::test]
async fn malformed_requests_each_have_their_own_error() {
    let router = api(FakeStore::default());
    let bad_json = post("/write", "{\"put\":\n {\"key\":");
    let (status, body) = answer(&router, bad_json).await;
    assert_eq!((status, &body["error"]["code"]), (400, &json!("bad_json")));
    assert_eq!(body["error"]["details"], json!({"line": 2, "column": 8}));

    let misspelt = post("/read", r#"{"get":{"key":"a"},"consistancy":"stale"}"#);
    let (_, body) = answer(&router, misspelt).await;
    assert!(body["error"]["message"].as_str().unwrap().contains("`consistency`"), "{body}");

    assert_eq!(refusal(&router, post("/write", "{}")).await, (400, "bad_request".to_owned()));
    assert_eq!(refusal(&router, get("/nowhere")).await, (404, "unknown_path".to_owned()));
    assert_eq!(refusal(&router, get("/write")).await, (405, "wrong_method".to_owned()));
    let untyped = Request::post("/write").body(Body::from("{}")).unwrap();
    assert_eq!(refusal(&router, untyped).await, (415, "wrong_content_type".to_owned()));
    let form = Request::post("/read").header(header::CONTENT_TYPE, "text/plain").body(Body::from("{}"));
    assert_eq!(refusal(&router, form.unwrap()).await, (415, "wrong_content_type".to_owned()));
}

#[tokio::test]
async fn wrong_method_is_told_the_right_one() {
    let response = api(FakeStore::default()).oneshot(get("/write")).await.unwrap();
    assert_eq!(response.headers()[header::ALLOW], "POST");
}

#[tokio::test]
async fn body_over_the_limit_is_refused_with_the_limit() {
    let router = api(FakeStore::default());
    let request = post("/write", &" ".repeat(limits::HTTP_BODY_MAX_BYTES + 1));
    let (status, body) = answer(&router, request).await;
    assert_eq!((status, &body["error"]["code"]), (413, &json!("body_too_large")));
    assert_eq!(body["error"]["details"], json!({"max_bytes": limits::HTTP_BODY_MAX_BYTES}));
}

#[tokio::test]
async fn browser_is_refused_what_it_sends_for_another_site() {
    let router = api(FakeStore::default());
    let with = |headers: &[(&str, &str)]| {
        let mut request = get("/backup");
        for (name, value) in headers {
            request.headers_mut().insert(name.parse::<header::HeaderName>().unwrap(), value.parse().unwrap());
        }
        request
    };
    let host = ("host", "127.0.0.1:4600");
    for let_in in [
        &[host][..],
        &[host, ("sec-fetch-site", "none")],
        &[host, ("sec-fetch-site", "same-origin"), ("origin", "http://127.0.0.1:4600")],
    ] {
        assert_eq!(status_of(&router, with(let_in)).await, 200, "{let_in:?}");
    }
    for refused in [
        &[host, ("sec-fetch-site", "cross-site")][..],
        &[host, ("sec-fetch-site", "same-site")],
        &[host, ("origin", "http://evil.example")],
        &[host, ("origin", "http://127.0.0.1:8080")],
        &[host, ("origin", "null")],
        &[("origin", "http://127.0.0.1:4600")],
    ] {
        assert_eq!(refusal(&router, with(refused)).await, (403, "not_from_pages".to_owned()), "{refused:?}");
    }
    for host in ["127.0.0.1:4600", "[::1]:4600", "localhost:4600", "LOCALHOST", "192.0.2.1", "::1"] {
        assert_eq!(status_of(&router, with(&[("host", host)])).await, 200, "{host}");
    }
    for host in
        ["evil.example:4600", "evil.example", "localhost.evil.example", "127.0.0.1.evil.example:80", ""]
    {
        let refused = refusal(&router, with(&[("host", host)])).await;
        assert_eq!(refused, (403, "not_from_pages".to_owned()), "{host}");
    }
    let mut probe = get("/livez");
    probe.headers_mut().insert(header::HOST, "aspen.example".parse().unwrap());
    assert_eq!(status_of(&router, probe).await, 200, "a probe tells nothing that others may not know");
}

#[tokio::test]
async fn node_that_is_open_to_local_users_lets_only_root_and_its_own_user_administer() {
    let other = rustix::process::geteuid().as_raw() + 1;
    let access =
        AccessList::new(aspen_access::Configured { is_open_to_local_users: true, ..Default::default() });
    let api = Api::new(ApiState { access, ..state(FakeStore::default()) });
    let by = |user: u32| over(api.clone(), connection_of(user));
    let operations = [
        get("/backup"),
        post("/restore", r#"{"abort":{}}"#),
        post("/init", ""),
        post("/add-learner", r#"{"ticket":"node-3"}"#),
        post("/change-membership", r#"{"voters":[1,2]}"#),
        get("/tickets"),
        post("/tickets", "{}"),
        Request::delete("/tickets/abababababababab").body(Body::empty()).unwrap(),
        post("/replace-member", r#"{"node_id":2,"ticket":"node-3"}"#),
        post("/transfer-leader", "{}"),
        post("/upgrade/finalize", ""),
        post("/peers", r#"{"peers":["node-4"]}"#),
        post("/nodes/2/snapshot", ""),
        post("/nodes/2/compact-files", ""),
        post("/nodes/2/elect", ""),
        post("/nodes/2/transfer-leader", "{}"),
        post("/nodes/2/log-filter", "{}"),
        get("/nodes/2/support-bundle"),
    ];
    for operation in operations {
        let path = operation.uri().path().to_owned();
        assert_eq!(refusal(&by(other), operation).await, (403, "not_operator".to_owned()), "{path}");
    }
    for open in [
        post("/read", r#"{"get":{"key":"a"}}"#),
        post("/write", r#"{"put":{"key":"a","value":"1"}}"#),
        get("/cluster"),
        get("/peers"),
        get("/health"),
        get("/metrics"),
    ] {
        let path = open.uri().path().to_owned();
        assert_eq!(status_of(&by(other), open).await, 200, "{path}");
    }
    for operator in [0, rustix::process::geteuid().as_raw()] {
        assert_eq!(status_of(&by(operator), get("/backup")).await, 200);
    }
}

#[tokio::test]
async fn keys_are_closed_to_other_and_unknown_unix_users() {
    let other = connection_of(rustix::process::geteuid().as_raw() + 1);
    let unknown = Arc::new(Connection::new(crate::server::peer_uid::SocketOwner::default(), None, false));
    for connection in [other, unknown] {
        let router = over(Api::new(state(FakeStore::default())), connection);
        for request in [
            post("/read", r#"{"get":{"key":"a"}}"#),
            post("/write", r#"{"delete":{"key":"a"}}"#),
            post("/leases/1/renew", ""),
            get("/watch?key=a"),
        ] {
            let (status, body) = answer(&router, request).await;
            assert_eq!((status, &body["error"]["code"]), (403, &json!("not_operator")), "{body}");
            assert!(body["error"]["action"].as_str().unwrap().contains("open_to_local_users"), "{body}");
        }
        for path in ["/livez", "/health", "/metrics", "/cluster", "/"] {
            assert_eq!(status_of(&router, get(path)).await, 200, "{path}");
        }
    }
}

#[tokio::test]
async fn wrong_token_is_refused_although_its_sender_needs_none() {
    let router = api(FakeStore::default());
    for mut request in [get("/whoami"), get("/backup"), post("/read", r#"{"get":{"key":"a"}}"#)] {
        request.headers_mut().insert(header::AUTHORIZATION, "Bearer wrong".parse().unwrap());
        assert_eq!(refusal(&router, request).await, (401, "unauthenticated".to_owned()));
    }
}

#[tokio::test]
async fn proxy_does_not_lend_its_user_to_whom_it_serves() {
    let router = api(FakeStore::default());
    for header in ["forwarded", "x-forwarded-for", "x-real-ip", "via"] {
        let passed_on =
            |path: &str| Request::get(path).header(header, "192.0.2.1").body(Body::empty()).unwrap();
        assert_eq!(
            refusal(&router, passed_on("/backup")).await,
            (403, "not_operator".to_owned()),
            "{header}"
        );
        assert_eq!(status_of(&router, passed_on("/cluster")).await, 200, "{header}");
        let mut read = post("/read", r#"{"get":{"key":"a"}}"#);
        read.headers_mut().insert(header, "192.0.2.1".parse().unwrap());
        assert_eq!(refusal(&router, read).await, (403, "not_operator".to_owned()), "{header}");
    }
    let unknown = crate::server::peer_uid::SocketOwner { user: Arc::default(), ends: None };
    let without_socket =
        over(Api::new(state(FakeStore::default())), Arc::new(Connection::new(unknown, None, false)));
    assert_eq!(refusal(&without_socket, get("/backup")).await, (403, "not_operator".to_owned()));
}

#[tokio::test]
async fn token_is_asked_for_everywhere_but_on_the_two_probes() {
    let router = router(ApiState { access: with_token(), ..state(FakeStore::default()) });
    for path in [
        "/health",
        "/metrics",
        "/iroh-metrics",
        "/activity",
        "/nodes/2/activity",
        "/cluster",
        "/doctor",
        "/peers",
        "/nowhere",
    ] {
        assert_eq!(refusal(&router, get(path)).await, (401, "unauthorized".to_owned()), "{path}");
    }
    assert_eq!(text(&router, get("/livez")).await.0, StatusCode::OK);
    assert_eq!(text(&router, get("/readyz")).await.0, StatusCode::OK);
    for (sent, status) in [
        (format!("Bearer {TOKEN}"), 200),
        (format!("bearer {TOKEN}"), 200),
        (format!("Bearer {TOKEN}x"), 401),
        (format!("Basic {TOKEN}"), 401),
        ("Bearer".to_owned(), 401),
    ] {
        let request = Request::get("/cluster").header(header::AUTHORIZATION, &sent).body(Body::empty());
        assert_eq!(text(&router, request.unwrap()).await.0.as_u16(), status, "{sent}");
    }
}

#[tokio::test]
async fn request_waits_for_its_turn_and_probes_still_work() {
    let bounds = Bounds { requests_max_count: 1, ..Bounds::default() };
    let store = FakeStore::hanging();
    let started = store.started.clone();
    let router = router_within(state(store), bounds);
    let first = tokio::spawn(router.clone().oneshot(post("/read", r#"{"get":{"key":"a"}}"#)));
    started.notified().await;
    let mut second = Box::pin(answer(&router, post("/read", "{")));
    assert!(futures::poll!(&mut second).is_pending());
    assert_eq!(text(&router, get("/health")).await.0, StatusCode::OK);
    assert_eq!(text(&router, get("/metrics")).await.1, "aspen_up 1\n");
    first.abort();
    assert_eq!(second.await.0, 400);
}

#[tokio::test(start_paused = true)]
async fn request_that_gets_no_turn_or_no_memory_in_time_is_refused_as_overloaded() {
    let body = format!(r#"{{"put":{{"key":"a","value":"{}"}}}}"#, "v".repeat(40));
    for bounds in [
        Bounds { bodies_max_bytes: 100, ..Bounds::default() },
        Bounds { requests_max_count: 1, ..Bounds::default() },
    ] {
        let store = FakeStore::hanging();
        let started = store.started.clone();
        let router = router_within(state(store), bounds);
        let first = tokio::spawn(router.clone().oneshot(post("/write", &body)));
        started.notified().await;
        let (status, refused) = answer(&router, post("/write", &body)).await;
        assert_eq!((status, &refused["error"]["code"]), (503, &json!("overloaded")));
        assert!(refused["error"]["message"].as_str().unwrap().contains("request bodies"), "{refused}");
        first.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn request_that_takes_too_long_is_ended() {
    let router = api(FakeStore::hanging());
    let request = post("/write", r#"{"delete":{"key":"a"}}"#);
    assert_eq!(refusal(&router, request).await, (504, "timeout".to_owned()));
}

#[tokio::test]
async fn a_request_keeps_its_name_and_one_that_fails_gets_one() {
    let router = api(FakeStore::panicking());
    let name = async |request: Request<Body>| {
        let response = router.clone().oneshot(request).await.unwrap();
        let name = response.headers().get("x-request-id").map(|name| name.to_str().unwrap().to_owned());
        (response.status().as_u16(), name)
    };
    let named =
        |path: &str| Request::get(path).header("x-request-id", "deploy-7").body(Body::empty()).unwrap();
    assert_eq!(name(named("/livez")).await, (200, Some("deploy-7".to_owned())));
    assert_eq!(name(named("/nowhere")).await, (404, Some("deploy-7".to_owned())));
    assert_eq!(name(get("/livez")).await, (200, None));
    let (first, second) = (name(get("/nowhere")).await, name(get("/nowhere")).await);
    assert!(first.1.is_some() && first != second, "{first:?} {second:?}");
    let spaced = Request::get("/livez").header("x-request-id", "two words").body(Body::empty()).unwrap();
    assert_eq!(name(spaced).await, (200, None));
}

#[tokio::test]
async fn panic_of_a_handler_is_an_answer_and_not_a_torn_connection() {
    let router = api(FakeStore::panicking());
    let request = post("/write", r#"{"delete":{"key":"a"}}"#);
    assert_eq!(refusal(&router, request).await, (500, "internal".to_owned()));
}

#[tokio::test]
async fn compaction_by_hand_waits_until_the_history_is_deleted() {
    let router = api(FakeStore::writing(|request| {
        assert_eq!(request.op, Some(Op::Compaction(CompactionRequest { revision: 5, physical: true })));
        Ok(Reply { revision: 9, ..Reply::default() })
    }));
    let (status, body) = answer(&router, post("/write", r#"{"compact":{"revision":5}}"#)).await;
    assert_eq!((status, &body["succeeded"]), (200, &json!(true)));
}

#[tokio::test]
async fn backup_that_breaks_off_is_no_whole_answer() {
    let response = api(FakeStore::default()).oneshot(get("/backup?format=3")).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers()[header::CONTENT_TYPE], "application/octet-stream");
    let mut body = response.into_body().into_data_stream();
    assert_eq!(body.next().await.unwrap().unwrap(), "2 of node 1");
    assert!(body.next().await.unwrap().is_err());
}

#[tokio::test]
async fn client_learns_why_a_backup_broke_off() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string().parse().unwrap();
    let router = api(FakeStore::default());
    tokio::spawn(async move {
        let stream = hyper_util::rt::TokioIo::new(listener.accept().await.unwrap().0);
        let service = hyper::service::service_fn(move |request| router.clone().oneshot(request));
        hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await
    });
    let client = aspen_client::KvClient::builder().address(address).build().unwrap();
    let mut body = client.backup().await.unwrap();
    assert_eq!(body.next_piece().await.unwrap().unwrap(), "2 of node 1");
    let error = body.next_piece().await.unwrap_err();
    assert!(error.to_string().contains("the disk is gone"), "{error}");
}

#[tokio::test]
async fn steps_of_a_restore_reach_the_store_as_they_were_sent() {
    let router = api(FakeStore::writing(|command| {
        let Some(Op::Restore(step)) = command.op else { panic!("a step") };
        let Some(Step::Chunk(chunk)) = step.step else { panic!("a chunk") };
        assert_eq!((chunk.number, &chunk.rows[..]), (4, &b"rows"[..]));
        Ok(Reply { revision: 9, replayed: true, outcome: None })
    }));
    let id = RestoreId::random();
    let chunk = format!(r#"{{"chunk":{{"id":"{id}","number":4,"checksum":1,"rows":"cm93cw=="}}}}"#);
    let (status, body) = answer(&router, post("/restore", &chunk)).await;
    assert_eq!(status, 200);
    assert_eq!(body, json!({"revision": 9, "succeeded": true, "results": [], "replayed": true}));
    assert_eq!(refusal(&router, post("/restore", "{}")).await, (400, "bad_request".to_owned()));
}

#[tokio::test]
async fn health_and_readiness_follow_the_node() {
    for (node_state, code) in [
        (NodeState::Serving, 200),
        (NodeState::WaitingForInit, 503),
        (NodeState::Recovering, 503),
        (NodeState::NoLeader, 503),
        (NodeState::Stopping, 503),
    ] {
        let cluster = Arc::new(FakeCluster(status(node_state).into()));
        let router = router(ApiState { cluster, ..state(FakeStore::default()) });
        let (health, body) = answer(&router, get("/health")).await;
        assert_eq!((health, &body["state"]), (code, &json!(node_state.as_str())));
        assert_eq!(body["healthy"], json!(code == 200));
        assert_eq!((body["voters"].as_u64(), body["learners"].as_u64()), (Some(1), Some(1)));
        assert_eq!(answer(&router, get("/readyz")).await.0, code);
        assert_eq!(answer(&router, get("/livez")).await.0, 200);
    }
}

#[tokio::test]
async fn a_probe_judges_the_state_in_which_it_chose_its_checks() {
    let cluster = Arc::new(FakeCluster(status(NodeState::NoLeader).into()));
    let router = router(ApiState { cluster: cluster.clone(), ..state(FakeStore::yielding()) });
    let mut probe = Box::pin(text(&router, get("/readyz?verbose")));
    assert!(futures::poll!(&mut probe).is_pending());
    // A learner that finds its leader now would pass without the check `non_learner`.
    *cluster.0.lock().unwrap() = status(NodeState::Serving);
    assert_eq!(probe.await.0, 503);
    assert_eq!(text(&router, get("/readyz?verbose")).await.0, 200);
}

#[tokio::test]
async fn node_that_refuses_stale_reads_until_it_has_caught_up_is_alive() {
    let router = api(FakeStore::failing(KvError::Recovering));
    assert_eq!(text(&router, get("/livez/serializable_read")).await.0, 200);
    assert_eq!(text(&router, get("/readyz/serializable_read")).await.0, 503);
}

#[tokio::test]
async fn membership_requests_reach_the_controller_or_are_refused() {
    let router = api(FakeStore::default());
    let empty = post("/change-membership", r#"{"voters":[]}"#);
    assert_eq!(refusal(&router, empty).await, (400, "no_voters".to_owned()));
    let nothing = post("/change-membership", "{}");
    assert_eq!(refusal(&router, nothing).await, (400, "bad_request".to_owned()));
    let unknown = post("/change-membership", r#"{"voters":[1,9]}"#);
    assert_eq!(refusal(&router, unknown).await, (404, "unknown_node".to_owned()));
    let (code, body) = answer(&router, post("/change-membership", r#"{"voters":[1,2]}"#)).await;
    assert_eq!((code, body), (200, json!({"voters": [1, 2], "learners": [], "log_index": 12})));
    let twice = Request::post("/init").body(Body::empty()).unwrap();
    assert_eq!(refusal(&router, twice).await, (409, "already_initialized".to_owned()));
}

#[tokio::test]
async fn a_transfer_through_an_agent_fails_if_a_third_node_wins() {
    let agents = Arc::new(FakeAgents::default());
    let router = router(ApiState { agents: agents.clone(), ..state(FakeStore::default()) });
    for (body, status) in [(r#"{"to":1}"#, 409), (r#"{"to":3}"#, 200), ("{}", 200)] {
        let mut election = aspen_model::Election::default();
        election.node_id = NodeId(2);
        election.leader = Some(NodeId(3));
        election.term = 2;
        *agents.0.lock().unwrap() = Some(Ok(AgentReply::TransferLeader(election)));
        assert_eq!(answer(&router, post("/nodes/2/transfer-leader", body)).await.0, status, "{body}");
    }
}

#[tokio::test]
async fn nodes_are_asked_through_their_agents_or_the_reason_is_told() {
    let agents = Arc::new(FakeAgents::default());
    let router = router(ApiState { agents: agents.clone(), ..state(FakeStore::default()) });
    let snapshot = || Request::post("/nodes/2/snapshot").body(Body::empty()).unwrap();
    let node_id = NodeId(2);
    let failures = [
        (AgentError::Unreachable { node_id, since_ms: 7, reason: "cut".to_owned() }, 502),
        (AgentError::NoAnswer { node_id, waited_ms: 600 }, 504),
        (AgentError::Busy { node_id, in_work: 64 }, 503),
        (AgentError::NotUnderstood { node_id, version: "1".to_owned(), reason: "new".to_owned() }, 502),
        (AgentError::AnswerNotUnderstood { node_id, reason: "new".to_owned() }, 502),
        (AgentError::BadLogFilter { filter: "loud".to_owned(), reason: "no level".to_owned() }, 400),
        (AgentError::NotLeading { node_id, leader: Some(NodeId(1)) }, 409),
        (AgentError::NotAVoter { node_id, to: NodeId(9) }, 400),
        (AgentError::NotHandedOver { node_id, reason: "none answers".to_owned() }, 409),
        (AgentError::NotDone { node_id, what: "a snapshot".to_owned(), waited_ms: 9 }, 504),
        (AgentError::Failed { node_id, what: "a snapshot".to_owned(), reason: "no room".to_owned() }, 502),
    ];
    for (error, status) in failures {
        let code = error.code().to_owned();
        *agents.0.lock().unwrap() = Some(Err(error));
        assert_eq!(refusal(&router, snapshot()).await, (status, code));
    }
    let mut made = SnapshotMade::default();
    made.node_id = node_id;
    made.snapshot_index = Some(9);
    *agents.0.lock().unwrap() = Some(Ok(AgentReply::Snapshot(made)));
    assert_eq!(answer(&router, snapshot()).await, (200, json!({"node_id": 2, "snapshot_index": 9})));
    // Another version's agent may answer with anything.
    let elect = Request::post("/nodes/2/elect").body(Body::empty()).unwrap();
    assert_eq!(refusal(&router, elect).await, (502, "node_version".to_owned()));
    assert_eq!(refusal(&router, get("/nodes/3")).await, (404, "unknown_node".to_owned()));
    for no_id in ["/nodes/second", "/nodes/%FF", "/nodes/%C3%A9"] {
        assert_eq!(refusal(&router, get(no_id)).await, (400, "bad_request".to_owned()), "{no_id}");
    }
    let no_ticket = Request::delete("/tickets/%FF").body(Body::empty()).unwrap();
    assert_eq!(refusal(&router, no_ticket).await, (400, "bad_request".to_owned()));
    let misspelt = post("/nodes/2/log-filter", r#"{"fliter":"info"}"#);
    assert_eq!(refusal(&router, misspelt).await, (400, "bad_json".to_owned()));
    let (_, body) = answer(&router, get("/cluster")).await;
    let gone = json!({
        "node_id": 2, "reachable": false, "unreachable_since_ms": 7, "reason": "it is gone"
    });
    assert_eq!((&body["node_id"], &body["nodes"]), (&json!(1), &json!([gone])));
}

#[tokio::test]
async fn tickets_are_checked_before_anything_is_done_with_them() {
    let router = api(FakeStore::default());
    let nonsense = post("/add-learner", r#"{"ticket":"nonsense"}"#);
    assert_eq!(refusal(&router, nonsense).await, (400, "bad_ticket".to_owned()));
    let (code, body) = answer(&router, post("/add-learner", r#"{"ticket":"node-3"}"#)).await;
    assert_eq!((code, &body["learners"]), (200, &json!([3])));
    let half = post("/peers", r#"{"peers":["node-4","nonsense"]}"#);
    assert_eq!(refusal(&router, half).await, (400, "bad_ticket".to_owned()));
    assert_eq!(answer(&router, get("/peers")).await.1, json!({"ticket": "node-1", "peers": []}));
    let (_, body) = answer(&router, post("/peers", r#"{"peers":["node-4"]}"#)).await;
    assert_eq!(body["peers"][0]["node_id"], json!(4));
    assert_eq!(body["peers"][0]["connection"], json!("none"));
}

#[tokio::test]
async fn cluster_shows_each_member_flat() {
    let (_, body) = answer(&api(FakeStore::default()), get("/cluster")).await;
    let member = &body["members"][0];
    assert_eq!((&member["node_id"], &member["role"]), (&json!(1), &json!("leader")));
    assert_eq!(member["addresses"], json!(["127.0.0.1:4701"]));
}

#[tokio::test]
async fn an_invalid_query_names_its_parameter_and_quotes_no_input() {
    let router = api(FakeStore::default());
    let secret = "Zk3m9QpLx7Vb2NcR8tYw4HsJ6dFg1AeU";
    let misleading = format!("{secret}:%20{secret}%60,%20expected%20{secret}");
    let unknown = "is unknown, expected one of `key`, `prefix`, `from`, `previous`, `encoding`";
    for text in [secret, &misleading, &secret.repeat(1_000)] {
        for (query, problem) in [
            (format!("from={text}"), "`from` must be a whole number within its range"),
            (format!("previous={text}"), "`previous` must be `true` or `false`"),
            (format!("encoding={text}"), "`encoding` must be `utf8` or `base64`"),
            (format!("token={text}"), &*format!("`token` {unknown}")),
            (format!("{text}=1"), &*format!("`…` {unknown}")),
        ] {
            let response =
                router.clone().oneshot(get(&format!("/watch?key={secret}&{query}"))).await.unwrap();
            assert_eq!(response.status(), 400);
            let body = axum::body::to_bytes(response.into_body(), 1_024).await.unwrap();
            let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(body["error"]["message"], format!("invalid URL: the query parameter {problem}"));
        }
    }
}
