//! The client leaves a member that is unresponsive or not ready.

use super::*;

fn at_revision(revision: u64) -> Json {
    json!({"revision": revision, "kvs": [], "more": false})
}

fn unknown_client() -> Act {
    Act::Answer(401, json!({"error": ErrorBody::new("unauthorized", "the token is unknown", "use another")}))
}

#[tokio::test]
async fn read_also_asks_the_next_member_and_still_takes_the_first_answer() {
    let trigger = Arc::new(Notify::new());
    let slow = FakeNode::start([Act::AnswerLater(trigger.clone(), 200, at_revision(7))]).await;
    let unresponsive = FakeNode::start([Act::Hang]).await;
    let answer_late = async {
        while unresponsive.requests().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        trigger.notify_one();
    };
    let client = client(&[slow.address, unresponsive.address]);
    let (read, ()) = tokio::join!(client.range(KeyRange::all()), answer_late);
    assert_eq!((read.unwrap().revision, slow.requests().len()), (Revision(7), 1));
}

#[tokio::test]
async fn unresponsive_member_does_not_delay_the_retries_of_a_renewal() {
    let unresponsive = FakeNode::start([Act::Hang]).await;
    let other = FakeNode::start([Act::HangUp, granted(10)]).await;
    client(&[unresponsive.address, other.address]).renew_lease(7).await.unwrap();
    assert_eq!((unresponsive.requests().len(), other.requests().len()), (1, 2));
}

#[tokio::test]
async fn change_that_cannot_be_repeated_goes_only_to_a_ready_member() {
    for readiness in [None, Some(StatusCode::SERVICE_UNAVAILABLE)] {
        let bad = FakeNode::start_with(None, readiness, [Act::HangUp]).await;
        let ready = FakeNode::start([Act::Answer(200, json!({"leader": 2}))]).await;
        assert_eq!(
            client(&[bad.address, ready.address]).admin().transfer_leader(None).await.unwrap(),
            NodeId(2)
        );
        assert_eq!(bad.requests().len(), 0);
    }
}

#[tokio::test]
async fn token_is_refused_only_after_two_refusals_by_ready_members() {
    let wiped = FakeNode::start_with(None, Some(StatusCode::SERVICE_UNAVAILABLE), [unknown_client()]).await;
    let (one, other) = (FakeNode::start([unknown_client()]).await, FakeNode::start([unknown_client()]).await);
    let serving = FakeNode::start([written(3)]).await;
    assert_eq!(put(&client(&[wiped.address, one.address, serving.address])).await.unwrap().revision, 3);
    for addresses in
        [&[one.address, other.address, serving.address][..], &[one.address, dead().await], &[one.address]]
    {
        assert_eq!(put(&client(addresses)).await.unwrap_err().code(), "unauthorized");
    }
}

/// A load balancer that passes one connection to each of these nodes in turn, and then refuses connections.
async fn balancer(nodes: &[&FakeNode]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, nodes) =
        (listener.local_addr().unwrap(), Vec::from_iter(nodes.iter().map(|it| it.address)));
    tokio::spawn(async move {
        for node in nodes {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut node = tokio::net::TcpStream::connect(node).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut node).await });
        }
    });
    address
}

#[tokio::test]
async fn renewal_leaves_an_unresponsive_member_behind_a_balancer_and_keeps_the_new_connection() {
    let unresponsive = FakeNode::start([granted(10), granted(10), Act::Hang]).await;
    let serving = FakeNode::start([granted(20)]).await;
    let address = balancer(&[&unresponsive, &unresponsive, &unresponsive, &serving]).await;
    // The call has no time to wait for the end of an attempt.
    let client = client_within(&[address], Duration::from_millis(limits::CLIENT_ATTEMPT_TIMEOUT_MS));
    // This leaves two idle connections to the member that then fails.
    tokio::try_join!(client.renew_lease(7), client.renew_lease(7)).unwrap();
    for _ in 0..2 {
        assert_eq!(client.renew_lease(7).await.unwrap().ttl_s, 20);
    }
    assert_eq!(unresponsive.requests().len(), 4);
}

#[tokio::test]
async fn write_leaves_a_cut_off_member_behind_a_balancer_but_not_a_busy_one() {
    let cut_off = FakeNode::start([refused(503, &no_quorum())]).await;
    let busy = FakeNode::start([refused(503, &KvError::Contended { waited_ms: 1 }), written(3)]).await;
    assert_eq!(put(&client(&[balancer(&[&cut_off, &busy]).await])).await.unwrap().revision, 3);
    assert_eq!(cut_off.requests().len(), 1);
}

/// Starts a node in `state` whose first `failed_reads` linearizable reads fail. Its health names the state in
/// `detail`.
async fn node_in(state: &'static str, failed_reads: u64) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, reads) = (listener.local_addr().unwrap(), Arc::new(AtomicU64::new(0)));
    let router = Router::new().fallback(async move |uri: hyper::Uri| {
        let passes = match uri.query() {
            Some("verbose") => reads.fetch_add(1, Ordering::Relaxed) >= failed_reads,
            _ => state == "serving",
        };
        let health = json!({
            "healthy": passes, "state": state, "detail": state, "node_id": 1, "cluster_id": null,
            "role": "follower", "leader": null, "term": 3, "revision": 9, "voters": 3, "learners": 0
        });
        (if passes { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, axum::Json(health))
    });
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

#[tokio::test]
async fn status_passes_a_member_that_was_just_cut_off_and_awaits_an_election() {
    let (cut_off, electing) = (node_in("serving", u64::MAX).await, node_in("no_leader", 2).await);
    assert_eq!(client(&[cut_off, electing]).health().await.unwrap().detail, "no_leader");
}

#[tokio::test]
async fn status_without_a_leader_comes_from_a_member_that_has_its_data() {
    let mut nodes = Vec::new();
    for state in ["waiting_for_init", "removed", "no_leader"] {
        nodes.push(node_in(state, u64::MAX).await);
    }
    assert_eq!(client(&nodes).health().await.unwrap().detail, "no_leader");
}

#[tokio::test]
async fn waiter_keeps_its_place_after_an_outage_or_queues_again_if_its_lease_has_ended() {
    let outage = || refused(503, &KvError::NotInitialized);
    let queue = |created: u64| {
        let key = data_encoding::BASE64.encode(b"lock/7");
        let own = json!({"key": key, "value": "", "create_revision": created, "mod_revision": 9, "version": 1, "lease": 7});
        Act::Answer(200, json!({"revision": 9, "kvs": [own], "more": false}))
    };
    let node = FakeNode::start([granted(60), outage(), outage(), granted(60), written(9), queue(5)]).await;
    assert_eq!(client(&[node.address]).lock("lock", 60).await.unwrap().token(), Revision(5));
    let grants = |node: &FakeNode| node.requests().iter().filter(|request| request["ttl_s"] == 60).count();
    assert_eq!(grants(&node), 1);

    let ended =
        Act::Answer(404, json!({"error": ErrorBody::new("lease_not_found", "it has ended", "grant one")}));
    let node = FakeNode::start([granted(60), outage(), ended, granted(60), written(9), queue(9)]).await;
    assert_eq!(client(&[node.address]).lock("lock", 60).await.unwrap().token(), Revision(9));
    assert_eq!(grants(&node), 2);

    let never_served = FakeNode::start([outage()]).await;
    assert!(client(&[never_served.address]).lock("lock", 60).await.is_err());
}

#[tokio::test]
async fn refused_token_is_not_hidden_by_an_attempt_without_an_answer() {
    let node = FakeNode::start([Act::HangUp, unknown_client()]).await;
    assert_eq!(client(&[node.address]).get("a").await.unwrap_err().code(), "unauthorized");

    let wiped = FakeNode::start_with(None, Some(StatusCode::SERVICE_UNAVAILABLE), [unknown_client()]).await;
    let client = client_within(&[wiped.address, dead().await], Duration::from_secs(3));
    let error = client.get("a").await.unwrap_err();
    assert!(error.to_string().contains("the token is unknown"), "{error}");
}

async fn relay(client: &KvClient, path: &'static str) -> Result<StatusCode, ClientError> {
    let target = hyper::http::uri::PathAndQuery::from_static(path);
    Ok(client.relay(Method::POST, &target, None, Bytes::from("{}")).await?.status())
}

#[tokio::test]
async fn relayed_write_is_sent_again_only_if_it_had_no_effect() {
    for path in ["/write", "/clients", "/v3/auth/user/add", "/of-a-later-release"] {
        let unknown = refused(504, &KvError::OutcomeUnknown { waited_ms: 5_000 });
        for act in [Act::HangUp, unknown, Act::Answer(502, json!("from a proxy"))] {
            let node = FakeNode::start([act, written(3)]).await;
            let error = relay(&client(&[dead().await, node.address]), path).await.unwrap_err();
            assert!(error.is_outcome_unknown(), "{path}: {error}");
            assert_eq!(node.requests().len(), 1, "{path}: {error}");
        }
        let node = FakeNode::start([refused(503, &no_quorum()), written(3)]).await;
        assert_eq!(relay(&client(&[node.address]), path).await.unwrap(), StatusCode::OK);
    }
}

#[tokio::test]
async fn relayed_read_is_sent_again_and_a_refusal_keeps_its_status() {
    let node = FakeNode::start([Act::HangUp, Act::Answer(200, at_revision(7))]).await;
    assert_eq!(relay(&client(&[node.address]), "/read").await.unwrap(), StatusCode::OK);
    let of_aspen = json!({"error": ErrorBody::new("compacted", "it is gone", "read a later revision")});
    let of_gateway = json!({"error": "etcdserver: no leader", "code": 14});
    for (status, body) in [(410, of_aspen), (503, of_gateway)] {
        let node = FakeNode::start([Act::Answer(status, body)]).await;
        assert_eq!(relay(&client(&[node.address]), "/read").await.unwrap().as_u16(), status);
    }
}
