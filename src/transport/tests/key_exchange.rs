//! The group on which two endpoints agree for their key exchange.

use iroh::endpoint::Connection;
use noq::crypto::rustls::HandshakeData;
use rustls::NamedGroup;

use super::support::{Caller, Identity, PATIENCE, TestNode, two_nodes};
use crate::peer::connection::links::ConnectionClass;
use crate::ticket::node::endpoint_id;
use crate::wire::messages::ALPN_RAFT;

fn group_of(connection: &Connection) -> NamedGroup {
    let data = connection.handshake_data().unwrap().downcast::<HandshakeData>().unwrap();
    data.negotiated_key_exchange_group.unwrap()
}

/// Dials a [`Caller`], which has iroh's own provider, as a node of 0.1.5 does.
async fn group_with(callee: &Caller, from: &iroh::Endpoint) -> NamedGroup {
    let info = callee.peer().info;
    let addr =
        iroh::EndpointAddr::new(endpoint_id(&info.public_key).unwrap()).with_ip_addr(info.addresses[0]);
    let accepted = async { callee.endpoint.accept().await.unwrap().await.unwrap() };
    let connected = async { tokio::join!(from.connect(addr, ALPN_RAFT), accepted) };
    let (dialed, _accepted) = tokio::time::timeout(PATIENCE, connected).await.expect("the handshake ends");
    group_of(&dialed.unwrap())
}

#[tokio::test]
async fn two_nodes_agree_on_x25519() {
    let (first, second) = two_nodes().await;
    let connection = first.transport.connection(second.id(), ConnectionClass::Control).await.unwrap();
    assert_eq!(group_of(&connection), NamedGroup::X25519);
}

#[tokio::test]
async fn a_node_and_a_peer_with_the_groups_of_0_1_5_agree_on_x25519_in_both_directions() {
    let node = TestNode::start(1).await;
    let older = Caller::known_to(&node).await;
    assert_eq!(group_with(&older, &node.transport.endpoint.iroh).await, NamedGroup::X25519);
    assert_eq!(group_of(&older.enter(&node).await), NamedGroup::X25519);
}

#[tokio::test]
async fn endpoints_with_irohs_own_provider_agree_on_p384() {
    let first = Caller::start(Identity::of(1)).await;
    let second = Caller::start(Identity::of(2)).await;
    assert_eq!(group_with(&second, &first.endpoint).await, NamedGroup::secp384r1);
}
