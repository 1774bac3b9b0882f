//! The agent of a node: it says how its node is and does what operators ask for.
//!
//! There is one on each node, and each can be asked from any node. It may do what an operator at its node's own
//! HTTP API may, and less: it has no way to read or write a key, or to change who belongs to the cluster.
//!
//! # Invariants
//! - No request waits for another. At most `AGENT_REQUESTS_MAX_COUNT` run at a time, and further ones are
//!   refused at once.
//! - Every request ends within the time that its caller waits, less `AGENT_ANSWER_MARGIN_MS`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::{AgentError, AgentReply, AgentRequest, NodeId, limits};
use aspen_raft::RaftHandle;
use aspen_raft::interface::ClusterController;
use aspen_raft::service::KvService;
use aspen_store::state::StateReader;
use async_trait::async_trait;
use tokio::sync::Semaphore;
use tokio::task::JoinError;

use super::operations::AGENT_ELECTION_WAIT_MS;
use super::{bundle, operations, report};
use crate::host::ProcessHost;
use crate::transport::Transport;
use crate::transport::agents::{AgentAnswer, AgentHandler};

/// Requests that one agent works on at a time; further ones are refused at once.
const AGENT_REQUESTS_MAX_COUNT: usize = 64;

/// Time for an agent to report how its node is. All members are asked at once, and the overview must be
/// complete within a second.
const AGENT_REPORT_TIMEOUT_MS: u64 = 600;

/// Time for a request that takes a moment, such as an election or another log filter.
const AGENT_CALL_TIMEOUT_MS: u64 = 5_000;

/// Time for a request that takes longer the more data there is: a snapshot, or smaller files.
const AGENT_SLOW_CALL_TIMEOUT_MS: u64 = 30_000;

/// Part of that time that an agent leaves for its answer to arrive.
const AGENT_ANSWER_MARGIN_MS: u64 = 1_000;

const _: () = assert!(AGENT_REPORT_TIMEOUT_MS < 1_000);
const _: () = assert!(AGENT_ELECTION_WAIT_MS + AGENT_ANSWER_MARGIN_MS < AGENT_CALL_TIMEOUT_MS);
const _: () = assert!(AGENT_CALL_TIMEOUT_MS < AGENT_SLOW_CALL_TIMEOUT_MS);
const _: () = assert!(AGENT_SLOW_CALL_TIMEOUT_MS < limits::HTTP_REQUEST_TIMEOUT_MS);

/// What an agent works with.
pub struct AgentParts {
    /// The node's Raft.
    pub raft: RaftHandle,
    /// Its service, which knows who is fit to lead.
    pub service: KvService,
    /// Its state.
    pub reader: StateReader,
    /// Its view of the cluster.
    pub cluster: Arc<dyn ClusterController>,
    /// Its ways to others.
    pub transport: Transport,
    /// Its process.
    pub host: ProcessHost,
    /// When the process started.
    pub started: Instant,
    /// The URLs that the node advertises to clients.
    pub client_urls: Vec<String>,
}

impl AgentParts {
    pub(super) fn node_id(&self) -> NodeId {
        self.transport.node_id()
    }
}

/// The agent of this node.
pub struct NodeAgent {
    parts: Arc<AgentParts>,
    places: Arc<Semaphore>,
}

impl NodeAgent {
    /// The agent of this node.
    pub fn new(parts: AgentParts) -> Self {
        Self { parts: Arc::new(parts), places: Arc::new(Semaphore::new(AGENT_REQUESTS_MAX_COUNT)) }
    }
}

#[async_trait]
impl AgentHandler for NodeAgent {
    async fn handle(&self, request: AgentRequest) -> AgentAnswer {
        let (node_id, in_work) = (self.parts.node_id(), AGENT_REQUESTS_MAX_COUNT);
        let place = self.places.clone().try_acquire_owned();
        let place = place.map_err(|_| AgentError::Busy { node_id, in_work })?;
        let (parts, what) = (self.parts.clone(), format!("{request:?}"));
        // What was begun goes on when its caller gives up.
        let work = tokio::spawn(async move {
            let _place = place;
            answer(&parts, request).await
        });
        let failed = |error: JoinError| AgentError::Failed { node_id, what, reason: error.to_string() };
        work.await.unwrap_or_else(|error| Err(failed(error)))
    }
}

/// How long a caller waits for the answer to a request.
pub(super) fn patience(request: &AgentRequest) -> Duration {
    Duration::from_millis(match request {
        AgentRequest::Report => AGENT_REPORT_TIMEOUT_MS,
        AgentRequest::Activity
        | AgentRequest::Elect
        | AgentRequest::TransferLeader { .. }
        | AgentRequest::SetLogFilter { .. }
        | AgentRequest::SupportBundle => AGENT_CALL_TIMEOUT_MS,
        AgentRequest::Snapshot | AgentRequest::CompactFiles => AGENT_SLOW_CALL_TIMEOUT_MS,
    })
}

async fn answer(parts: &AgentParts, request: AgentRequest) -> AgentAnswer {
    let node_id = parts.node_id();
    if !matches!(request, AgentRequest::Report | AgentRequest::Activity) {
        tracing::info!("an operator asks node {node_id}: {request:?}");
    }
    let bound = patience(&request).saturating_sub(Duration::from_millis(AGENT_ANSWER_MARGIN_MS));
    match request {
        AgentRequest::Report => Ok(AgentReply::Report(Box::new(report::of(parts)))),
        AgentRequest::Activity => Ok(AgentReply::Activity(parts.host.figures.load().activity())),
        AgentRequest::Snapshot => operations::snapshot(parts, bound).await.map(AgentReply::Snapshot),
        AgentRequest::CompactFiles => {
            operations::compact_files(parts, bound).await.map(AgentReply::CompactFiles)
        }
        AgentRequest::Elect => operations::elect(parts, bound).await.map(AgentReply::Elect),
        AgentRequest::TransferLeader { to } => {
            operations::transfer_leader(parts, to, bound).await.map(AgentReply::TransferLeader)
        }
        AgentRequest::SetLogFilter { filter } => {
            operations::set_log_filter(parts, filter.as_deref()).map(AgentReply::SetLogFilter)
        }
        AgentRequest::SupportBundle => Ok(AgentReply::SupportBundle(bundle::of(parts, bound).await)),
    }
}
