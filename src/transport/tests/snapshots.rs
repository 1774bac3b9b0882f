//! Snapshots whose transfer is cut, and peers of release 7a7473f, which know no offers.

use aspen_model::{NodeId, RangeRequest, Request};
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::snapshot::SnapshotData;
use aspen_store::types::{TypeConfig, Vote};
use bytes::Bytes;
use futures::TryStreamExt;
use iroh::endpoint::Connection;
use irpc::WithChannels;
use irpc::channel::mpsc;
use openraft::alias::SnapshotOf;
use openraft::raft::SnapshotResponse;

use super::follower::Follower;
use super::support::{Caller, PATIENCE, TestNode, nodes, say};
use crate::connection::call::{Callee, call};
use crate::raft::snapshot::send;
use crate::wire::messages::{
    ALPN_SNAPSHOT, InstallSnapshot, OfferAnswer, OfferSnapshot, SnapshotRpcMessage, SnapshotRpcProtocol,
};

const KEYS: u8 = 8;

type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

fn vote() -> Vote {
    Vote::new_committed(9, NodeId(2))
}

/// Makes a cluster of this node alone, and returns a snapshot of it with its bytes.
async fn snapshot_of(node: &TestNode) -> (Snapshot, Bytes) {
    node.raft.initialize(nodes([&node.peer()])).await.unwrap();
    node.wait("a quorum", |metrics| metrics.last_quorum_acked.is_some()).await;
    for key in 0..KEYS {
        let put = Request::put(vec![b'k', key], vec![key; 200_000]);
        node.raft.client_write(encode_request(&put).unwrap()).await.unwrap();
    }
    node.raft.trigger().snapshot().await.unwrap();
    node.wait("a snapshot", |metrics| metrics.snapshot.is_some()).await;
    let snapshot = node.raft.get_snapshot().await.unwrap().unwrap();
    let pieces: Vec<Bytes> = snapshot.snapshot.clone().pieces().try_collect().await.unwrap();
    (snapshot, pieces.concat().into())
}

fn header(snapshot: &Snapshot) -> InstallSnapshot {
    InstallSnapshot { vote: vote(), meta: snapshot.meta.clone(), len: snapshot.snapshot.len() }
}

async fn connect(caller: &Caller, node: &TestNode) -> Connection {
    let connection = caller.connect_for(node, ALPN_SNAPSHOT).await;
    say(&connection, caller.hello_to(node)).await.unwrap().unwrap();
    connection
}

async fn next(answers: &mut mpsc::Receiver<OfferAnswer>) -> OfferAnswer {
    tokio::time::timeout(PATIENCE, answers.recv()).await.unwrap().unwrap().unwrap()
}

fn assert_installed(node: &TestNode) {
    let (_, last) = node.reader.read(&RangeRequest::get(vec![b'k', KEYS - 1])).unwrap();
    assert_eq!(last.kvs.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_continues_after_a_lost_connection_and_is_not_repeated_for_a_lost_answer() {
    let (snapshot, bytes) = snapshot_of(&TestNode::start(2).await).await;
    let node = TestNode::start(1).await;
    let (caller, checksum) = (Caller::known_to(&node).await, snapshot.snapshot.checksum().await.unwrap());
    let offer = async || {
        let connection = connect(&caller, &node).await;
        let offer = OfferSnapshot { header: header(&snapshot), checksum };
        let opened = call(Callee::Connected(&connection), PATIENCE, |client| {
            client.bidi_streaming::<_, Bytes, _>(offer, 1, 1)
        });
        let (pieces, answers) = opened.await.unwrap();
        (connection, pieces, answers)
    };

    let (connection, pieces, mut answers) = offer().await;
    assert!(matches!(next(&mut answers).await, OfferAnswer::SendFrom(0)));
    pieces.send(bytes.slice(..1_100_000)).await.unwrap();
    let arrived = async {
        while node.reader.receiving_snapshot().unwrap().received_bytes == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, arrived).await.unwrap();
    connection.close(0_u32.into(), b"cut");

    let (_connection, pieces, mut answers) = offer().await;
    let OfferAnswer::SendFrom(offset) = next(&mut answers).await else { panic!("it needs the rest") };
    assert!((1_000_000..=1_100_000).contains(&offset), "{offset}");
    pieces.send(bytes.slice(usize::try_from(offset).unwrap()..)).await.unwrap();
    drop(pieces);
    assert!(matches!(next(&mut answers).await, OfferAnswer::Ended(Ok(_))));
    assert_installed(&node);

    let (_connection, _pieces, mut answers) = offer().await;
    assert!(matches!(next(&mut answers).await, OfferAnswer::Ended(Ok(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_of_a_leader_that_makes_no_offer_is_installed() {
    let (snapshot, bytes) = snapshot_of(&TestNode::start(2).await).await;
    let node = TestNode::start(1).await;
    let caller = Caller::known_to(&node).await;
    let connection = connect(&caller, &node).await;
    let opened = call(Callee::Connected(&connection), PATIENCE, |client| async move {
        client.client_streaming::<_, Bytes, _>(header(&snapshot), 1).await
    });
    let (pieces, installed) = opened.await.unwrap();
    pieces.send(bytes).await.unwrap();
    drop(pieces);
    tokio::time::timeout(PATIENCE, installed).await.unwrap().unwrap().unwrap();
    assert_installed(&node);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_drops_the_offer_gets_all_of_the_snapshot() {
    let follower = Follower::start_patient().await;
    let (snapshot, bytes) = snapshot_of(&follower.node).await;
    let receive = async {
        let connection = follower.welcome().await;
        let request =
            async || irpc_iroh::read_request::<SnapshotRpcProtocol>(&connection).await.unwrap().unwrap();
        assert!(matches!(request().await, SnapshotRpcMessage::Offer(_)));
        let SnapshotRpcMessage::Install(WithChannels { tx, mut rx, .. }) = request().await else {
            panic!("it offers again")
        };
        let mut received = Vec::new();
        while let Some(piece) = rx.recv().await.unwrap() {
            received.extend(piece);
        }
        tx.send(Ok(SnapshotResponse::new(vote()))).await.unwrap();
        (received, connection.clone())
    };
    let sent = send(&follower.node.transport, NodeId(2), vote(), snapshot, std::future::pending());
    let (sent, (received, _)) =
        tokio::time::timeout(PATIENCE, futures::future::join(sent, receive)).await.unwrap();
    assert_eq!(sent.unwrap().vote, vote());
    assert!(received == bytes);
}
