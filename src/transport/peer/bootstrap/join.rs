//! Both sides of the protocol by which a new node joins a cluster with a ticket. Any unauthenticated peer may
//! call it.
//!
//! # Invariants
//!
//! - A caller sends one message of at most `JOIN_REQUEST_MAX_BYTES`, within `WIRE_REQUEST_READ_TIMEOUT_MS`,
//!   and gets one answer.
//! - At most `JOIN_RUNNING_MAX_COUNT` callers are served at a time. Further callers are rejected.
//! - Nothing is written anywhere unless the caller presents a ticket that this cluster knows.

use std::sync::Arc;
use std::time::Duration;

use aspen_membership::entry::JoinError;
use aspen_model::{
    ClusterError, ClusterId, ClusterVersion, JoinCall, JoinRefusal, Joiner, NodeId, NodeInfo, Peer,
    PublicKey, limits,
};
use futures::future::BoxFuture;
use iroh::Endpoint;
use iroh::endpoint::{Connection, VarInt};
use irpc::channel::oneshot;
use irpc::rpc::RemoteService;
use irpc::{WithChannels, rpc_requests};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::WIRE_CONNECT_TIMEOUT_MS;
use crate::network::cause;
use crate::network::endpoint::NodeEndpoint;
use crate::network::endpoint::quic::WIRE_UNKNOWN_WINDOW_BYTES;
use crate::peer::connection::call::{CallError, Callee, call};
use crate::peer::connection::errors::LinkError;
use crate::peer::handlers::Handlers;
use crate::ticket::join::JoinSecret;
use crate::ticket::node::{endpoint_addr, public_key};
use crate::wire::frame::{StreamError, WIRE_REQUEST_READ_TIMEOUT_MS, read_first_within};
use crate::wire::messages::{self, ALPN_JOIN, PEER_ADDRESSES_MAX_COUNT};
pub(crate) use crate::wire::protocols::JOIN_REQUEST_MAX_BYTES;

/// The most join requests that are served at a time. Further callers are refused, and try again.
pub(crate) const JOIN_RUNNING_MAX_COUNT: usize = 16;

const _: () = assert!(JOIN_REQUEST_MAX_BYTES < WIRE_UNKNOWN_WINDOW_BYTES as u64);

/// The QUIC close code that asks the caller to try again later, for example because too many callers are
/// being served.
pub(crate) const BUSY: u32 = 503;

/// The requests that a joining node may send.
#[rpc_requests(message = JoinMessage)]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum JoinProtocol {
    /// Asks to join the cluster.
    #[rpc(tx = oneshot::Sender<Result<Welcomed, ClusterError>>)]
    Join(JoinRequest),
}

/// A request to join a cluster with a ticket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The ID of the cluster that the join ticket is for.
    pub cluster_id: ClusterId,
    /// The ticket's secret.
    pub secret: JoinSecret,
    /// The random number that was generated when the new node's data directory was created.
    pub incarnation: u64,
    /// Whether the node should become a voter once it has caught up.
    pub wants_vote: bool,
    /// The newest cluster version that the node's binary supports.
    pub supports: ClusterVersion,
    /// The node's addresses. They are `None` while the node asks for its ID. Once it has an ID and can be
    /// reached, it sends the request again with its addresses, and is added as a member.
    pub info: Option<NodeInfo>,
}

/// The answer to a node whose request to join was accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcomed {
    /// The ID that the cluster has assigned to the node.
    pub node_id: NodeId,
    /// The cluster's members with their addresses, up to `PEER_ADDRESSES_MAX_COUNT` of them.
    pub members: Vec<Peer>,
}

/// Why a join request to a member got no answer.
#[derive(derive_more::From)]
enum NoAnswer {
    /// No connection was made.
    Unreached(String),
    #[from]
    Failed(String),
}

/// Answers nodes that present a join ticket.
pub(crate) struct JoinServer {
    endpoint: Arc<NodeEndpoint>,
    running: Semaphore,
}

impl JoinServer {
    pub(crate) fn new(endpoint: Arc<NodeEndpoint>) -> Self {
        Self { endpoint, running: Semaphore::new(JOIN_RUNNING_MAX_COUNT) }
    }

    /// Serves one caller, and returns whether this cluster accepted its ticket.
    pub(crate) async fn serve_join(&self, connection: &Connection, handlers: &Handlers) -> bool {
        let Ok(_permit) = self.running.try_acquire() else {
            connection.close(VarInt::from_u32(BUSY), b"too many new nodes at a time: try again");
            return false;
        };
        let has_joined = match self.answer_join(connection, handlers).await {
            Ok(has_joined) => {
                // Wait for the caller to close the connection, which it does once it has read the answer.
                let limit = Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS);
                tokio::time::timeout(limit, connection.closed()).await.ok();
                has_joined
            }
            Err(error) => {
                tracing::debug!(peer = %connection.remote_id().fmt_short(), "an unknown peer sent no valid join request: {error}");
                false
            }
        };
        connection.close(VarInt::from_u32(0), b"answered");
        has_joined
    }

    /// Answers a request to join, and returns whether it was accepted.
    async fn answer_join(&self, connection: &Connection, handlers: &Handlers) -> Result<bool, StreamError> {
        let limit = Duration::from_millis(WIRE_REQUEST_READ_TIMEOUT_MS);
        let accepted = tokio::time::timeout(limit, connection.accept_bi()).await;
        let accepted = accepted.map_err(|_| StreamError::TooSlow(WIRE_REQUEST_READ_TIMEOUT_MS))?;
        let (send, mut recv) = accepted.map_err(std::io::Error::from)?;
        let request: JoinProtocol = read_first_within(&mut recv, JOIN_REQUEST_MAX_BYTES).await?;
        let JoinMessage::Join(WithChannels { inner, tx, .. }) = request.with_remote_channels(recv, send);
        let key = public_key(&connection.remote_id());
        let is_reachable = inner.info.is_some();
        let answer = self.join(key, inner, handlers).await;
        match &answer {
            Ok(Welcomed { node_id, .. }) => {
                match is_reachable {
                    false => tracing::info!(%key, "a new node joins with a ticket, as node {node_id}"),
                    true => tracing::info!(%key, "node {node_id} was added as a learner"),
                }
                // Suppress the log line for a rejected connection from the new node. That node may connect
                // before this node has learned that it is a member. The rejection is harmless, because the
                // new node will try again.
                self.endpoint.rejection_log.expect_call_of(key);
            }
            Err(error) => {
                tracing::warn!(%key, "refused a join request: {error}");
            }
        }
        let has_joined = answer.is_ok();
        tx.send(answer).await.map_err(|error| StreamError::Send(error.to_string()))?;
        Ok(has_joined)
    }

    async fn join(
        &self,
        public_key: PublicKey,
        request: JoinRequest,
        handlers: &Handlers,
    ) -> Result<Welcomed, ClusterError> {
        let JoinRequest { cluster_id: given, secret, incarnation, wants_vote, supports, info } = request;
        let own = self.endpoint.metadata.cluster_id();
        if own != Some(given) {
            return Err(JoinRefusal::OtherCluster { given, own }.into());
        }
        let joiner = Joiner { public_key, incarnation, wants_vote, supports };
        let info = info.map(|info| NodeInfo { public_key, ..info });
        let node_id = handlers.forward.join(JoinCall { hash: secret.hash(), joiner, info }).await?;
        Ok(Welcomed { node_id, members: self.endpoint.some_members(PEER_ADDRESSES_MAX_COUNT) })
    }
}

/// Sends the join request to each of `members` in turn, until one accepts it or definitely refuses it.
/// If this node has no ID yet, the request asks for one. Otherwise it asks to add
/// this node as a member.
///
/// # Errors
///
/// The [`JoinError`] of the last member that was asked. Also fails if `members` lists no other node.
pub fn ask_to_join<'a>(
    endpoint: &'a NodeEndpoint,
    members: &'a [Peer],
    request: JoinRequest,
) -> BoxFuture<'a, Result<Welcomed, JoinError>> {
    let info = endpoint.metadata.is_named().then(|| endpoint.own_peer().info);
    Box::pin(ask_in_turn(endpoint, members, JoinRequest { info, ..request }))
}

async fn ask_in_turn(
    endpoint: &NodeEndpoint,
    members: &[Peer],
    request: JoinRequest,
) -> Result<Welcomed, JoinError> {
    let mut failure = JoinError::NotYet("the ticket names no other member".to_owned());
    for Peer { node_id, info } in members.iter().filter(|peer| peer.node_id != endpoint.node_id()) {
        let dialed = endpoint.dialable(info);
        match ask(&endpoint.iroh, *node_id, &dialed, request.clone(), endpoint.timeouts.connect).await {
            Ok(Ok(welcomed)) => return Ok(welcomed),
            Ok(Err(ClusterError::JoinRefused(refusal))) => return Err(JoinError::Refused { refusal }),
            Ok(Err(error)) => failure = JoinError::NotYet(format!("node {node_id} answers: {error}")),
            Err(NoAnswer::Unreached(reason)) => {
                let reason = cause::append(reason, &endpoint.causes_of(info).await);
                failure = JoinError::NotYet(format!("node {node_id} does not answer: {reason}"));
            }
            Err(NoAnswer::Failed(reason)) => {
                failure = JoinError::NotYet(format!("node {node_id} does not answer: {reason}"));
            }
        }
    }
    Err(failure)
}

async fn ask(
    endpoint: &Endpoint,
    node_id: NodeId,
    member: &NodeInfo,
    request: JoinRequest,
    connect_within: Duration,
) -> Result<Result<Welcomed, ClusterError>, NoAnswer> {
    let addr = endpoint_addr(member).ok_or_else(|| "its key is not valid".to_owned())?;
    let connected = tokio::time::timeout(connect_within, messages::connect(endpoint, addr, ALPN_JOIN)).await;
    let connected = connected.map_err(|_| {
        NoAnswer::Unreached(format!("no connection within {} ms", connect_within.as_millis()))
    })?;
    let connection = connected.map_err(|error| match LinkError::of(node_id, &error) {
        too_old @ LinkError::TooOld(_) => NoAnswer::Failed(too_old.to_string()),
        _ => NoAnswer::Unreached(format!("no connection: {error:#}")),
    })?;
    let limit = Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS);
    let answer =
        call(Callee::Connected(&connection), limit, |client| async move { client.rpc(request).await });
    let answer = match answer.await {
        Ok(answer) => Ok(answer),
        Err(error @ CallError::TimedOut(_)) => Err(error.to_string().into()),
        Err(error) => {
            Err(connection.close_reason().map_or_else(|| error.to_string(), |why| why.to_string()).into())
        }
    };
    connection.close(VarInt::from_u32(0), b"answered");
    answer
}
