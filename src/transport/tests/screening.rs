//! Which keys iroh is given after a flood of unknown ones.

use std::sync::atomic::Ordering;

use aspen_model::{Admission, ClusterId, ClusterVersion, Request};
use aspen_raft::forward::ForwardRequest;
use aspen_store::mvcc::encoding::encode_request;

use super::support::{Caller, Identity, TestNode, closed, framed, nodes, send_raw};
use crate::peer::bootstrap::join::{BUSY, JoinProtocol, JoinRequest};
use crate::peer::server::screening::UNSCREENED_MAX_COUNT;
use crate::ticket::join::JoinSecret;
use crate::wire::messages::{
    ALPN_CLIENT, ALPN_JOIN, ALPN_NAME, ALPN_RAFT, ALPN_VOUCHER, Forwarded, REFUSED, RaftRpcProtocol,
};

fn read_index() -> Vec<u8> {
    framed(&RaftRpcProtocol::Forward(Forwarded(ForwardRequest::ReadIndex(None))))
}

#[tokio::test]
async fn after_many_unknown_callers_iroh_gets_only_known_keys() {
    let node = TestNode::start(1).await;
    let endpoint = &node.transport.endpoint;
    endpoint.unknown_count.store(UNSCREENED_MAX_COUNT - 1, Ordering::Relaxed);
    let screened = [ALPN_RAFT, ALPN_JOIN, ALPN_CLIENT, ALPN_NAME, ALPN_VOUCHER].map(|alpn| (alpn, false));
    for (alpn, is_stored) in [(ALPN_RAFT, true)].into_iter().chain(screened) {
        let unauthenticated = Caller::start(Identity::of(2)).await;
        let connection = unauthenticated.connect_for(&node, alpn).await;
        assert_eq!(send_raw(&connection, &read_index()).await, b"");
        assert_eq!(closed(&connection).await.0 == u64::from(REFUSED), alpn == ALPN_RAFT);
        assert_eq!(endpoint.iroh.remote_info(unauthenticated.endpoint.id()).await.is_some(), is_stored);
    }
    let member = Caller::known_to(&node).await;
    assert_ne!(send_raw(&member.enter(&node).await, &read_index()).await, b"");
}

#[tokio::test]
async fn a_key_with_a_ticket_is_answered_at_its_second_attempt() {
    let (node, secret) = (TestNode::start(1).await, JoinSecret::random());
    node.raft.initialize(nodes(&[node.peer()])).await.unwrap();
    node.wait("a quorum", |metrics| metrics.last_quorum_acked.is_some()).await;
    let issue = Request::new(Admission::issue(&secret.hash(), u64::MAX, 1));
    node.raft.client_write(encode_request(&issue).unwrap()).await.unwrap();
    node.transport.endpoint.unknown_count.store(UNSCREENED_MAX_COUNT, Ordering::Relaxed);

    for (secret, is_valid) in [(secret, true), (JoinSecret::random(), false)] {
        let request = framed(&JoinProtocol::Join(JoinRequest {
            cluster_id: ClusterId::random(),
            secret,
            incarnation: 1,
            wants_vote: true,
            supports: ClusterVersion::NEWEST,
            info: None,
        }));
        let caller = Caller::start(Identity::of(2)).await;
        let first = caller.connect_for(&node, ALPN_JOIN).await;
        assert_eq!(send_raw(&first, &request).await, b"");
        assert_eq!(closed(&first).await.0, u64::from(BUSY));
        let answer = send_raw(&caller.connect_for(&node, ALPN_JOIN).await, &request).await;
        assert_eq!(!answer.is_empty(), is_valid);
    }
}
