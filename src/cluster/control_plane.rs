//! Sends calls from one node to the control actor of any member.
//!
//! # Invariants
//! A call to a control actor never opens a connection. If there is no session with the member, the call fails
//! at once, and its error says that nothing was sent.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::clock::now_ms;
use aspen_model::{AgentError, AgentRequest, ClusterError, ClusterStatus, NodeId, limits};
use aspen_raft::forward::{ControlPlane, ForwardError, ForwardRequest};
use aspen_store::runtime::threads;
use futures::future::BoxFuture;
use ractor::SpawnErr;
use tokio::sync::oneshot;

use super::actor_name::ActorName;
use super::control_actor::{ControlRef, HandlerSlot};
use super::hashes::Hashes;
use super::messages::{AgentAnswer, LeaderAnswer, LeaderCall};
use super::node_server::NodeServerHandle;
use super::reachability::{Lost, Reachability};
use aspen_transport::{DialFailure, Dialer};

/// A handle for calling any member's control actor, which serves status reports and administrative
/// operations. Holds this node's own control actor and its `ractor_cluster` server. Clones share both.
#[derive(Clone)]
pub struct ActorCluster {
    /// This node's control actor.
    pub own: ControlRef,
    /// This node's `ractor_cluster::NodeServer`, which runs the sessions with the other members.
    pub server: NodeServerHandle,
    /// The results of the consistency checks that compare hashes of the members' keys.
    pub hashes: Arc<Hashes>,
    pub(crate) dialer: Dialer,
    pub(crate) members: Arc<Reachability>,
}

impl ActorCluster {
    /// Starts this node's control actor and its `ractor_cluster` server. The actor's handler must be supplied
    /// later through the returned slot. No sessions with other members are opened here:
    /// [`Connections`](super::connections::Connections) does that.
    ///
    /// # Errors
    /// If an actor cannot be started.
    pub fn start(dialer: Dialer) -> BoxFuture<'static, Result<(Self, HandlerSlot), SpawnErr>> {
        Box::pin(async move {
            let node_id = dialer.node_id();
            let boot = dialer.endpoint.boot();
            let name = ActorName::new(node_id, boot);
            // Start the control actor before the node server. Every session then tells its peer about the
            // actor before the session becomes ready.
            let (own, slot) = ControlRef::spawn(node_id, &name).await?;
            let server = start_on_own_thread(node_id, boot, name).await?;
            Ok((Self { own, server, hashes: Arc::default(), dialer, members: Arc::default() }, slot))
        })
    }

    /// Asks a member, which may be this node, for its status report or to run an operation such as a
    /// snapshot. For another member, also records whether it was reachable.
    pub(crate) async fn operate(
        &self,
        node_id: NodeId,
        request: AgentRequest,
        timeout: Duration,
    ) -> AgentAnswer {
        if node_id == self.own.node_id() {
            return self.own.operate(request, timeout).await;
        }
        let is_report = request == AgentRequest::Report;
        let began_ms = now_ms();
        let answer = match self.control_actor_of(node_id) {
            Some(actor) if is_report => {
                let mut base = self.members.report_base(node_id);
                let answer = actor.report(&mut base, timeout).await;
                self.members.set_report_base(node_id, base);
                answer
            }
            Some(actor) => actor.operate(request, timeout).await,
            None => {
                let Lost { since_ms, reason, .. } = self.lost(node_id);
                return Err(AgentError::Unreachable { node_id, since_ms, reason });
            }
        };
        match &answer {
            Err(AgentError::NoAnswer { .. }) if is_report => {
                self.members.note_lost(node_id, began_ms, "it gave no answer in time".to_owned());
            }
            // Leave the member's reachability unchanged, because an operation can time out on a healthy node.
            // Only an unanswered report request, handled above, marks a member as unreachable.
            Err(AgentError::NoAnswer { .. } | AgentError::Unreachable { .. }) => {}
            _ => self.members.note_answer(node_id),
        }
        answer
    }

    /// Why a member cannot be called, and since when.
    pub(crate) fn lost(&self, node_id: NodeId) -> Lost {
        let lost = self.members.lost(node_id);
        // Prefer the last error of Raft's connections to this member, because it describes the cause better
        // than the control connection's error.
        match self.dialer.last_failure(node_id) {
            Some(DialFailure { reason, occupant }) => Lost { since_ms: lost.since_ms, reason, occupant },
            None => lost,
        }
    }

    pub(crate) fn control_actor_of(&self, node_id: NodeId) -> Option<ControlRef> {
        if node_id == self.own.node_id() {
            return Some(self.own.clone());
        }
        // Require an open connection too, because a session outlives its connection for a moment. A call on
        // such a session would end with an unknown outcome. If this returns `None` instead, the caller knows
        // that nothing was sent.
        self.members.connection(node_id).and_then(|_| ControlRef::of(&self.server, node_id))
    }
}

/// Starts the node server on a dedicated thread, which also runs its sessions. The thread exits when the
/// server or the caller's runtime stops.
///
/// On each node, a call passes through about eight tasks of the server and its sessions. If those tasks
/// shared a runtime that client requests saturate, each would wait to be scheduled, and status reports would
/// time out.
async fn start_on_own_thread(
    node_id: NodeId,
    boot: u64,
    name: ActorName,
) -> Result<NodeServerHandle, SpawnErr> {
    let (started, result) = oneshot::channel();
    // This task only holds a sender, which tells the thread when the caller's runtime has ended. Otherwise
    // the server would outlive a node that fails before its supervisor has adopted the server.
    let (mut node_runs, node_ended) = oneshot::channel::<()>();
    tokio::spawn(async move { node_runs.closed().await });
    let run = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(async move {
            let server = NodeServerHandle::start(node_id, boot, &name).await;
            let cell = server.as_ref().ok().map(NodeServerHandle::cell);
            if let (Ok(()), Some(cell)) = (started.send(server), cell) {
                tokio::select! {
                    _ = cell.wait(None) => {}
                    _ = node_ended => {}
                }
            }
        }),
        Err(error) => drop(started.send(Err(SpawnErr::StartupFailed(error.into())))),
    };
    threads::spawn("node-server", run).map_err(|error| SpawnErr::StartupFailed(error.into()))?;
    result.await.map_err(|error| SpawnErr::StartupFailed(error.into()))?
}

impl ControlPlane for ActorCluster {
    fn call_leader(
        &self,
        leader: NodeId,
        request: ForwardRequest,
        timeout_ms: u64,
    ) -> BoxFuture<'_, Result<LeaderAnswer, ForwardError>> {
        Box::pin(async move {
            if let Some(actor) = self.control_actor_of(leader) {
                let call = LeaderCall { from: self.own.node_id(), request };
                return actor.lead(call, Duration::from_millis(timeout_ms)).await;
            }
            let reason = format!("there is no actor session with it: {}", self.lost(leader).reason);
            Err(ForwardError::Unreachable { node_id: leader, reason })
        })
    }

    fn init(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterError>> {
        Box::pin(async move { self.own.init(Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS)).await })
    }
}
