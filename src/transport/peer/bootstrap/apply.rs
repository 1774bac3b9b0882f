//! Carries a machine's application for a node ID to a member, and the leader's decision back (ADR 0056).
//!
//! The handshake proves the keys of both sides. There is no hello, because a hello states the caller's ID,
//! which is not settled yet.
//!
//! # Invariants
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
use crate::ticket::node::{endpoint_addr, public_key};
use crate::wire::frame::{next_len, read_first_within, read_rest, write_message};
use crate::wire::messages::{self, ALPN_APPLY, PEER_ADDRESSES_MAX_COUNT};

/// Largest answer: sixteen members with their addresses and relays.
pub(crate) const ANSWER_MAX_BYTES: u64 = 64 * 1024;

/// What a machine asks. Variants are only added at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Ask {
    /// Asks for the callee's cluster.
    Cluster,
    /// Applies to that cluster.
    Apply(Box<ApplyRequest>),
}

/// An application for a node ID, with the secrets of the machine that applies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApplyRequest {
    /// The cluster that it is meant for.
    pub cluster_id: ClusterId,
    /// The application.
    pub application: Application,
    /// See [`ApplyCall::own_secret`].
    pub own_secret: JoinSecret,
    /// The secret of a join ticket.
    pub ticket: Option<JoinSecret>,
    /// See [`ApplyCall::position`].
    #[serde(deserialize_with = "messages::or_empty")]
    pub position: Option<Position>,
}

/// Asks one node. Returns `None` if it does not answer, or runs a release without this protocol.
pub fn ask<'a>(endpoint: &'a NodeEndpoint, node: &NodeInfo, request: Ask) -> BoxFuture<'a, Option<Answer>> {
    // A node behind NAT may be listed with neither an address nor a relay. So if `node` has no relay, try to reach it through
    // this node's relay.
    let relay_url = node.relay_url.clone().or_else(|| endpoint.own_peer().info.relay_url);
    let addr = endpoint_addr(&endpoint.dialable(&NodeInfo { relay_url, ..node.clone() }));
    Box::pin(async move {
        let limit = endpoint.timeouts.connect;
        let connection =
            timeout(limit, messages::connect(&endpoint.iroh, addr?, ALPN_APPLY)).await.ok()?.ok()?;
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

/// Answers one caller, and returns whether its key is known or declared.
pub(crate) async fn serve(endpoint: &NodeEndpoint, handlers: &Handlers, connection: &Connection) -> bool {
    let key = public_key(&connection.remote_id());
    let limit = Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS);
    if let Ok(Ok((mut send, mut recv))) = timeout(limit, connection.accept_bi()).await
        && let Ok(request) = read_first_within(&mut recv, JOIN_REQUEST_MAX_BYTES).await
    {
        let answer = answer(endpoint, handlers, key, request).await.unwrap_or(Answer::NoCluster);
        // The caller closes once it has read the answer.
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
    // Give no answer if `aspen-node recover` has replaced this node's cluster, so that a machine without data finds only the
    // recovered cluster.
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
