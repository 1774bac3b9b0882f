//! What a failed dial shows about the process at a node's address.

use aspen_model::{ClusterVersion, Peer};
use aspen_raft::peers::Peers;
use aspen_service::doctor::Occupant;
use aspen_store::metadata::rollback::Process;
use iroh::endpoint::VarInt;
use irpc::WithChannels;

use super::support::{Caller, Identity, TestNode, closed, introduce, process, two_nodes};
use crate::LinkTimeouts;
use crate::peer::bootstrap::join::BUSY;
use crate::peer::connection::links::ConnectionClass;
use crate::peer::discovery::peers::KnownPeers;
use crate::wire::messages::{HelloMessage, HelloProtocol, Refusal, Welcome, accepted_alpns};
use crate::wire::phrases::WAITS;

async fn assert_finds(node: &TestNode, peer: &Peer, occupant: Occupant) {
    node.knows(peer);
    let error = node.transport.connection(peer.node_id, ConnectionClass::Control).await.unwrap_err();
    assert_eq!(error.to_failure().occupant, Some(occupant), "{error}");
}

#[tokio::test]
async fn close_reason_shows_a_machine_without_an_id_and_tls_alert_a_release_with_other_protocols() {
    for (alpns, occupant) in
        [(accepted_alpns(), Occupant::Waiting), (vec![b"aspen/raft/1".to_vec()], Occupant::TooOld)]
    {
        let node = TestNode::start(1).await;
        let machine = Caller::start(Identity::of(2)).await;
        let peer = machine.peer();
        machine.endpoint.set_alpns(alpns);
        let serving = tokio::spawn(async move {
            while let Some(incoming) = machine.endpoint.accept().await {
                if let Ok(connection) = incoming.await {
                    connection.close(VarInt::from_u32(BUSY), WAITS.as_bytes());
                }
            }
        });
        assert_finds(&node, &peer, occupant).await;
        serving.abort();
    }
}

#[tokio::test]
async fn answer_of_a_release_that_is_too_old_is_refused_and_never_counts_against_this_node() {
    for is_welcome in [true, false] {
        let node = TestNode::start(1).await;
        let old = Caller::known_to(&node).await;
        let answer = async {
            let connection = old.endpoint.accept().await.unwrap().await.unwrap();
            let hello = irpc::rpc::read_request::<HelloProtocol>(&connection).await.unwrap().unwrap();
            let HelloMessage::Hello(WithChannels { inner, tx, .. }) = hello;
            let welcome = Welcome {
                node_id: inner.target,
                cluster_id: None,
                info: old.peer().info,
                process: Process { supports: ClusterVersion::SIXTH, ..process() },
                boots: Vec::new(),
                testimony: None,
            };
            let refusal = Refusal::RolledBack { node_id: inner.node_id };
            tx.send(if is_welcome { Ok(welcome) } else { Err(refusal) }).await.unwrap();
            closed(&connection).await.1
        };
        let peer = old.peer();
        let (reason, ()) = tokio::join!(answer, assert_finds(&node, &peer, Occupant::TooOld));
        assert!(reason.contains("node 2 runs release 0.1.9 or earlier"), "{reason}");
        let peers = KnownPeers::new(node.transport.clone());
        assert_eq!((peers.refusal(), peers.isolation_cause()), (None, Some(reason)));
    }
}

#[tokio::test]
async fn refusing_node_is_distinguished_from_one_with_another_key() {
    let node = TestNode::start(1).await;
    let other = TestNode::start(2).await;
    assert_finds(&node, &other.peer(), Occupant::Refusing).await;
    assert_finds(&node, &Identity::of(3).at(other.addr()), Occupant::OtherKey).await;
}

#[tokio::test]
async fn a_dial_is_not_answered_by_a_known_node_that_has_taken_over_the_address() {
    let (node, other) = two_nodes().await;
    let identity = Identity::of(3);
    for occupant in [&node, &other] {
        let moved = identity.at(occupant.addr());
        node.knows(&moved);
        other.knows(&moved);
        let error = node.transport.connection(moved.node_id, ConnectionClass::Control).await.unwrap_err();
        assert_eq!(error.to_failure().occupant, None, "{error}");
    }

    // iroh still sends each dial to both old addresses.
    let moved = TestNode::start_as(identity, LinkTimeouts::lan()).await;
    introduce(&node, &moved);
    node.transport.connection(moved.id(), ConnectionClass::Control).await.unwrap();
}
