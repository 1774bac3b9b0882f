//! The key of a client opens tunnels and nothing else. `tests/it/access` tests the tunnels.

use super::support::{Caller, Identity, TestNode, closed, counted, framed, recorder, send_raw};
use crate::wire::messages::{ALPN_RAFT, ALPN_SNAPSHOT, HelloProtocol, REFUSED};

#[tokio::test]
async fn a_clients_key_gets_onto_no_protocol_of_nodes() {
    let (recorder, metrics) = recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let node = TestNode::start(1).await;
    let client = Caller::start(Identity::of_client()).await;
    for (count, alpn) in (1..).zip([ALPN_RAFT, ALPN_SNAPSHOT]) {
        let connection = client.connect_for(&node, alpn).await;
        let hello = framed(&HelloProtocol::Hello(client.hello_to(&node)));
        assert_eq!(send_raw(&connection, &hello).await, b"");
        let (code, reason) = closed(&connection).await;
        assert_eq!(code, u64::from(REFUSED));
        assert_eq!(reason, "the key is neither a member's nor a declared peer's");
        assert_eq!(counted(&metrics, "aspen_transport_rejected_total"), count);
    }
    assert_eq!(node.service.asked(), 0);
}
