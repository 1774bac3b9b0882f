//! Exchanges control calls with members of release 0.1.1 during a rolling upgrade. That release has no
//! `ractor_cluster` node server.
//!
//! Such a member calls other nodes' agents over a connection with the protocol `aspen/agent/1`. Each call is
//! one stream, with a request and its answer in JSON. The member sends control calls to the leader in the
//! same way as it forwards writes. This module passes both kinds of call to the control actor.
//!
//! # Invariants
//! - Two members that both have a node server do not use the legacy protocol with each other.
//! - A request has at most [`REQUEST_MAX_BYTES`], an answer at most [`ANSWER_MAX_BYTES`].

use std::time::{Duration, Instant};

use aspen_model::{
    AgentError, AgentRequest, ClusterError, ClusterVersion, JoinCall, KvError, NodeId, limits,
};
use aspen_raft::forward::{ForwardError, ForwardHandler, ForwardRequest, Forwarder};
use aspen_service::forwarded::ForwardedRequests;
use bytesize::ByteSize;
use futures::future::BoxFuture;
use iroh::endpoint::{Connection, ReadToEndError, RecvStream, SendStream};
use ractor::BytesConvertable;
use tokio::task::JoinSet;

use super::control_actor::{ControlRef, millis_since, not_understood};
use super::handler::timeout_of;
use super::messages::{ANSWER_MAX_BYTES, AgentAnswer, Json, LeaderAnswer, LeaderCall};
use aspen_transport::Dialer;
use aspen_transport::peer::connection::control::ControlProtocol;
use aspen_transport::peer::raft::forward::Forwarding;
use std::sync::Arc;

/// Maximum size of an encoded request to a node's agent. The largest real request is one that sets a log
/// filter.
pub const REQUEST_MAX_BYTES: usize = 16 * 1024;

/// Timeout for receiving a caller's request. The same timeout applies separately to sending the answer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether `peer` needs the legacy protocol, because its release has no `ractor_cluster` node server. That is
/// the case if `peer` is known to support only cluster versions below 2.
pub(crate) fn is_spoken_by(dialer: &Dialer, peer: NodeId) -> bool {
    dialer.version_supported_by(peer).is_some_and(|supports| supports < ClusterVersion::SECOND)
}

/// Whether a control connection uses the legacy protocol of release 0.1.1.
pub(crate) fn is_spoken_on(connection: &Connection) -> bool {
    ControlProtocol::of(connection.alpn()) == Some(ControlProtocol::Legacy)
}

/// Sends an administrative request to a leader on release 0.1.1, which has no control actor. The request
/// travels the same way as a forwarded write.
pub(crate) async fn call_leader(
    dialer: &Dialer,
    leader: NodeId,
    request: ForwardRequest,
    timeout_ms: u64,
) -> Result<LeaderAnswer, ForwardError> {
    Forwarding::new(dialer.clone()).forward(leader, request, timeout_ms).await
}

/// Serves the requests that members forward to this node. Administrative requests, such as membership
/// changes, are passed to the control actor.
pub struct Forwarded {
    /// Serves reads, writes and leases.
    pub requests: Arc<ForwardedRequests>,
    /// This node's control actor.
    pub own: ControlRef,
}

impl ForwardHandler for Forwarded {
    fn handle(&self, request: ForwardRequest) -> BoxFuture<'_, LeaderAnswer> {
        Box::pin(async move {
            if !request.is_control_call() {
                return self.requests.handle(request).await;
            }
            let waited_ms = limits::MEMBERSHIP_TIMEOUT_MS;
            // Box this future, so that it does not enlarge the future of every forwarded write.
            let call =
                Box::pin(self.own.lead(LeaderCall { from: None, request }, Duration::from_millis(waited_ms)));
            call.await.map_err(|error| match error {
                ForwardError::Unreachable { reason, .. } => KvError::Stopping { reason },
                ForwardError::NoAnswer { .. } => KvError::OutcomeUnknown { waited_ms },
            })?
        })
    }

    fn in_flight_max_bytes(&self) -> usize {
        self.requests.in_flight_max_bytes()
    }

    fn join(&self, call: JoinCall) -> BoxFuture<'_, Result<NodeId, ClusterError>> {
        Box::pin(self.requests.join(call))
    }
}

/// Sends an agent request over the legacy protocol to a member on release 0.1.1, which has no control actor,
/// and returns the answer.
pub(crate) async fn operate(
    node_id: NodeId,
    connection: &Connection,
    request: AgentRequest,
    timeout: Duration,
) -> AgentAnswer {
    let began = Instant::now();
    match tokio::time::timeout(timeout, exchange(connection, request)).await {
        Ok(Some(answer)) => answer.map_err(|reason| AgentError::AnswerNotUnderstood { node_id, reason })?,
        Ok(None) | Err(_) => Err(AgentError::NoAnswer { node_id, waited_ms: millis_since(began) }),
    }
}

/// Sends a request on a new stream, and returns the answer, or an error message if the answer cannot be
/// decoded. Returns `None` if no answer arrives.
async fn exchange(connection: &Connection, request: AgentRequest) -> Option<Result<AgentAnswer, String>> {
    let (mut send, mut recv) = connection.open_bi().await.ok()?;
    // If the member refuses the request and stops reading, this write fails. Ignore that failure, and still
    // read the member's answer.
    if send.write_all(&Json::new(request).into_bytes()).await.is_ok() {
        send.finish().ok();
    }
    match recv.read_to_end(ANSWER_MAX_BYTES).await {
        Ok(bytes) if bytes.is_empty() => None,
        Ok(bytes) => Some(Json::from_bytes(bytes).0),
        Err(ReadToEndError::TooLong) => Some(Err(too_long(ANSWER_MAX_BYTES))),
        Err(ReadToEndError::Read(_)) => None,
    }
}

/// Serves agent requests from a member that uses the legacy protocol, until the connection ends. Each request
/// arrives on its own stream, and is passed to `own`, this node's control actor.
pub(crate) async fn serve(connection: &Connection, own: &ControlRef) {
    let mut calls = JoinSet::new();
    while let Ok((send, recv)) = connection.accept_bi().await {
        while calls.try_join_next().is_some() {}
        calls.spawn(answer(send, recv, own.clone()));
    }
}

/// Reads one request from a stream, passes it to this node's control actor, and writes the answer. Returns
/// `None` if the caller is gone or too slow.
async fn answer(mut send: SendStream, mut recv: RecvStream, own: ControlRef) -> Option<()> {
    let request =
        match tokio::time::timeout(TRANSFER_TIMEOUT, recv.read_to_end(REQUEST_MAX_BYTES)).await.ok()? {
            Ok(bytes) => Json::<AgentRequest>::from_bytes(bytes).0,
            Err(ReadToEndError::TooLong) => Err(too_long(REQUEST_MAX_BYTES)),
            Err(ReadToEndError::Read(_)) => return None,
        };
    let answer = match request {
        Ok(request) => {
            let timeout = timeout_of(&request);
            own.operate(request, timeout).await
        }
        Err(reason) => Err(not_understood(own.node_id(), reason)),
    };
    tokio::time::timeout(TRANSFER_TIMEOUT, send.write_all(&Json::new(answer).into_bytes()))
        .await
        .ok()?
        .ok()?;
    send.finish().ok()
}

fn too_long(max_bytes: usize) -> String {
    format!("it has more than {}", ByteSize(max_bytes as u64))
}
