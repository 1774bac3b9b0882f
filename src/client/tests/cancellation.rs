//! Callers that give up early cost the client no failover and no login.

use tokio::time::timeout;

use super::*;

fn read() -> Act {
    Act::Answer(200, json!({"revision": 7, "kvs": [], "more": false}))
}

/// Repeats `call` under `timeout_ms` until it succeeds.
async fn until_served<T>(timeout_ms: u64, call: impl AsyncFn() -> Result<T, ClientError>) {
    let attempts = async {
        while timeout(Duration::from_millis(timeout_ms), call()).await.map(Result::unwrap).is_err() {}
    };
    // This ends before any attempt's own timeout could make the client fail over.
    let limit = Duration::from_millis(limits::CLIENT_ATTEMPT_TIMEOUT_MS);
    timeout(limit, attempts).await.expect("a call succeeds");
}

#[tokio::test]
async fn impatient_calls_leave_an_unresponsive_member() {
    for timeout_ms in [100, 800] {
        let (unresponsive, serving) = (FakeNode::start([]).await, FakeNode::start([read()]).await);
        let reader = client(&[unresponsive.address, serving.address]);
        until_served(timeout_ms, async || reader.get("a").await).await;

        let (unresponsive, serving) = (FakeNode::start([]).await, FakeNode::start([written(2)]).await);
        let writer = client(&[unresponsive.address, serving.address]);
        until_served(timeout_ms, async || put(&writer).await).await;
        // No write takes over the session of a dropped one, which may still arrive.
        let requests = [unresponsive.requests(), serving.requests()].concat();
        let sessions: std::collections::BTreeSet<_> =
            requests.iter().map(|request| request["session"]["id"].as_str().unwrap()).collect();
        assert!(requests.len() > 1 && sessions.len() == requests.len(), "{requests:?}");
    }
}

#[tokio::test]
async fn burst_of_dropped_calls_does_not_drive_the_client_from_its_member() {
    let healthy = FakeNode::start((0..20).map(|_| Act::Hang).chain([read()])).await;
    let other = FakeNode::start([read()]).await;
    let client = client(&[healthy.address, other.address]);
    let mut calls = Box::pin(futures::future::join_all((0..20).map(|_| client.get("a"))));
    while healthy.requests().len() < 20 {
        assert!(futures::poll!(&mut calls).is_pending());
        tokio::task::yield_now().await;
    }
    drop(calls);
    assert_eq!(client.inner.http.addresses()[0], healthy.address.into());
}

#[tokio::test]
async fn login_outlives_the_call_that_began_it() {
    let checked = Arc::new(Notify::new());
    let issued = Act::AnswerLater(checked.clone(), 200, json!({"token": "0123456789abcdef"}));
    let node = FakeNode::start([issued, read()]).await;
    let client =
        KvClient::builder().address(node.address.into()).login(Login::new("ann", "secret")).build().unwrap();
    while node.requests().is_empty() {
        timeout(Duration::from_millis(10), client.get("a")).await.unwrap_err();
    }
    checked.notify_one();
    client.get("a").await.unwrap();
    assert_eq!(node.requests().iter().filter(|request| request["name"] == "ann").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn timeout_that_was_set_holds_while_no_member_listens() {
    let client = client_within(&[dead().await], Duration::from_secs(60));
    let error = client.get("a").await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { waited_ms: 55_000.., .. }), "{error}");
}
