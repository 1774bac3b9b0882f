//! What leases and updates do if an answer is late or missing.

use std::convert::Infallible;

use axum::response::IntoResponse;
use futures::{FutureExt, StreamExt, stream};

use super::*;

fn found(mod_revision: u64) -> Act {
    let kv = json!({"key": "YQ==", "value": "", "create_revision": 1, "mod_revision": mod_revision, "version": 1, "lease": 0});
    Act::Answer(200, json!({"revision": mod_revision, "kvs": [kv], "more": false}))
}

#[tokio::test]
async fn lock_that_is_cancelled_during_its_grant_or_its_put_revokes_the_lease() {
    let answer = Arc::new(Notify::new());
    let late_grant = Act::AnswerLater(answer.clone(), 200, json!({"lease": 7, "ttl_s": 600}));
    for acts in [vec![late_grant], vec![granted(600), Act::Hang]] {
        let sent = acts.len();
        let node = FakeNode::start(acts.into_iter().chain([written(5)])).await;
        let client = client(&[node.address]);
        tokio::select! {
            _ = Box::pin(client.lock("lock", 600)) => panic!("the node has not answered"),
            () = await_requests(&node, sent) => answer.notify_one(),
        }
        await_requests(&node, sent + 1).await;
        assert_eq!(node.requests()[sent], Json::Null, "a revocation has no body");
    }
}

#[tokio::test]
async fn waiter_whose_key_is_gone_queues_again() {
    let empty = || Act::Answer(200, json!({"revision": 9, "kvs": [], "more": false}));
    let node = FakeNode::start([granted(60), written(5), empty(), empty(), Act::Hang]).await;
    let client = client(&[node.address]);
    tokio::select! {
        ended = Box::pin(client.lock("lock", 60)) => panic!("the wait has ended: {ended:?}"),
        () = await_requests(&node, 5) => {}
    }
}

async fn hold(client: &KvClient) -> Held {
    client.hold_or_resume(b"lock", &Bytes::new(), 600, &mut None, pending()).await.unwrap().unwrap()
}

/// Moves Tokio's clock forward to `time`.
async fn skip_to(time: tokio::time::Instant) {
    tokio::time::pause();
    tokio::time::advance(time - tokio::time::Instant::now()).await;
    tokio::time::resume();
}

#[tokio::test]
async fn lease_is_reported_as_lost_a_tenth_of_its_time_before_it_can_expire() {
    let node = FakeNode::start([granted(600), Act::Hang]).await;
    let began = tokio::time::Instant::now();
    let lease = client(&[node.address]).keep_lease(600).await.unwrap();
    let granted_at = tokio::time::Instant::now();
    skip_to(began + Duration::from_secs(500)).await;
    lease.check().unwrap();
    skip_to(granted_at + Duration::from_secs(540)).await;
    for reason in [lease.lost().now_or_never().unwrap(), lease.check().unwrap_err()] {
        assert!(reason.to_string().contains("not renewed in time") && !reason.is_outage(), "{reason}");
    }
}

#[tokio::test]
async fn renewal_outlives_a_cancelled_lost_and_counts_from_its_sending() {
    let (asked, answer) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (on_request, may_answer) = (asked.clone(), answer.clone());
    let own = json!({"key": "bG9jay83", "value": "", "create_revision": 5, "mod_revision": 5, "version": 1, "lease": 7});
    let reply = json!({
        "lease": 7, "ttl_s": 600, "revision": 5, "kvs": [own], "more": false,
        "succeeded": true, "results": [], "replayed": false
    });
    let router = Router::new().fallback(async move |uri: Uri| {
        if uri.path() == "/watch" {
            pending::<()>().await;
        } else if uri.path().ends_with("/renew") {
            on_request.notify_one();
            may_answer.notified().await;
        }
        axum::Json(reply)
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(&[listener.local_addr().unwrap()]);
    tokio::spawn(async move { axum::serve(listener, router).await });

    let mut held = hold(&client).await;
    let first_end = held.ends_at();
    skip_to(first_end - Duration::from_secs(300)).await;
    assert!(held.lost().now_or_never().is_none());
    tokio::time::timeout(Duration::from_secs(30), asked.notified()).await.expect("the renewal is sent");
    let sent_by = tokio::time::Instant::now();
    skip_to(sent_by + Duration::from_millis(500)).await;
    answer.notify_one();
    while held.ends_at() < first_end + Duration::from_secs(1) {
        assert!(held.lost().now_or_never().is_none());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(held.ends_at() <= sent_by + Duration::from_secs(600));
}

#[tokio::test]
async fn update_retries_a_failed_comparison_but_no_unknown_outcome() {
    let changed =
        Act::Answer(200, json!({"revision": 3, "succeeded": false, "results": [], "replayed": false}));
    let garbled = Act::Answer(200, json!({"ok": true}));
    let node = FakeNode::start([found(2), changed, found(3), garbled]).await;
    let mut calls = 0;
    let change = |_: Option<&[u8]>| {
        calls += 1;
        Some("new")
    };
    let error = client(&[node.address]).update("a", change).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    assert_eq!((calls, node.requests().len()), (2, 4));
}

#[tokio::test]
async fn update_whose_function_fails_returns_that_error_and_writes_nothing() {
    let node = FakeNode::start([found(2)]).await;
    let updated = client(&[node.address]).try_update("a", |_| Err::<&str, _>("it is no number")).await;
    assert_eq!((updated.unwrap(), node.requests().len()), (Err("it is no number"), 1));
}

#[tokio::test]
async fn update_of_a_key_that_keeps_changing_backs_off_and_ends() {
    // This is both an empty page and a failed comparison.
    let answer = json!({"revision": 3, "kvs": [], "more": false, "succeeded": false, "results": [], "replayed": false});
    let node = FakeNode::start([Act::Answer(200, answer)]).await;
    let client = client_within(&[node.address], Duration::from_secs(2));
    let error = client.update("a", |_| Some("new")).await.unwrap_err();
    assert_eq!((error.code(), error.is_outcome_unknown()), ("contended", false), "{error}");
    assert!(node.requests().len() <= 2 * 10, "{} requests", node.requests().len());
}

#[tokio::test]
async fn put_with_a_time_to_live_keeps_its_lease_if_the_outcome_is_unknown() {
    let node = FakeNode::start([granted(60), Act::Answer(200, json!({"ok": true}))]).await;
    assert!(client(&[node.address]).put_with_ttl("a", "", 60).await.unwrap_err().is_outcome_unknown());
    assert_eq!(node.requests().len(), 2);
}

#[tokio::test]
async fn dropped_lease_is_revoked_after_an_outage_that_outlasts_the_timeout() {
    let node = FakeNode::start([granted(600), Act::Hang, written(5)]).await;
    drop(client_within(&[node.address], Duration::from_secs(2)).keep_lease(600).await.unwrap());
    await_requests(&node, 3).await;
    assert_eq!(node.requests()[1..3], [Json::Null, Json::Null], "a revocation has no body");
}

#[tokio::test]
async fn registration_returns_after_a_full_disk() {
    let deleted = Act::Answer(200, json!({"revision": 6, "kvs": [], "more": false}));
    let full = Act::Answer(507, json!({"error": ErrorBody::new("disk_full", "it is full", "free space")}));
    let first = [granted(600), written(5), found(5), deleted];
    let again = [granted(600), full, granted(600), written(7), Act::Hang];
    let node = FakeNode::start(first.into_iter().chain(again)).await;
    let registration = client(&[node.address]).register("a", "1", 600).await.unwrap();
    await_requests(&node, 9).await;
    assert!(registration.ended().now_or_never().is_none());
}

#[tokio::test]
async fn holder_keeps_one_watch_while_reads_are_refused_and_a_read_finds_a_missed_deletion() {
    let own = json!({"key": "bG9jay83", "value": "", "create_revision": 5, "mod_revision": 5, "version": 1, "lease": 7});
    let reply = |kvs: Json| {
        let reply = json!({
            "lease": 7, "ttl_s": 600, "revision": 5, "kvs": kvs, "more": false,
            "succeeded": true, "results": [], "replayed": false
        });
        (StatusCode::OK, reply)
    };
    let answer = Arc::new(Mutex::new(reply(json!([own]))));
    let paths = Arc::new(Mutex::new(Vec::new()));
    let (current, seen) = (answer.clone(), paths.clone());
    let router = Router::new().fallback(async move |uri: Uri| {
        seen.lock().unwrap().push(uri.path().to_owned());
        if uri.path() == "/watch" {
            let seconds = stream::repeat(()).then(|()| tokio::time::sleep(Duration::from_secs(1)));
            return axum::body::Body::from_stream(seconds.map(|()| Ok::<_, Infallible>("id: 5\n\n")))
                .into_response();
        }
        let (status, body) = current.lock().unwrap().clone();
        (status, axum::Json(body)).into_response()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(&[listener.local_addr().unwrap()]);
    tokio::spawn(async move { axum::serve(listener, router).await });
    let count = |path: &str| paths.lock().unwrap().iter().filter(|asked| *asked == path).count();
    let mut held = hold(&client).await;
    let lost = tokio::spawn(async move { held.lost().await });
    let pass = async |seconds| {
        for _ in 0..seconds * 5 {
            tokio::time::sleep(Duration::from_millis(2)).await;
            skip_to(tokio::time::Instant::now() + Duration::from_millis(200)).await;
        }
    };

    let reads_before = count("/read");
    pass(35).await;
    assert!(count("/read") >= reads_before + 4, "{paths:?}");

    let full = json!({"error": ErrorBody::new("overloaded", "it is full", "try again")});
    *answer.lock().unwrap() = (StatusCode::SERVICE_UNAVAILABLE, full);
    pass(60).await;
    assert!(!lost.is_finished());

    *answer.lock().unwrap() = reply(json!([]));
    pass(10).await;
    assert!(matches!(lost.now_or_never(), Some(Ok(ClientError::OutOfQueue { .. }))));
    assert_eq!(count("/watch"), 1);
}
