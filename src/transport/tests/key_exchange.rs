//! The group on which two endpoints agree for their key exchange.

use iroh::endpoint::{Connection, PortmapperConfig, presets};
use noq::crypto::rustls::HandshakeData;
use rustls::NamedGroup;

use super::support::{Caller, Identity, PATIENCE, TestNode, two_nodes};
use crate::network::crypto_provider::with_p384;
use crate::peer::connection::links::ConnectionClass;
use crate::ticket::node::endpoint_id;
use crate::wire::messages::ALPN_RAFT;

fn group_of(connection: &Connection) -> NamedGroup {
    let data = connection.handshake_data().unwrap().downcast::<HandshakeData>().unwrap();
    data.negotiated_key_exchange_group.unwrap()
}

/// Dials a [`Caller`], which has iroh's own provider.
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
async fn a_node_and_a_peer_with_irohs_own_groups_agree_on_x25519_in_both_directions() {
    let node = TestNode::start(1).await;
    let older = Caller::known_to(&node).await;
    assert_eq!(group_with(&older, &node.transport.endpoint.iroh).await, NamedGroup::X25519);
    assert_eq!(group_of(&older.enter(&node).await), NamedGroup::X25519);
}

#[tokio::test]
async fn endpoints_that_both_support_p384_agree_on_it() {
    let first = iroh::Endpoint::builder(presets::Minimal)
        .crypto_provider(with_p384())
        .relay_mode(iroh::RelayMode::Disabled)
        .portmapper_config(PortmapperConfig::Disabled)
        .clear_ip_transports()
        .bind_addr("127.0.0.1:0")
        .unwrap();
    let first = first.bind().await.unwrap();
    let second = Caller::start(Identity::of(2)).await;
    assert_eq!(group_with(&second, &first).await, NamedGroup::secp384r1);
}
