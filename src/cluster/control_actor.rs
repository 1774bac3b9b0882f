//! The control actor of a node, and typed calls to it. Other members call this actor for reports, operations
//! on the node, and requests to the leader.
//!
//! The actor only dispatches. [`ControlHandler`] carries out each call, and its implementation calls plain
//! functions.
//!
//! # Invariants
//! - Each call runs in a task of its own, so a slow call delays no other. A call continues when its caller
//!   gives up.
//! - At most `CALLS_MAX_COUNT` operations and as many leader calls run at a time; further ones are refused at
//!   once. Requests for a report are exempt from these limits, and do not wait for other calls.
//! - Every call has a timeout. If a call was sent and not answered, its outcome is reported as unknown.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::json::{TopForm, TopReplyForm};
use aspen_model::{AgentError, AgentRequest, ClusterError, ClusterStatus, KvError, NodeId, TicketId};
use aspen_raft::forward::{ForwardError, ForwardRequest};
use aspen_service::doctor::Setup;
use aspen_service::replica::chain_progress::ChainReport;
use aspen_store::mutex::lock;
use bytesize::ByteSize;
use futures::FutureExt;
use futures::future::BoxFuture;
use ractor::rpc::CallResult;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, RpcReplyPort, SpawnErr};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use super::actor_name::ActorName;
use super::hashes::HashCall;
use super::hashes::chunk::Hashed;
use super::messages::{ANSWER_MAX_BYTES, AgentAnswer, ControlMessage, Json, LeaderAnswer, LeaderCall};
use super::node_server::NodeServerHandle;
use super::report_delta::{Base, Encoder};

/// Maximum number of operations, such as snapshots, that the actor runs at once. Calls to the leader have a
/// separate limit of the same size. Operators and joining nodes make only a few such calls.
pub(crate) const CALLS_MAX_COUNT: usize = 64;

/// Carries out the calls that a node's control actor receives.
pub trait ControlHandler: Send + Sync + 'static {
    /// Returns a report on this node, or runs an operation on it, such as a snapshot.
    fn operate(&self, request: AgentRequest) -> BoxFuture<'_, AgentAnswer>;

    /// Whether this node is the Raft leader.
    fn is_leader(&self) -> bool;

    /// Serves a leader-only request, such as a membership change. Refuses it if this node is not the leader.
    fn lead(&self, request: ForwardRequest) -> BoxFuture<'_, LeaderAnswer>;

    /// Bootstraps a cluster whose only member is this node.
    fn init(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterError>>;

    /// Serves one step of the consistency check that compares the members' keys: hashes a chunk of keys, or
    /// stores the check's outcome.
    fn hash(&self, call: HashCall) -> BoxFuture<'_, Option<Hashed>>;

    /// Stores the caller's progress report for the continuous backup (called a chain), if it is newer than
    /// this node's own. Returns the newer of the two reports.
    fn chain(&self, report: Option<ChainReport>) -> Option<ChainReport>;

    /// The node's settings that `aspen doctor` compares between members.
    fn setup(&self) -> BoxFuture<'_, Setup>;

    /// Measures the load of the node's clients for the duration in `request`. Returns `None` if too many
    /// measurements are in progress.
    fn measure_load(&self, request: TopForm) -> BoxFuture<'_, Option<TopReplyForm>>;
}

/// A handle for calling the control actor of this node or of another member.
#[derive(Clone)]
pub struct ControlRef {
    node_id: NodeId,
    actor: ActorRef<ControlMessage>,
}

/// A one-shot channel for supplying a control actor's handler after the actor has started. Calls wait in the
/// actor's mailbox until the handler arrives.
pub struct HandlerSlot(oneshot::Sender<Arc<dyn ControlHandler>>);

impl HandlerSlot {
    /// Passes the handler to the actor, which then begins to serve calls.
    pub fn fill(self, handler: Arc<dyn ControlHandler>) {
        // Ignore a failed send. It fails only if the actor has stopped, which the actor's supervisor reports.
        self.0.send(handler).ok();
    }
}

/// Why a call has no answer.
enum CallError {
    /// Nothing was sent, because the control actor has stopped or the session with its node has ended.
    NotSent,
    /// The call was sent but not answered. It may have taken effect, or may still do so.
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
    /// If the process has an actor of this name already.
    pub async fn spawn(node_id: NodeId, name: &ActorName) -> Result<(Self, HandlerSlot), SpawnErr> {
        let (slot, handler) = oneshot::channel();
        let (actor, _) = Actor::spawn(Some(name.to_string()), ControlActor { node_id }, handler).await?;
        Ok((Self { node_id, actor }, HandlerSlot(slot)))
    }

    /// Returns a handle to the control actor of the member `node_id`, or `None` if this node has no session
    /// with that member.
    pub fn of(server: &NodeServerHandle, node_id: NodeId) -> Option<Self> {
        Some(Self { node_id, actor: server.control_actor(node_id)? })
    }

    /// The ID of the node on which the actor runs.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// Returns the actor's untyped `ractor` handle, for supervising or stopping the actor.
    pub fn cell(&self) -> ActorCell {
        self.actor.get_cell()
    }

    /// Asks the actor's node for its status report, or to run an operation such as a snapshot.
    pub async fn operate(&self, request: AgentRequest, timeout: Duration) -> AgentAnswer {
        let began = Instant::now();
        let answer = self.call(|reply| ControlMessage::Agent(Json::new(request), reply), timeout).await;
        self.agent_answer(answer, began)
    }

    /// Asks for the member's status report. To save traffic, the member sends only the differences from
    /// `base`, a report that it sent earlier. If the member sends a new base report too, that is stored in
    /// `base`.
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

    /// Sends a leader-only request, such as a membership change, to this actor, whose node should be the
    /// leader.
    ///
    /// # Errors
    ///
    /// [`ForwardError::Unreachable`] if nothing was sent, and [`ForwardError::NoAnswer`] if the outcome is
    /// unknown.
    pub async fn lead(&self, call: LeaderCall, timeout: Duration) -> Result<LeaderAnswer, ForwardError> {
        let node_id = self.node_id;
        let answer = self.call(|reply| ControlMessage::Leader(Json::new(call), reply), timeout).await;
        answer.map_err(|error| match error {
            CallError::NotSent => ForwardError::Unreachable { node_id, reason: NOT_SENT.to_owned() },
            CallError::NoAnswer(reason) => ForwardError::NoAnswer { node_id, reason: reason.to_owned() },
            CallError::Undecodable(reason) => ForwardError::NoAnswer { node_id, reason },
        })
    }

    /// Asks the actor's node to bootstrap a new cluster with itself as the only member.
    ///
    /// # Errors
    ///
    /// The node's refusal, `KvError::Stopping` if nothing was sent, or [`KvError::OutcomeUnknown`] if no
    /// readable answer arrives.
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

    /// Sends the member one step of the consistency check that compares the members' keys, such as a request
    /// to hash a chunk. Returns `None` if no hash comes back, for whatever reason.
    pub(crate) async fn hash(&self, call: HashCall, timeout: Duration) -> Option<Hashed> {
        self.call(|reply| ControlMessage::Hash(Json::new(call), reply), timeout).await.ok()?
    }

    /// Exchanges progress reports for the continuous backup (called a chain): sends this node's report `own`,
    /// and returns the member's. Returns `None` if no report comes back, for whatever reason.
    pub(crate) async fn chain(&self, own: Option<ChainReport>, timeout: Duration) -> Option<ChainReport> {
        self.call(|reply| ControlMessage::Chain(Json::new(own), reply), timeout).await.ok()?
    }

    /// Asks the member to measure its load. Returns `None` if it has sent no result, for whatever reason.
    pub(crate) async fn measure_load(&self, request: TopForm, timeout: Duration) -> Option<TopReplyForm> {
        self.call(|reply| ControlMessage::Top(Json::new(request), reply), timeout).await.ok()?
    }

    /// Asks for the member's settings that `aspen doctor` compares. Returns `None` if it has sent none, for
    /// whatever reason.
    pub(crate) async fn setup(&self, timeout: Duration) -> Option<Setup> {
        self.call(ControlMessage::Fingerprints, timeout).await.ok()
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

fn millis_since(began: Instant) -> u64 {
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
                    let mut reports = lock(&reports);
                    reports.encode(text, known.ok().flatten())
                });
            }
            ControlMessage::Chain(Json(report), reply) => {
                state.spawn(reply, async move { handler.chain(report.ok().flatten()) });
            }
            ControlMessage::Top(Json(request), reply) => {
                state.spawn(reply, async move { handler.measure_load(request.ok()?).await });
            }
            ControlMessage::Fingerprints(reply) => state.spawn(reply, async move { handler.setup().await }),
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
    // Replace an oversized answer with an error. Sending it would exceed the session's frame size limit,
    // which would end the session and all other calls on it.
    if serde_json::to_vec(&answer).is_ok_and(|bytes| bytes.len() > ANSWER_MAX_BYTES) {
        let reason = format!("it exceeds the limit of {}", ByteSize(ANSWER_MAX_BYTES as u64));
        return Err(AgentError::Failed { node_id, what: "sending the response".to_owned(), reason });
    }
    answer
}

/// Returns the error for a request that this build cannot decode, for example because a node of a different
/// version sent it.
fn not_understood(node_id: NodeId, reason: String) -> AgentError {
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
    // Log the call, except in two cases that would flood the log. The first is that this node is not the
    // leader: it refuses the call, and the caller retries many times a second. The second is `Apply`, which a
    // machine keeps sending while it waits for a node ID. The leader's membership reconciler already logs why
    // that machine must wait.
    if handler.is_leader() && !matches!(request, ForwardRequest::Apply(_)) {
        tracing::info!("the control actor takes a call from node {from}: {what}");
    }
    handler.lead(request).await
}

/// Describes an administrative request, such as a membership change, for the log and without secrets. Returns
/// `None` for requests that the control actor does not serve, such as reads and writes.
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
