//! Tests the client against fake nodes with scripted responses.

mod cancellation;
mod clusters;
mod failover;
mod leases;
mod listings;
mod watches;

use std::collections::VecDeque;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Instant;

use aspen_model::json::{ErrorBody, OTHER_CLUSTER};
use aspen_model::{
    KeyRange, KeyValue, KvError, LeaderHint, MembershipChange, NodeId, RestoreId, RestoreStep,
};
use axum::Router;
use axum::body::Bytes as Body;
use hyper::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value as Json, json};
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::*;
use crate::builder::TIMEOUT_MS;
use crate::cluster_header::ClusterHeader;
use crate::request::ABSENT_TIMEOUT_MS;

/// The revision that a client has seen before its first write.
const FIRST_SEEN: u64 = 1;

/// What the fake node does with one request.
enum Act {
    Answer(u16, Json),
    /// Answers once it is notified.
    AnswerLater(Arc<Notify>, u16, Json),
    /// Takes the request and closes the connection.
    HangUp,
    /// Never answers.
    Hang,
}

/// A node that performs one act for each request, repeats its last answer, and records the requests.
#[derive(Clone)]
struct FakeNode {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<Json>>>,
    /// The cluster that each request named in its header.
    meant_for: Arc<Mutex<Vec<Option<ClusterId>>>>,
}

impl FakeNode {
    async fn start(acts: impl IntoIterator<Item = Act>) -> Self {
        Self::start_in(None, acts).await
    }

    /// A node of a cluster, which refuses requests for another one as nodes do.
    async fn start_in(own: Option<ClusterId>, acts: impl IntoIterator<Item = Act>) -> Self {
        Self::start_with(own, Some(StatusCode::OK), acts).await
    }

    /// `readiness` is the status of `/readyz`. Without one, the node does not answer there.
    async fn start_with(
        own: Option<ClusterId>,
        readiness: Option<StatusCode>,
        acts: impl IntoIterator<Item = Act>,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let requests: Arc<Mutex<Vec<Json>>> = Arc::default();
        let acts = Arc::new(Mutex::new(acts.into_iter().collect::<VecDeque<_>>()));
        let meant_for: Arc<Mutex<Vec<Option<ClusterId>>>> = Arc::default();
        let (seen, meant) = (requests.clone(), meant_for.clone());
        let router = Router::new().fallback(async move |uri: Uri, headers: HeaderMap, body: Body| {
            let request = serde_json::from_slice(&body).unwrap_or(Json::Null);
            // A client reads a revision before its first write. That read is not recorded, and uses no act.
            if uri == "/health?serializable=true" {
                let found = json!({"revision": FIRST_SEEN});
                return (StatusCode::OK, HeaderMap::new(), axum::Json(found));
            }
            seen.lock().unwrap().push(request);
            let asked = headers.get(ClusterHeader::NAME).map(|id| id.to_str().unwrap().parse().unwrap());
            meant.lock().unwrap().push(asked);
            let mut said = HeaderMap::new();
            if let Some(own) = own {
                said.insert(ClusterHeader::NAME, ClusterHeader::new(own).value().clone());
            }
            if let (Some(own), Some(asked)) = (own, asked)
                && own != asked
            {
                let error = ErrorBody::new(OTHER_CLUSTER, format!("{own}, not {asked}"), "a");
                return (StatusCode::MISDIRECTED_REQUEST, said, axum::Json(json!({ "error": error })));
            }
            let act = {
                let mut acts = acts.lock().unwrap();
                match (acts.len(), acts.front()) {
                    (1, Some(Act::Answer(status, body))) => Act::Answer(*status, body.clone()),
                    _ => acts.pop_front().unwrap_or(Act::Hang),
                }
            };
            match act {
                Act::Answer(status, body) => (StatusCode::from_u16(status).unwrap(), said, axum::Json(body)),
                Act::AnswerLater(trigger, status, body) => {
                    trigger.notified().await;
                    (StatusCode::from_u16(status).unwrap(), said, axum::Json(body))
                }
                // Unlike `panic!`, this prints no backtrace, which can take seconds.
                Act::HangUp => std::panic::resume_unwind(Box::new(())),
                Act::Hang => pending().await,
            }
        });
        let probe = async move || match readiness {
            Some(status) => (status, axum::Json(json!({"ready": status.is_success()}))),
            None => pending().await,
        };
        let router = router.route("/readyz", axum::routing::get(probe));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { address, requests, meant_for }
    }

    fn requests(&self) -> Vec<Json> {
        self.requests.lock().unwrap().clone()
    }

    fn meant_for(&self) -> Vec<Option<ClusterId>> {
        self.meant_for.lock().unwrap().clone()
    }
}

async fn await_requests(node: &FakeNode, count: usize) {
    let arrived = async {
        while node.requests().len() < count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), arrived).await.expect("the request arrives");
}

fn written(revision: u64) -> Act {
    Act::Answer(
        200,
        json!({"revision": revision, "succeeded": true, "results": [{"put": {}}], "replayed": false}),
    )
}

fn refused(status: u16, error: &KvError) -> Act {
    Act::Answer(status, json!({ "error": ErrorBody::from(error) }))
}

/// An address where nothing listens.
async fn dead() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap()
}

fn client(addresses: &[SocketAddr]) -> KvClient {
    client_within(addresses, Duration::from_secs(20))
}

fn client_within(addresses: &[SocketAddr], timeout: Duration) -> KvClient {
    let addresses = addresses.iter().map(|address| Address::from(*address));
    KvClient::builder().addresses(addresses).timeout(timeout).build().unwrap()
}

async fn put(client: &KvClient) -> Result<Reply, ClientError> {
    client.put("a", "1").await
}

fn no_quorum() -> KvError {
    KvError::NoQuorum { waited_ms: 5_000, reason: "two of three are away".to_owned() }
}

#[tokio::test]
async fn write_with_a_short_timeout_is_repeated_too() {
    let node = FakeNode::start([refused(503, &no_quorum())]).await;
    let client = client_within(&[node.address], Duration::from_millis(250));
    // On a busy machine, the first attempt of a write may take its whole time.
    let repeated = async {
        loop {
            let before = node.requests().len();
            put(&client).await.unwrap_err();
            if node.requests().len() > before + 1 {
                break;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), repeated).await.expect("a write is sent twice");
}

#[tokio::test]
async fn dead_member_is_passed_over_and_not_asked_again() {
    let node = FakeNode::start([written(2)]).await;
    let client = client(&[dead().await, node.address]);
    assert_eq!(put(&client).await.unwrap().revision, 2);
    put(&client).await.unwrap();
    let requests = node.requests();
    assert_eq!(requests.len(), 2);
    let session = |index: usize| &requests[index]["session"];
    assert_eq!(session(0)["id"], session(1)["id"], "one write at a time needs one session");
    assert_eq!((&session(0)["sequence"], &session(1)["sequence"]), (&json!(1), &json!(2)));
    assert_eq!((&session(0)["since"], &session(1)["since"]), (&json!(FIRST_SEEN), &json!(2)));
}

#[tokio::test]
async fn first_write_takes_its_revision_from_a_member_that_serves() {
    for body in ["the proxy has no backend", r#"{"health": "false", "revision": 0}"#] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let unavailable = listener.local_addr().unwrap();
        let router = Router::new().fallback(move || async move { (StatusCode::SERVICE_UNAVAILABLE, body) });
        tokio::spawn(async move { axum::serve(listener, router).await });
        // This answer fits both a read and a write, because a slow health check may make the read
        // unnecessary.
        let answer = json!({
            "revision": FIRST_SEEN, "kvs": [], "more": false,
            "succeeded": true, "results": [{"put": {}}], "replayed": false,
        });
        let node = FakeNode::start([Act::Answer(200, answer)]).await;
        put(&client(&[unavailable, node.address])).await.unwrap();
        assert_eq!(node.requests().last().unwrap()["session"]["since"], json!(FIRST_SEEN), "{body}");
    }
}

#[tokio::test]
async fn only_a_server_that_answers_causes_advice_on_tls() {
    let plain = FakeNode::start([]).await;
    for (address, advice) in [(dead().await, "the nodes are running"), (plain.address, "serve TLS")] {
        let address: Address = format!("https://{address}").parse().unwrap();
        let client = KvClient::builder().addresses([address]).impatient().build().unwrap();
        let error = client.get("a").await.unwrap_err();
        assert!(error.action().contains(advice), "{error}: {}", error.action());
    }
}

#[tokio::test]
async fn leader_that_a_node_names_is_asked_next() {
    let leader = FakeNode::start([written(1)]).await;
    let hint = LeaderHint { node_id: NodeId(2), http_addr: Some(leader.address) };
    let error = KvError::NotLeader { leader: hint, reason: "cut".to_owned() };
    let follower = FakeNode::start([refused(503, &error)]).await;
    let client = client(&[follower.address]);
    put(&client).await.unwrap();
    put(&client).await.unwrap();
    assert_eq!((follower.requests().len(), leader.requests().len()), (1, 2));
}

#[tokio::test]
async fn client_of_a_context_follows_no_hint_to_another_address() {
    let leader = FakeNode::start([written(1)]).await;
    let hint = LeaderHint { node_id: NodeId(2), http_addr: Some(leader.address) };
    let error = KvError::NotLeader { leader: hint, reason: "cut".to_owned() };
    let follower = FakeNode::start([refused(503, &error), written(2)]).await;
    let client = KvClient::builder().address(follower.address.into()).only_given_addresses().build().unwrap();
    assert_eq!(put(&client).await.unwrap().revision, 2);
    assert_eq!((follower.requests().len(), leader.requests().len()), (2, 0));
}

#[tokio::test]
async fn retry_of_a_write_keeps_session_and_sequence() {
    let first = FakeNode::start([Act::HangUp, written(4)]).await;
    let second = FakeNode::start([refused(504, &KvError::OutcomeUnknown { waited_ms: 5_000 })]).await;
    let client = client(&[first.address, second.address]);
    assert_eq!(put(&client).await.unwrap().revision, 4);
    let sent = [first.requests(), second.requests()].concat();
    assert_eq!(sent.len(), 3);
    assert!(sent.iter().all(|request| *request == sent[0]), "{sent:?}");
}

#[tokio::test]
async fn new_write_of_a_forgotten_session_goes_out_again_with_a_newer_since() {
    let expired = KvError::SessionExpired { forgotten: Revision(9) };
    let node = FakeNode::start([refused(409, &expired), written(12)]).await;
    put(&client(&[node.address])).await.unwrap();
    let requests = node.requests();
    assert_eq!(requests[0]["session"]["since"], json!(FIRST_SEEN));
    assert_eq!(requests[1]["session"]["since"], json!(9));
    assert_eq!(requests[0]["session"]["id"], requests[1]["session"]["id"]);
}

#[tokio::test]
async fn forgotten_session_on_a_retry_is_an_unknown_outcome() {
    let expired = KvError::SessionExpired { forgotten: Revision(9) };
    let node = FakeNode::start([Act::HangUp, refused(409, &expired), written(12)]).await;
    let client = client(&[node.address]);
    let error = put(&client).await.unwrap_err();
    assert_eq!((error.code(), error.is_outcome_unknown()), ("session_expired", true));
    assert!(error.to_string().contains("may or may not have taken effect"), "{error}");
    put(&client).await.unwrap();
    let requests = node.requests();
    assert_ne!(requests[1]["session"]["id"], requests[2]["session"]["id"], "its lane was dropped");
}

#[tokio::test]
async fn deadline_is_respected_and_an_unanswered_write_has_an_unknown_outcome() {
    let node = FakeNode::start([Act::Hang]).await;
    let start = Instant::now();
    let client = client_within(&[node.address], Duration::from_millis(300));
    let error = put(&client).await.unwrap_err();
    assert!(start.elapsed() < Duration::from_secs(3), "{:?}", start.elapsed());
    assert!(error.is_outcome_unknown() && error.is_unavailable(), "{error}");
    let error = client.get("a").await.unwrap_err();
    assert!(!error.is_outcome_unknown() && error.is_unavailable(), "{error}");
}

#[tokio::test]
async fn unanswered_idempotent_changes_are_sent_again_and_have_an_unknown_outcome() {
    let node = FakeNode::start([Act::HangUp, refused(404, &KvError::LeaseNotFound)]).await;
    let error = client(&[node.address]).revoke_lease(7).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "the first attempt may have deleted the lease's keys: {error}");
    assert_eq!(error.code(), "lease_not_found", "the second attempt was answered");

    let node = FakeNode::start([Act::Hang]).await;
    let error = client_within(&[node.address], Duration::from_millis(300))
        .admin()
        .add_peers(vec![])
        .await
        .unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");

    let error = client_within(&[dead().await], Duration::from_millis(200)).revoke_lease(7).await.unwrap_err();
    assert!(!error.is_outcome_unknown(), "no node saw the request: {error}");
}

#[tokio::test]
async fn stream_tries_no_member_after_its_deadline() {
    let (unresponsive, next) = (FakeNode::start([Act::Hang]).await, FakeNode::start([Act::Hang]).await);
    // The paused clock reaches the deadline only while the first attempt waits.
    tokio::time::pause();
    let client = client_within(&[unresponsive.address, next.address], Duration::from_millis(100));
    let error = client.watch(&KeyRange::all(), None).unwrap().next().await.unwrap_err();
    let ClientError::Unreachable { tried, .. } = &error else { panic!("{error}") };
    assert_eq!(*tried, [Address::from(unresponsive.address)], "{error}");
}

#[tokio::test]
async fn write_that_no_node_saw_is_known_not_to_have_happened() {
    let address = dead().await;
    let client = client_within(&[address], Duration::from_millis(200));
    let error = put(&client).await.unwrap_err();
    assert!(matches!(&error, ClientError::Unreachable { outcome_unknown: None, .. }), "{error}");
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}

#[tokio::test]
async fn addresses_where_nobody_listens_are_given_up_before_the_time_is() {
    let client = KvClient::builder().addresses([dead().await.into(), dead().await.into()]).build().unwrap();
    let start = Instant::now();
    let error = put(&client).await.unwrap_err();
    let ClientError::Unreachable { tried, waited_ms, outcome_unknown: None, .. } = &error else {
        panic!("{error}");
    };
    assert_eq!(tried.len(), 2);
    assert!((ABSENT_TIMEOUT_MS..TIMEOUT_MS / 2).contains(waited_ms), "{error}");
    assert!(start.elapsed().as_millis() >= u128::from(*waited_ms));
}

#[tokio::test]
async fn lost_quorum_is_waited_for_and_then_reported_in_the_nodes_words() {
    let node = FakeNode::start([refused(503, &no_quorum()), refused(503, &no_quorum()), written(3)]).await;
    put(&client(&[node.address])).await.unwrap();
    let node = FakeNode::start([refused(503, &no_quorum())]).await;
    let client = client_within(&[node.address, dead().await], Duration::from_millis(300));
    let error = put(&client).await.unwrap_err();
    assert_eq!(
        (error.code(), error.is_outcome_unknown(), error.is_unavailable()),
        ("no_quorum", false, true)
    );
}

#[tokio::test]
async fn write_that_others_were_in_the_way_of_is_sent_again() {
    let contended = KvError::Contended { waited_ms: 5_000 };
    let node = FakeNode::start([refused(503, &contended), written(3)]).await;
    assert_eq!(put(&client(&[node.address])).await.unwrap().revision, 3);
}

#[tokio::test]
async fn revision_that_no_cluster_reaches_does_not_end_the_client() {
    let found = json!({"revision": u64::MAX, "kvs": [], "more": false});
    let node = FakeNode::start([Act::Answer(200, found), written(3)]).await;
    let client = client(&[node.address]);
    client.get("a").await.unwrap();
    put(&client).await.unwrap();
    assert_eq!(node.requests()[1]["session"]["since"], json!(i64::MAX));
}

#[tokio::test]
async fn a_person_learns_soon_that_nobody_listens() {
    let start = Instant::now();
    let client = KvClient::builder().address(dead().await.into()).impatient().build().unwrap();
    let error = put(&client).await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { outcome_unknown: None, .. }), "{error}");
    assert!(start.elapsed().as_millis() < u128::from(ABSENT_TIMEOUT_MS / 2));
}

#[tokio::test]
async fn a_person_learns_soon_that_no_node_finds_a_quorum() {
    let alone = FakeNode::start([refused(503, &no_quorum())]).await;
    let served = FakeNode::start([written(1)]).await;
    let client = |addresses: [SocketAddr; 2]| {
        KvClient::builder().addresses(addresses.map(Address::from)).impatient().build().unwrap()
    };
    put(&client([alone.address, served.address])).await.expect("the other node has a quorum");

    let start = Instant::now();
    let error = put(&client([alone.address, dead().await])).await.unwrap_err();
    assert_eq!((error.code(), error.is_outcome_unknown()), ("no_quorum", false));
    assert!(error.action().contains("aspen-node recover"), "{}", error.action());
    assert!(start.elapsed().as_millis() < u128::from(TIMEOUT_MS / 2));
}

#[tokio::test]
async fn refusal_is_final_and_leaves_the_session_usable() {
    let error = KvError::TooManyOps { ops: 200, max_ops: 128 };
    let node = FakeNode::start([refused(413, &error), written(1)]).await;
    let client = client(&[node.address]);
    let refusal = put(&client).await.unwrap_err();
    assert_eq!((refusal.code(), refusal.is_unavailable()), ("too_many_ops", false));
    put(&client).await.unwrap();
    let requests = node.requests();
    assert_eq!(requests.len(), 2);
    assert_eq!(requests[1]["session"]["id"], requests[0]["session"]["id"]);
}

#[tokio::test]
async fn cluster_that_was_never_formed_is_reported_at_once() {
    let nodes = [
        FakeNode::start([refused(503, &KvError::NotInitialized)]).await,
        FakeNode::start([refused(503, &KvError::NotInitialized)]).await,
    ];
    let error = put(&client(&[nodes[0].address, nodes[1].address])).await.unwrap_err();
    assert_eq!((error.code(), error.is_outcome_unknown()), ("not_initialized", false));
    assert_eq!(nodes.map(|node| node.requests().len()), [1, 1]);
}

#[tokio::test]
async fn node_that_was_removed_is_passed_over_and_reported_at_once_where_there_is_no_other() {
    let removed = || refused(503, &KvError::Removed { node_id: NodeId(1) });
    let (gone, member) = (FakeNode::start([removed()]).await, FakeNode::start([written(3)]).await);
    put(&client(&[gone.address, member.address])).await.unwrap();
    let gone = FakeNode::start([removed()]).await;
    let error = put(&client(&[gone.address])).await.unwrap_err();
    assert_eq!((error.code(), error.is_outcome_unknown(), error.is_unavailable()), ("removed", false, true));
    assert_eq!(gone.requests().len(), 1);
}

#[tokio::test]
async fn membership_change_is_never_sent_twice_once_a_node_may_have_begun_it() {
    let node = FakeNode::start([Act::HangUp, written(1)]).await;
    let error =
        client(&[node.address]).admin().change_membership(MembershipChange::default()).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    assert_eq!(node.requests().len(), 1);
}

#[tokio::test]
async fn restore_is_not_begun_a_second_time_over_one_that_may_have_begun_meanwhile() {
    let node = FakeNode::start([Act::HangUp, written(1)]).await;
    let begin = RestoreStep::begin(RestoreId::random(), Revision(7), true);
    let error = client(&[node.address]).admin().restore_step(&begin).await.unwrap_err();
    assert_eq!(error.outcome_unknown(), Some(Effect::Staging));
    assert!(error.action().contains("keys are unchanged; try again"), "{}", error.action());
    assert_eq!(node.requests().len(), 1);
}

#[tokio::test]
async fn unknown_outcome_is_said_once_with_advice_that_fits_what_was_asked_for() {
    let unknown = || refused(504, &KvError::OutcomeUnknown { waited_ms: 5_000 });
    let node = FakeNode::start([unknown(), unknown()]).await;
    let client = client_within(&[node.address], Duration::from_millis(300));
    let change = client.admin().change_membership(MembershipChange::default()).await.unwrap_err();
    assert_eq!(change.to_string().matches("may or may not").count(), 1, "{change}");
    assert_eq!(change.outcome_unknown(), Some(Effect::Change));
    assert!(change.action().contains("aspen member list"), "{}", change.action());
    let write = put(&client).await.unwrap_err();
    assert_eq!(write.to_string().matches("may or may not").count(), 1, "{write}");
    assert!(write.action().contains("read the keys"), "{}", write.action());
}

#[tokio::test]
async fn the_time_without_an_answer_is_that_of_all_attempts() {
    let last = refused(504, &KvError::OutcomeUnknown { waited_ms: 8 });
    let node = FakeNode::start([refused(503, &no_quorum()), refused(503, &no_quorum()), last]).await;
    let start = Instant::now();
    let error =
        client(&[node.address]).admin().change_membership(MembershipChange::default()).await.unwrap_err();
    let ClientError::Refused { error, outcome_unknown: Some(Effect::Change), .. } = &error else {
        panic!("{error}")
    };
    let waited_ms = error.number("waited_ms").expect("it says how long it waited");
    assert!(waited_ms > 8 && u128::from(waited_ms) <= start.elapsed().as_millis(), "{error:?}");
    assert!(error.message.contains(&format!("no response within {waited_ms} ms")), "{error:?}");
}

#[tokio::test]
async fn response_of_another_kind_of_server_is_not_understood() {
    let other = FakeNode::start([Act::Answer(404, json!("no such page"))]).await;
    let error = put(&client(&[other.address])).await.unwrap_err();
    assert!(matches!(error, ClientError::NotUnderstood { status: 404, outcome_unknown: None, .. }));
    let strange = FakeNode::start([Act::Answer(200, json!({"ok": true}))]).await;
    let error = put(&client(&[strange.address])).await.unwrap_err();
    assert!(
        matches!(error, ClientError::NotUnderstood { outcome_unknown: Some(Effect::Write), .. }),
        "{error}"
    );
}

fn granted(ttl_s: u64) -> Act {
    Act::Answer(200, json!({"lease": 7, "ttl_s": ttl_s}))
}

#[tokio::test]
async fn empty_prefix_or_name_that_would_delete_or_block_everything_is_refused_unsent() {
    let node = FakeNode::start([written(2)]).await;
    let client = client(&[node.address]);
    for (error, expected) in [
        (client.delete_prefix("").await.unwrap_err(), code::EMPTY_PREFIX),
        (client.txn(txn::Txn::new().then([txn::delete_prefix("")])).await.unwrap_err(), "empty_key"),
        (client.lock("", 10).await.unwrap_err(), code::EMPTY_NAME),
        (client.try_lock("", 10).await.unwrap_err(), code::EMPTY_NAME),
        (client.lock_if_due("", Duration::MAX, 10).await.unwrap_err(), code::EMPTY_NAME),
        (client.campaign("", "a", 10).await.unwrap_err(), code::EMPTY_NAME),
    ] {
        assert_eq!((error.code(), error.is_outage(), error.is_outcome_unknown()), (expected, false, false));
    }
    assert_eq!(node.requests().len(), 0);
    client.delete_range(KeyRange::all()).await.unwrap();
}

#[tokio::test]
async fn longest_timeout_and_time_to_live_overflow_no_clock() {
    let node = FakeNode::start([written(2), written(3), granted(u64::MAX)]).await;
    let client = client_within(&[node.address], Duration::MAX);
    assert_eq!(put(&client).await.unwrap().revision, 2);
    assert_eq!(client.delete("a").await.unwrap().revision, Revision(3));
    client.keep_lease(u64::MAX).await.unwrap().check().unwrap();
}

#[tokio::test]
async fn lock_is_not_held_by_a_client_whose_own_key_is_gone() {
    let empty = Act::Answer(200, json!({"revision": 9, "kvs": [], "more": false}));
    let node = FakeNode::start([granted(60), written(5), empty]).await;
    let error = client(&[node.address])
        .hold_or_resume(b"lock", &Bytes::new(), 60, &mut None, pending())
        .await
        .err()
        .expect("its lease has ended");
    assert_eq!((error.code(), error.is_outage()), (code::OUT_OF_QUEUE, false), "{error}");
    assert!(error.to_string().contains("lock/7"), "{error}");
}

#[tokio::test]
async fn limited_wait_for_a_lock_ends_with_the_lease() {
    let node = FakeNode::start([granted(2), written(5), Act::Hang]).await;
    let start = Instant::now();
    let error = client(&[node.address])
        .hold_or_resume(b"lock", &Bytes::new(), 2, &mut None, pending())
        .await
        .err()
        .expect("nobody renews its lease");
    assert!(error.to_string().contains("the lease was not renewed in time"), "{error}");
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
}

#[tokio::test]
async fn health_of_a_node_that_does_not_serve_is_an_answer() {
    let health = json!({
        "healthy": false, "state": "no_leader", "detail": "it waits", "node_id": 1, "cluster_id": null,
        "role": "follower", "leader": null, "term": 3, "revision": 9, "voters": 3, "learners": 0
    });
    let node = FakeNode::start([Act::Answer(503, health)]).await;
    assert!(!client(&[node.address]).health().await.unwrap().healthy);
}

#[tokio::test]
async fn parallel_writes_have_a_session_each() {
    let node = FakeNode::start([written(1)]).await;
    let client = client(&[node.address]);
    let (a, b, c) = tokio::join!(put(&client), put(&client), put(&client));
    assert!(a.is_ok() && b.is_ok() && c.is_ok());
    let sessions: std::collections::BTreeSet<_> =
        node.requests().iter().map(|request| request["session"]["id"].to_string()).collect();
    assert_eq!(sessions.len(), 3);
}

#[tokio::test]
async fn login_keeps_its_place_for_longer_than_an_ordinary_attempt() {
    let node = FakeNode::start([Act::Hang]).await;
    let timeout = Duration::from_millis(limits::CLIENT_ATTEMPT_TIMEOUT_MS + 1_000);
    let builder = KvClient::builder().addresses([Address::from(node.address)]).timeout(timeout);
    builder.login(Login::new("ann", "secret")).build().unwrap().log_in().await.unwrap_err();
    assert_eq!(node.requests().len(), 1);
}
