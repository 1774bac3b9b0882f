//! Recognizes nodes and clients of release 0.1.0, which is incompatible, so that both sides can report why
//! they cannot connect.
//!
//! Releases 0.1.0 and 0.1.1 both use the ALPNs `aspen/*/1`, but with different messages. So a caller of
//! release 0.1.0 is recognized by its first message. A dialed node is recognized by probing with an ALPN that
//! only its release accepts.

use std::time::Duration;

use aspen_model::{ClusterId, NodeId, NodeInfo};
use iroh::Endpoint;
use iroh::endpoint::{ConnectError, ConnectOptions, Connection, RecvStream, VarInt};
use serde::de::DeserializeOwned;

use crate::WIRE_CONNECT_TIMEOUT_MS;
use crate::network::endpoint::NodeEndpoint;
use crate::ticket::join::JoinSecret;
use crate::ticket::node::public_key;
use crate::wire::frame::{StreamError, read_first_bytes};
use crate::wire::messages::{ALPN_CLIENT, ALPN_JOIN, REFUSED, protocol_of, uses_alias};

/// An ALPN that identifies release 0.1.0: a node of that release accepts it, and no later build may.
const ONLY_IN_0_1_0: &[u8] = b"aspen/actor/1";

/// A node of release 0.1.1 accepts this ALPN, and one of 0.1.0 does not.
const ONLY_IN_0_1_1: &[u8] = b"aspen/agent/1";

// The following types describe the first message on each kind of connection in release 0.1.0. Each message
// begins with the number of its enum variant, which is 0.

/// A node's hello in release 0.1.0: the variant number, the IDs of the caller and the callee, the cluster ID,
/// and the caller's addresses, boot number and incarnation.
type NodeHello = (u8, NodeId, NodeId, Option<ClusterId>, NodeInfo, u64, u64);

/// A request to join in release 0.1.0: the variant number, the cluster ID, the ticket's secret, the caller's
/// incarnation, whether it wants a vote, and its addresses.
type JoinRequest = (u8, ClusterId, JoinSecret, u64, bool, Option<NodeInfo>);

/// A client's hello in release 0.1.0: the variant number, the cluster ID and the boot number.
type ClientHello = (u8, Option<ClusterId>, u64);

/// Returns the error message for a node of release 0.1.0 and a node of a later build, which cannot be in one
/// cluster. `old` and `new` name the two nodes.
pub(crate) fn cannot_mix(old: &str, new: &str) -> String {
    format!(
        "{old} runs Aspen 0.1.0 (protocol version 1), and {new} runs a later build (protocol version 2). The two cannot be in one cluster: stop all members, then start the later build on each of them. It migrates their data"
    )
}

/// Returns the error message that a client shows if the node `node_id` still runs release 0.1.0.
pub(crate) fn node_too_old(node_id: NodeId) -> String {
    format!(
        "node {node_id} runs Aspen 0.1.0 (protocol version 1), and this client is of a later build (protocol version 2): stop all members, then start the later build on each of them"
    )
}

fn client_too_old(node_id: NodeId) -> String {
    format!(
        "the client was built with Aspen 0.1.0 (protocol version 1), and node {node_id} runs a later build (protocol version 2): use the `aspen` command of that build, or compile the client's unchanged source against it. Its key stays valid"
    )
}

/// Reads and decodes the first message of a connection. If the message has the format of release 0.1.0, this
/// fails, and closes the connection with an explanation for the peer to print.
pub(crate) async fn read_opening<T: DeserializeOwned>(
    endpoint: &NodeEndpoint,
    connection: &Connection,
    recv: &mut RecvStream,
    max_bytes: u64,
) -> Result<T, StreamError> {
    let bytes = read_first_bytes(recv, max_bytes).await?;
    if uses_alias(connection)
        && decode_all::<T>(&bytes).is_none()
        && let Some(reason) = refusal(protocol_of(connection), &bytes, endpoint.node_id())
    {
        let key = public_key(&connection.remote_id());
        if endpoint.rejection_log.should_log(key) {
            tracing::warn!(%key, "refused a connection: {reason}");
        }
        connection.close(VarInt::from_u32(REFUSED), reason.as_bytes());
        return Err(StreamError::Legacy);
    }
    Ok(postcard::from_bytes(&bytes)?)
}

/// If `message` decodes as the opening message of `protocol` in release 0.1.0, returns the text with which to
/// refuse the caller. `own` is this node's ID.
fn refusal(protocol: &[u8], message: &[u8], own: NodeId) -> Option<String> {
    let this_node = format!("node {own}");
    match protocol {
        ALPN_CLIENT => matches!(decode_all::<ClientHello>(message)?, (0, ..)).then(|| client_too_old(own)),
        ALPN_JOIN => matches!(decode_all::<JoinRequest>(message)?, (0, ..)).then(|| {
            cannot_mix("the new node", &this_node)
                + ". If all members are upgraded, upgrade only the new node"
        }),
        _ => {
            let (variant, caller, ..) = decode_all::<NodeHello>(message)?;
            (variant == 0).then(|| cannot_mix(&format!("node {caller}"), &this_node))
        }
    }
}

/// Decodes a message. Returns `None` if decoding fails, or if bytes are left over.
fn decode_all<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (message, rest) = postcard::take_from_bytes(bytes).ok()?;
    rest.is_empty().then_some(message)
}

/// Whether the node at the other end of `connection` runs release 0.1.0 rather than 0.1.1. To find out, this
/// opens a second connection and sees which ALPN the node accepts. It sends no message. The caller must set a
/// timeout.
pub(crate) async fn probe(endpoint: &Endpoint, connection: &Connection) -> Result<bool, ConnectError> {
    let options = ConnectOptions::new().with_additional_alpns(vec![ONLY_IN_0_1_0.to_vec()]);
    let connecting = Box::pin(endpoint.connect_with_opts(connection.remote_id(), ONLY_IN_0_1_1, options));
    let probe = Box::pin(connecting.await?).await?;
    probe.close(VarInt::from_u32(0), b"version probe");
    Ok(probe.alpn() == ONLY_IN_0_1_0)
}

/// Whether the peer runs release 0.1.0, which would explain why the first exchange on `connection` failed. It
/// may take a second handshake to find out.
pub(crate) async fn explains_failure(endpoint: &Endpoint, connection: &Connection) -> bool {
    let limit = Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS);
    uses_alias(connection)
        && matches!(tokio::time::timeout(limit, probe(endpoint, connection)).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::messages::accepted_alpns;

    #[test]
    fn this_build_is_not_taken_for_release_0_1_0() {
        assert!(!accepted_alpns().iter().any(|alpn| alpn == ONLY_IN_0_1_0));
    }
}
