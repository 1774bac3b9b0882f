//! The control actor of a node, and typed calls to it. Other members call this actor for reports, operations on the node, and
//! requests to the leader.
//!
//! The actor only dispatches. [`ControlHandler`] carries out each call, and its implementation calls plain functions.
//!
//! # Invariants
//! - Each call runs in a task of its own, so a slow call delays no other. A call continues when its caller gives up.
//! - At most `CALLS_MAX_COUNT` operations and as many leader calls run at a time; further ones are refused at once. Requests for
//!   a report never wait, and are never refused.
//! - Every call has a timeout. If a call was sent and not answered, its outcome is reported as unknown.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::json::{TopForm, TopReplyForm};
use aspen_model::{AgentError, AgentRequest, ClusterError, ClusterStatus, KvError, NodeId, TicketId};
use aspen_raft::forward::{ForwardError, ForwardRequest};
use aspen_service::replica::chain_progress::ChainReport;
use async_trait::async_trait;
use bytesize::ByteSize;
use futures::FutureExt;
use ractor::rpc::CallResult;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, RpcReplyPort, SpawnErr};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use super::hashes::HashCall;
use super::hashes::chunk::Hashed;
use super::messages::{ANSWER_MAX_BYTES, AgentAnswer, ControlMessage, Json, LeaderAnswer, LeaderCall};
use super::node_server::NodeServerHandle;
use super::report_delta::{Base, Encoder};

/// Maximum number of concurrent operations, and separately of concurrent leader calls. Operators and joining
/// nodes make only a few.
pub(crate) const CALLS_MAX_COUNT: usize = 64;

/// Carries out the calls that a node's control actor receives.
#[async_trait]
pub trait ControlHandler: Send + Sync + 'static {
    /// Returns a report on this node, or runs an operation on it, such as a snapshot.
    async fn operate(&self, request: AgentRequest) -> AgentAnswer;

    /// Whether the node leads.
    fn is_leader(&self) -> bool;

    /// Serves a control call if the node leads, and refuses it otherwise.
    async fn lead(&self, request: ForwardRequest) -> LeaderAnswer;

    /// Bootstraps a cluster whose only member is this node.
    async fn init(&self) -> Result<ClusterStatus, ClusterError>;

    /// Serves one call of the comparison of all members' keys: hashes a chunk of keys, or stores the outcome.
    async fn hash(&self, call: HashCall) -> Option<Hashed>;

    /// Merges the caller's report on the progress of a continuous backup (a chain) with this node's. Stores and returns the
    /// newer of the two.
    fn chain(&self, report: Option<ChainReport>) -> Option<ChainReport>;

    /// Measures the load of the node's clients for the duration in `request`. Returns `None` if too many
    /// measurements are in progress.
    async fn measure_load(&self, request: TopForm) -> Option<TopReplyForm>;
}

/// The control actor of this node or of another member.
#[derive(Clone)]
pub struct ControlRef {
    node_id: NodeId,
    actor: ActorRef<ControlMessage>,
}

/// Gives a control actor its handler. Calls wait in the mailbox until then.
pub struct HandlerSlot(oneshot::Sender<Arc<dyn ControlHandler>>);

impl HandlerSlot {
    /// Passes the handler to the actor, which then begins to serve calls.
    pub fn fill(self, handler: Arc<dyn ControlHandler>) {
        // Sending fails only if the actor has ended, and its supervisor reports that.
        self.0.send(handler).ok();
    }
}

/// Why a call has no answer.
enum CallError {
    /// The actor or the session with it has ended. Nothing was sent.
    NotSent,
    /// The call may have taken effect, or may still do so.
    NoAnswer(&'static str),
    /// The answer cannot be decoded, as when it comes from a different version.
    Undecodable(String),
}

/// The error message for [`CallError::NotSent`].
const NOT_SENT: &str = "its control actor, or the session with it, has ended";

impl ControlRef {
    /// Starts the control actor of this node. The handler is supplied later through the returned slot,
    /// because the handler itself calls the actor.
    ///
    /// # Errors
    /// If the process has a control actor for this node already.
    pub async fn spawn(node_id: NodeId) -> Result<(Self, HandlerSlot), SpawnErr> {
        let (slot, handler) = oneshot::channel();
        let (actor, _) = Actor::spawn(Some(name_of(node_id)), ControlActor { node_id }, handler).await?;
        Ok((Self { node_id, actor }, HandlerSlot(slot)))
    }

    /// The control actor of another member, while there is a session with it.
    pub fn of(server: &NodeServerHandle, node_id: NodeId) -> Option<Self> {
        Some(Self { node_id, actor: server.actor(node_id, &name_of(node_id))? })
    }

    /// The actor's node.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// The actor, to supervise or stop it.
    pub fn cell(&self) -> ActorCell {
        self.actor.get_cell()
    }

    /// Asks for a report or an operation.
    pub async fn operate(&self, request: AgentRequest, timeout: Duration) -> AgentAnswer {
        let began = Instant::now();
        let answer = self.call(|reply| ControlMessage::Agent(Json::new(request), reply), timeout).await;
        self.agent_answer(answer, began)
    }

    /// Asks for the member's report. To save traffic, the member sends only the edits to `base`, an earlier report. If the
    /// answer includes a new base, it replaces `base`.
    pub(crate) async fn report(&self, base: &mut Option<Base>, timeout: Duration) -> AgentAnswer {
        let known = base.as_ref().map(|base| base.id);
        let began = Instant::now();
        let delta = self.call(|reply| ControlMessage::Report(Json::new(known), reply), timeout).await;
        let answer = delta.and_then(|delta| {
            let misfit = || CallError::Undecodable("its changes do not fit the earlier report".to_owned());
            let text = delta.apply(base).ok_or_else(misfit)?;
            serde_json::from_str(&text).map_err(|error| CallError::Undecodable(error.to_string()))
        });
        self.agent_answer(answer, began)
    }

    fn agent_answer(&self, called: Result<AgentAnswer, CallError>, began: Instant) -> AgentAnswer {
        let node_id = self.node_id;
        match called {
            Ok(answer) => answer,
            Err(CallError::NotSent) => {
                let since_ms = aspen_model::clock::now_ms();
                Err(AgentError::Unreachable { node_id, since_ms, reason: NOT_SENT.to_owned() })
            }
            Err(CallError::NoAnswer(_)) => {
                Err(AgentError::NoAnswer { node_id, waited_ms: millis_since(began) })
            }
            Err(CallError::Undecodable(reason)) => Err(AgentError::AnswerNotUnderstood { node_id, reason }),
        }
    }

    /// Makes a control call to the leader.
    ///
    /// # Errors
    /// [`ForwardError::Unreachable`] if nothing was sent, and [`ForwardError::NoAnswer`] if the outcome is unknown.
    pub async fn lead(&self, call: LeaderCall, timeout: Duration) -> Result<LeaderAnswer, ForwardError> {
        let node_id = self.node_id;
        let answer = self.call(|reply| ControlMessage::Leader(Json::new(call), reply), timeout).await;
        answer.map_err(|error| match error {
            CallError::NotSent => ForwardError::Unreachable { node_id, reason: NOT_SENT.to_owned() },
            CallError::NoAnswer(reason) => ForwardError::NoAnswer { node_id, reason: reason.to_owned() },
            CallError::Undecodable(reason) => ForwardError::NoAnswer { node_id, reason },
        })
    }

    /// Asks the node to bootstrap a cluster whose only member it is.
    ///
    /// # Errors
    /// The node's refusal, or [`KvError::OutcomeUnknown`].
    pub async fn init(&self, timeout: Duration) -> Result<ClusterStatus, ClusterError> {
        let began = Instant::now();
        match self.call(ControlMessage::Init, timeout).await {
            Ok(answer) => answer,
            Err(CallError::NotSent) => Err(KvError::Stopping { reason: NOT_SENT.to_owned() }.into()),
            Err(CallError::NoAnswer(_) | CallError::Undecodable(_)) => {
                Err(KvError::OutcomeUnknown { waited_ms: millis_since(began) }.into())
            }
        }
    }

    /// Sends the member one call of the comparison of all members' keys, such as a request to hash a chunk. Returns `None` if
    /// the member has sent no hash, for whatever reason.
    pub(crate) async fn hash(&self, call: HashCall, timeout: Duration) -> Option<Hashed> {
        self.call(|reply| ControlMessage::Hash(Json::new(call), reply), timeout).await.ok()?
    }

    /// Sends `own`, this node's report on the progress of a continuous backup (a chain), and returns the member's report.
    /// Returns `None` if the member has sent none, for whatever reason.
    pub(crate) async fn chain(&self, own: Option<ChainReport>, timeout: Duration) -> Option<ChainReport> {
        self.call(|reply| ControlMessage::Chain(Json::new(own), reply), timeout).await.ok()?
    }

    /// Asks the member to measure its load. Returns `None` if it has sent no result, for whatever reason.
    pub(crate) async fn measure_load(&self, request: TopForm, timeout: Duration) -> Option<TopReplyForm> {
        self.call(|reply| ControlMessage::Top(Json::new(request), reply), timeout).await.ok()?
    }

    async fn call<T: Send + 'static>(
        &self,
        message: impl FnOnce(RpcReplyPort<Json<T>>) -> ControlMessage,
        timeout: Duration,
    ) -> Result<T, CallError> {
        match self.actor.call(message, Some(timeout)).await {
            Ok(CallResult::Success(Json(answer))) => answer.map_err(CallError::Undecodable),
            Ok(CallResult::Timeout) => Err(CallError::NoAnswer("the call timed out")),
            Ok(CallResult::SenderError) => Err(CallError::NoAnswer("the call ended without an answer")),
            Err(_) => Err(CallError::NotSent),
        }
    }
}

/// The name by which other members find a node's control actor. It must stay stable.
fn name_of(node_id: NodeId) -> String {
    format!("control-{node_id}")
}

pub(crate) fn millis_since(began: Instant) -> u64 {
    u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX)
}

struct ControlActor {
    node_id: NodeId,
}

struct ControlState {
    handler: futures::future::Shared<oneshot::Receiver<Arc<dyn ControlHandler>>>,
    operations: Arc<Semaphore>,
    leader_calls: Arc<Semaphore>,
    reports: Arc<Mutex<Encoder>>,
    /// The calls in flight. They are aborted when the actor stops.
    calls: JoinSet<()>,
}

impl Actor for ControlActor {
    type Msg = ControlMessage;
    type State = ControlState;
    type Arguments = oneshot::Receiver<Arc<dyn ControlHandler>>;

    async fn pre_start(
        &self,
        _: ActorRef<ControlMessage>,
        handler: Self::Arguments,
    ) -> Result<ControlState, ActorProcessingErr> {
        let [operations, leader_calls] = [(); 2].map(|()| Arc::new(Semaphore::new(CALLS_MAX_COUNT)));
        Ok(ControlState {
            handler: handler.shared(),
            operations,
            leader_calls,
            reports: Arc::default(),
            calls: JoinSet::new(),
        })
    }

    async fn handle(
        &self,
        _: ActorRef<ControlMessage>,
        message: ControlMessage,
        state: &mut ControlState,
    ) -> Result<(), ActorProcessingErr> {
        // Discard finished calls. A call that panicked has dropped its reply port, so its caller reports an
        // unknown outcome.
        while state.calls.try_join_next().is_some() {}
        let node_id = self.node_id;
        let handler = state.handler.clone().await?;
        match message {
            ControlMessage::Agent(Json(request), reply) => {
                state.spawn(reply, operate(node_id, handler, state.operations.clone(), request));
            }
            ControlMessage::Leader(Json(call), reply) => {
                state.spawn(reply, lead(node_id, handler, state.leader_calls.clone(), call));
            }
            ControlMessage::Hash(Json(call), reply) => {
                let permit = state.operations.clone().try_acquire_owned();
                state.spawn(reply, async move {
                    let _permit = permit.ok()?;
                    handler.hash(call.ok()?).await
                });
            }
            ControlMessage::Report(Json(known), reply) => {
                let reports = state.reports.clone();
                state.spawn(reply, async move {
                    let answer = handler.operate(AgentRequest::Report).await;
                    let text = serde_json::to_string(&answer).expect("payloads are JSON");
                    let mut reports = reports.lock().expect("no code panics while it holds this lock");
                    reports.encode(text, known.ok().flatten())
                });
            }
            ControlMessage::Chain(Json(report), reply) => {
                state.spawn(reply, async move { handler.chain(report.ok().flatten()) });
            }
            ControlMessage::Top(Json(request), reply) => {
                state.spawn(reply, async move { handler.measure_load(request.ok()?).await });
            }
            ControlMessage::Init(reply) => {
                tracing::info!("the control actor takes a call from node {node_id}: init");
                state.spawn(reply, async move { handler.init().await });
            }
        }
        Ok(())
    }
}

impl ControlState {
    fn spawn<T: Send + 'static>(
        &mut self,
        reply: RpcReplyPort<Json<T>>,
        answer: impl Future<Output = T> + Send + 'static,
    ) {
        self.calls.spawn(async move {
            reply.send(Json::new(answer.await)).ok();
        });
    }
}

async fn operate(
    node_id: NodeId,
    handler: Arc<dyn ControlHandler>,
    permits: Arc<Semaphore>,
    request: Result<AgentRequest, String>,
) -> AgentAnswer {
    let request = request.map_err(|reason| not_understood(node_id, reason))?;
    if matches!(request, AgentRequest::Report | AgentRequest::Activity) {
        return handler.operate(request).await;
    }
    let _permit =
        permits.try_acquire().map_err(|_| AgentError::Busy { node_id, in_work: CALLS_MAX_COUNT })?;
    tracing::info!("operator request for node {node_id}: {request:?}");
    let answer = handler.operate(request).await;
    // An answer above the limit would exceed the frame size. That would end the session and all other calls
    // on it.
    if serde_json::to_vec(&answer).is_ok_and(|bytes| bytes.len() > ANSWER_MAX_BYTES) {
        let reason = format!("it exceeds the limit of {}", ByteSize(ANSWER_MAX_BYTES as u64));
        return Err(AgentError::Failed { node_id, what: "sending the response".to_owned(), reason });
    }
    answer
}

/// Returns the error for a request that this build cannot decode, as when it comes from a different version.
pub(crate) fn not_understood(node_id: NodeId, reason: String) -> AgentError {
    AgentError::NotUnderstood { node_id, version: env!("CARGO_PKG_VERSION").to_owned(), reason }
}

async fn lead(
    node_id: NodeId,
    handler: Arc<dyn ControlHandler>,
    permits: Arc<Semaphore>,
    call: Result<LeaderCall, String>,
) -> LeaderAnswer {
    let unknown = |reason: String| KvError::LeaderVersion { node_id, reason };
    let LeaderCall { from, request } = call.map_err(unknown)?;
    let what = describe(&request).ok_or_else(|| unknown("it is not a control call".to_owned()))?;
    let _permit = permits.try_acquire().map_err(|_| KvError::Overloaded { in_work: CALLS_MAX_COUNT })?;
    // Log the call, except in two cases that would flood the log. If this node is not the leader, it refuses the call, and the
    // caller retries many times a second. And a machine that waits for a node ID keeps sending `Apply`; the reconciler already
    // logs why it has to wait.
    if handler.is_leader() && !matches!(request, ForwardRequest::Apply(_)) {
        let from =
            from.map_or_else(|| "a member of an older version".to_owned(), |from| format!("node {from}"));
        tracing::info!("the control actor takes a call from {from}: {what}");
    }
    handler.lead(request).await
}

/// Describes a control call for the log, without secrets. Returns `None` if the request is not a control
/// call.
fn describe(request: &ForwardRequest) -> Option<String> {
    Some(match request {
        ForwardRequest::AddLearner(peer) | ForwardRequest::AddSuccessor { new: peer, .. } => {
            format!("add learner {}", peer.node_id)
        }
        ForwardRequest::ChangeMembership(change) | ForwardRequest::Reconcile(change) => change.to_string(),
        ForwardRequest::Apply(_) => "apply for a node ID".to_owned(),
        ForwardRequest::FinalizeUpgrade => "finalize the upgrade".to_owned(),
        ForwardRequest::IssueTicket { hash, .. } => format!("issue ticket {}", TicketId::of(hash)),
        ForwardRequest::RevokeTicket { id } => format!("revoke ticket {id}"),
        ForwardRequest::Join(call) => format!("join with ticket {}", TicketId::of(&call.hash)),
        ForwardRequest::TransferLeader(Some(to)) => format!("transfer the leadership to node {to}"),
        ForwardRequest::TransferLeader(None) => "transfer the leadership".to_owned(),
        ForwardRequest::Propose(_)
        | ForwardRequest::ReadIndex(_)
        | ForwardRequest::RenewLeases(_)
        | ForwardRequest::RenewLeasesWithVote(..)
        | ForwardRequest::LeaseTime(_)
        | ForwardRequest::IdleLeases
        | ForwardRequest::LeaderFlushed(_)
        | ForwardRequest::ReportDisk { .. }
        | ForwardRequest::Read(_)
        | ForwardRequest::LeaderView => return None,
    })
}
