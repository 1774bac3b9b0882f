//! Connections of the control plane: only members get one, and only while they are members.

use super::support::{Caller, Identity, PATIENCE, TestNode, closed, introduce, members, two_nodes};
use crate::peer::connection::control::ControlConnection;
use crate::peer::connection::links::ConnectionClass;
use crate::wire::messages::{ALPN_ACTOR, REFUSED};

#[tokio::test]
async fn a_members_connection_is_handed_over_and_closed_when_the_member_is_removed() {
    let (first, mut second) = two_nodes().await;
    first.transport.book().set_members(members([&second.peer()]));
    second.transport.book().set_members(members([&first.peer()]));
    let dialed = ControlConnection::dial(&first.transport, second.id()).await.unwrap();
    let accepted = tokio::time::timeout(PATIENCE, second.control.recv()).await.unwrap().unwrap();
    assert_eq!(accepted.peer, first.id());

    second.transport.cut_off(&second.transport.book().set_members(members([])));
    assert_eq!(closed(&dialed.connection).await.0, u64::from(REFUSED));
    ControlConnection::dial(&first.transport, second.id()).await.unwrap_err();
}

#[tokio::test]
async fn a_declared_peer_that_is_no_member_is_refused_and_not_called_unreachable() {
    let (first, second) = (TestNode::start(1).await, TestNode::start(2).await);
    introduce(&first, &second);
    let error = ControlConnection::dial(&first.transport, second.id()).await.unwrap_err();
    assert!(error.reason.contains("the key is not a member's"), "{error}");
    assert_eq!(first.transport.last_error(second.id()), None);
    assert!(second.control.is_empty());
    first.transport.connection(second.id(), ConnectionClass::Control).await.unwrap();
}

#[tokio::test]
async fn an_unknown_key_is_refused_in_the_handshake() {
    let node = TestNode::start(1).await;
    let unauthenticated = Caller::start(Identity::of(2)).await;
    let connection = unauthenticated.connect_for(&node, ALPN_ACTOR).await;
    assert_eq!(closed(&connection).await, (u64::from(REFUSED), "the key is not a member's".to_owned()));
    assert!(node.control.is_empty());
}
