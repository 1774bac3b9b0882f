//! The protocol by which a machine applies for a node ID (ADR 0056). The machine sends its application to a
//! member, and gets the leader's decision back.
//!
//! The TLS handshake proves the keys of both sides. The hello message that opens other peer connections is
//! skipped, because it states the caller's node ID, which is not decided yet.
//!
//! # Invariants
//!
//! A connection has one request of at most `JOIN_REQUEST_MAX_BYTES`, and every wait has a timeout.

use std::time::Duration;

use aspen_membership::application::{Answer, Application, ApplyCall, Decision};
use aspen_model::{ClusterId, NodeInfo, PublicKey, limits};
use aspen_service::members::answers::{self, Machine};
use aspen_store::integrity::log_lineage::Position;
use futures::future::BoxFuture;
use iroh::endpoint::{Connection, VarInt};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::join::JOIN_REQUEST_MAX_BYTES;
use crate::WIRE_CONNECT_TIMEOUT_MS;
use crate::network::endpoint::NodeEndpoint;
use crate::peer::handlers::Handlers;
use crate::ticket::join::JoinSecret;
use crate::ticket::node::public_key;
use crate::wire::frame::{next_len, read_first_within, read_rest, write_message};
use crate::wire::messages::{self, ALPN_APPLY, PEER_ADDRESSES_MAX_COUNT};

/// Size limit of an answer to an application. The largest answer lists sixteen members with their addresses
/// and relays.
pub(crate) const ANSWER_MAX_BYTES: u64 = 64 * 1024;

/// A request from a machine that is applying for a node ID. Add new variants only at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Ask {
    /// Asks which cluster the callee belongs to.
    Cluster,
    /// Applies for a node ID in the callee's cluster.
    Apply(Box<ApplyRequest>),
}

/// An application for a node ID, with the secrets of the machine that applies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApplyRequest {
    /// The cluster that the machine is applying to.
    pub cluster_id: ClusterId,
    /// The machine's request for a new node ID.
    pub application: Application,
    /// A random secret that the applying machine has generated. The machine may later use it as its join
    /// ticket. See [`ApplyCall::own_secret`].
    pub own_secret: JoinSecret,
    /// The secret of the machine's join ticket, if it has one.
    pub ticket: Option<JoinSecret>,
    /// How far the machine's log reaches, with a hash of the log up to there. See [`ApplyCall::position`].
    /// Release 0.1.3 omits it, and must still be told that it is too old.
    #[serde(deserialize_with = "messages::or_empty")]
    pub position: Option<Position>,
}

/// Sends `request` to `node` on a new connection, and returns the answer. Returns `None` if the node does not
/// answer.
pub fn ask<'a>(endpoint: &'a NodeEndpoint, node: &NodeInfo, request: Ask) -> BoxFuture<'a, Option<Answer>> {
    // A node behind NAT may be listed with neither an address nor a relay. So if `node` has no relay, try to
    // reach it through this node's relay.
    let relay_url = node.relay_url.clone().or_else(|| endpoint.own_peer().info.relay_url);
    let addr = endpoint.addr_with_known(&NodeInfo { relay_url, ..node.clone() });
    Box::pin(async move {
        let limit = endpoint.timeouts.connect;
        let connection = timeout(limit, endpoint.gate.connect(addr?, ALPN_APPLY)).await.ok()?.ok()?;
        let exchange = async {
            let (mut send, mut recv) = connection.open_bi().await.ok()?;
            write_message(&mut send, &request).await.ok()?;
            let len = next_len(&mut recv, ANSWER_MAX_BYTES).await.ok()??;
            read_rest(&mut recv, len).await.ok()
        };
        let answer = timeout(limit + Duration::from_millis(limits::REQUEST_TIMEOUT_MS), exchange).await;
        connection.close(VarInt::from_u32(0), b"answered");
        answer.ok()?
    })
}

/// Answers one request of a machine that applies for a node ID, and closes `connection`. Returns whether this
/// node recognizes the caller's public key. It does if the key is listed in the settings, may connect to this
/// node, or belongs to a machine that the leader has removed automatically.
pub(crate) async fn serve(endpoint: &NodeEndpoint, handlers: &Handlers, connection: &Connection) -> bool {
    let key = public_key(&connection.remote_id());
    let limit = Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS);
    if let Ok(Ok((mut send, mut recv))) = timeout(limit, connection.accept_bi()).await
        && let Ok(request) = read_first_within(&mut recv, JOIN_REQUEST_MAX_BYTES).await
    {
        let answer = answer(endpoint, handlers, key, request).await.unwrap_or(Answer::NoCluster);
        // Wait for the caller to close the connection, which it does once it has read the answer.
        timeout(limit, async { (write_message(&mut send, &answer).await, connection.closed().await) })
            .await
            .ok();
    }
    connection.close(VarInt::from_u32(0), b"answered");
    endpoint.book.is_listed(&key) || endpoint.book.admitted(&key).is_some() || has_released(handlers, &key)
}

fn has_released(handlers: &Handlers, key: &PublicKey) -> bool {
    handlers.reader.machine(key).ok().flatten().is_some_and(|machine| machine.is_released)
}

async fn answer(
    endpoint: &NodeEndpoint,
    handlers: &Handlers,
    key: PublicKey,
    request: Ask,
) -> Option<Answer> {
    // If `aspen-node recover` has replaced this node's cluster, answer as if this node had no cluster. A
    // machine without data then finds only the recovered cluster.
    if handlers.tunnels.as_ref()?.service.replica.is_replaced() {
        return None;
    }
    let services = &handlers.tunnels.as_ref()?.service;
    let metadata = &endpoint.metadata;
    let caller =
        Machine { key, was_member: endpoint.book.was_member(&key), is_listed: endpoint.book.is_listed(&key) };
    let Ask::Apply(request) = request else { return Some(answers::cluster(services, metadata, caller)) };
    let ApplyRequest { cluster_id, application, own_secret, ticket, position } = *request;
    let own_secret = own_secret.hash();
    let ticket = ticket.map(|secret| secret.hash());
    let call = ApplyCall { application, own_secret, ticket, position };
    let mut answer = answers::application(services, metadata, caller, cluster_id, call).await;
    if let Answer::Decided(Decision::Admitted { .. }, members) = &mut answer {
        endpoint.rejection_log.expect_call_of(key);
        *members = endpoint.some_members(PEER_ADDRESSES_MAX_COUNT);
        members.retain(|member| member.info.public_key != key);
    }
    Some(answer)
}
