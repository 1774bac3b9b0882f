//! What a failed dial shows about the process at a node's address.

use aspen_model::Peer;
use aspen_service::doctor::Occupant;
use iroh::endpoint::VarInt;

use super::support::{Caller, Identity, TestNode, introduce, two_nodes};
use crate::LinkTimeouts;
use crate::peer::bootstrap::join::BUSY;
use crate::peer::connection::links::ConnectionClass;
use crate::wire::messages::accepted_alpns;
use crate::wire::phrases::WAITS;

async fn assert_finds(node: &TestNode, peer: &Peer, occupant: Occupant) {
    node.knows(peer);
    let error = node.transport.connection(peer.node_id, ConnectionClass::Control).await.unwrap_err();
    assert_eq!(error.to_failure().occupant, Some(occupant), "{error}");
}

#[tokio::test]
async fn machine_without_an_id_is_recognized_by_its_close_reason_or_by_its_tls_alert() {
    for alpns in [accepted_alpns(), vec![b"another protocol".to_vec()]] {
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
        assert_finds(&node, &peer, Occupant::Waiting).await;
        serving.abort();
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
