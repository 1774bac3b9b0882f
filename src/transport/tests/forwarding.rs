//! Requests that one node carries to another.

use std::time::{Duration, Instant};

use aspen_model::{ClusterError, NodeId, limits};
use aspen_raft::forward::{ForwardError, ForwardReply, ForwardRequest, Forwarder};
use aspen_raft::peers::Peers;

use super::support::{PATIENCE, READ_INDEX, TestNode, refused, two_nodes, unanswered};
use super::whole_members;
use crate::peer::connection::links::ConnectionClass;
use crate::peer::connection::worn_out::Draining;
use crate::peer::discovery::peers::KnownPeers;

async fn ask_read_index(from: &TestNode, to: NodeId) -> Result<ForwardReply, ForwardError> {
    let answer = from.forwarding.forward(to, ForwardRequest::ReadIndex(None), 5_000).await;
    answer.map(|answer| answer.expect("it is never refused"))
}

#[tokio::test]
async fn a_request_and_its_answer_make_the_round_trip() {
    let (first, second) = two_nodes().await;
    let answer = ask_read_index(&first, second.id()).await;
    assert!(matches!(answer, Ok(ForwardReply::ReadIndex(READ_INDEX))), "{answer:?}");
    let refusal = first.forwarding.forward(second.id(), refused(), 5_000).await.unwrap();
    assert_eq!(refusal.unwrap_err(), ClusterError::NodeIdTaken { node_id: NodeId(9) });
    assert_eq!((first.service.asked(), second.service.asked()), (0, 2));
}

#[tokio::test]
async fn a_request_that_cannot_have_been_delivered_says_so() {
    let (first, second) = two_nodes().await;
    let unknown = ask_read_index(&first, NodeId(9)).await;
    assert!(matches!(unknown, Err(ForwardError::Unreachable { node_id: NodeId(9), .. })), "{unknown:?}");

    ask_read_index(&first, second.id()).await.unwrap();
    second.stop().await;
    first.transport.connection(NodeId(2), ConnectionClass::Control).await.unwrap_err();
    let gone = ask_read_index(&first, NodeId(2)).await;
    assert!(matches!(gone, Err(ForwardError::Unreachable { .. })), "{gone:?}");
}

#[tokio::test]
async fn a_request_that_may_have_been_delivered_says_so_within_its_timeout() {
    let (first, second) = two_nodes().await;
    ask_read_index(&first, second.id()).await.unwrap();
    let begun = Instant::now();
    let late = first.forwarding.forward(second.id(), unanswered(10), 200).await;
    assert!(matches!(late, Err(ForwardError::NoAnswer { .. })), "{late:?}");
    assert!((200..2_000).contains(&begun.elapsed().as_millis()), "{:?}", begun.elapsed());

    let pending = first.forwarding.forward(second.id(), unanswered(10), 60_000);
    let dying = async {
        let before = second.service.asked();
        tokio::time::timeout(PATIENCE, async {
            while second.service.asked() == before {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await
        .expect("the request arrives");
        second.transport.endpoint.close().await;
    };
    let (cut, ()) = tokio::join!(pending, dying);
    assert!(matches!(cut, Err(ForwardError::NoAnswer { .. })), "{cut:?}");
}

#[tokio::test]
async fn requests_share_a_stream_and_none_waits_for_another() {
    const REQUESTS: u64 = 2_000;
    let (first, second) = two_nodes().await;
    ask_read_index(&first, second.id()).await.unwrap();
    let never = (0..100).map(|_| first.forwarding.forward(second.id(), unanswered(50_000), 60_000));
    let mut never = std::pin::pin!(futures::future::select_all(never.map(Box::pin)));
    let asked = futures::future::join_all((0..REQUESTS).map(|_| ask_read_index(&first, second.id())));
    let answers = tokio::select! {
        // Those that are never answered go first.
        biased;
        (answer, ..) = &mut never => panic!("it was answered: {answer:?}"),
        answers = tokio::time::timeout(PATIENCE, asked) => answers.expect("they do not wait for the others"),
    };
    for answer in answers {
        assert!(matches!(answer, Ok(ForwardReply::ReadIndex(READ_INDEX))), "{answer:?}");
    }
    // The reads have overtaken the writes.
    let have_arrived = async || second.service.asked() == 1 + 100 + REQUESTS;
    tokio::select! {
        (answer, ..) = &mut never => panic!("it was answered: {answer:?}"),
        () = whole_members::eventually("all requests arrive", have_arrived) => {}
    }
    second.transport.endpoint.close().await;
    let (cut, ..) = tokio::time::timeout(PATIENCE, never).await.expect("whoever waits is told");
    assert!(matches!(cut, Err(ForwardError::NoAnswer { .. })), "{cut:?}");
}

#[tokio::test]
async fn a_caller_that_gives_up_on_a_large_request_leaves_the_connection_usable() {
    let (first, second) = two_nodes().await;
    let connection = first.transport.connection(second.id(), ConnectionClass::Data).await.unwrap();
    for timeout_ms in [0, 1, 2, 5, 10] {
        let request = unanswered(limits::REQUEST_MAX_BYTES);
        let answer = first.forwarding.forward(second.id(), request, timeout_ms).await;
        assert!(answer.is_err(), "{answer:?}");
        ask_read_index(&first, second.id()).await.unwrap();
    }
    assert_eq!(connection.close_reason(), None);
}

#[tokio::test]
async fn a_replaced_connection_keeps_its_requests_in_flight_and_takes_no_new_ones() {
    let (first, second) = two_nodes().await;
    let old = first.transport.connection(second.id(), ConnectionClass::Data).await.unwrap();
    let send_unanswered = async || {
        let (forwarding, before) = (first.forwarding.clone(), second.service.asked());
        let mut pending = tokio::task::JoinSet::new();
        pending.spawn(async move { forwarding.forward(NodeId(2), unanswered(10), 60_000).await });
        while second.service.asked() == before {
            assert!(pending.try_join_next().is_none(), "the request arrives");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        pending
    };
    let mut on_old = send_unanswered().await;
    let (mut draining, began) = (Draining::default(), Instant::now());
    draining.replace(&first.transport, second.id(), old.clone()).await.unwrap();
    let mut on_new = send_unanswered().await;

    let longest_request = Duration::from_millis(limits::LARGE_DELETE_TIMEOUT_MS);
    draining.close_drained(began + longest_request - Duration::from_millis(1));
    ask_read_index(&first, second.id()).await.unwrap();
    assert!(old.close_reason().is_none() && on_old.try_join_next().is_none());

    draining.close_drained(Instant::now() + longest_request);
    let cut = tokio::time::timeout(PATIENCE, on_old.join_next()).await.expect("the caller is told");
    assert!(matches!(cut, Some(Ok(Err(ForwardError::NoAnswer { .. })))), "{cut:?}");
    ask_read_index(&first, second.id()).await.unwrap();
    assert!(on_new.try_join_next().is_none());
}

#[tokio::test]
async fn appends_leave_a_replaced_connection_that_stays_open_for_forwarded_requests() {
    let nodes = whole_members::cluster().await;
    let leading = whole_members::leader(&nodes).await;
    let follower = nodes.iter().find(|node| node.id() != leading.id()).unwrap();
    leading.put("key").await;
    let old = leading.transport.connection(follower.id(), ConnectionClass::Data).await.unwrap();
    Draining::default().replace(&leading.transport, follower.id(), old.clone()).await.unwrap();
    let is_unused = async || {
        let before = old.stats().frame_tx.stream;
        leading.put("key").await;
        follower.has("key").await && old.stats().frame_tx.stream == before
    };
    whole_members::eventually("a write is replicated without the old connection", is_unused).await;
    assert_eq!(old.close_reason(), None);
}

#[tokio::test]
async fn a_node_that_is_introduced_but_does_not_answer_is_forgotten() {
    let (first, second) = (TestNode::start(1).await, TestNode::start(2).await);
    let peer = second.peer();
    let met = KnownPeers::new(first.transport.clone()).introduce(&peer, 5_000).await;
    assert!(matches!(met, Err(ForwardError::Unreachable { .. })), "it lets nobody in yet: {met:?}");
    assert_eq!(first.transport.book().lookup(peer.node_id), None);

    second.knows(&first.peer());
    KnownPeers::new(first.transport.clone()).introduce(&peer, 5_000).await.unwrap();
    assert!(first.transport.book().lookup(peer.node_id).is_some());
}
