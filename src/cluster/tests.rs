//! Node servers and control actors in one process, joined by streams in memory.
//!
//! Actors' names are global to the process, so each test has node ids of its own.
//! `tests/it/operations/actors.rs` runs real nodes.

mod doctor;
mod host_actors;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::json::{TopForm, TopReplyForm};
use aspen_model::status::AgentReply;
use aspen_model::{AgentError, AgentRequest, ClusterError, ClusterStatus, Election, NodeId};
use aspen_raft::forward::{ForwardError, ForwardReply, ForwardRequest};
use aspen_service::doctor::Setup;
use aspen_service::replica::chain_progress::ChainReport;
use futures::future::BoxFuture;
use ractor::ActorRef;
use ractor_cluster::NodeServerMessage;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::actor_name::ActorName;
use super::control_actor::{CALLS_MAX_COUNT, ControlHandler, ControlRef};
use super::hashes::HashCall;
use super::hashes::chunk::Hashed;
use super::messages::{ANSWER_MAX_BYTES, AgentAnswer, ControlMessage, Json, LeaderAnswer, LeaderCall};
use super::node_server::{AttachError, ByteStream, NodeServerHandle, Session, Side};

/// Far more than anything here takes.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Answers at once, except for snapshots and transfers to no particular node, which never end.
struct Stub {
    /// Gets a permit for each call that never ends.
    begun: Semaphore,
}

impl Stub {
    async fn hang<T>(&self) -> T {
        self.begun.add_permits(1);
        std::future::pending().await
    }

    async fn await_hanging(&self, count: usize) {
        in_time(self.begun.acquire_many(count.try_into().unwrap())).await.unwrap().forget();
    }
}

fn elected() -> AgentReply {
    let mut election = Election::default();
    election.node_id = NodeId(9);
    election.term = 1;
    AgentReply::Elect(election)
}

impl ControlHandler for Stub {
    fn operate(&self, request: AgentRequest) -> BoxFuture<'_, AgentAnswer> {
        Box::pin(async move {
            match request {
                AgentRequest::Snapshot => self.hang().await,
                AgentRequest::SupportBundle => {
                    Ok(AgentReply::SupportBundle("x".repeat(ANSWER_MAX_BYTES).into()))
                }
                _ => Ok(elected()),
            }
        })
    }

    fn is_leader(&self) -> bool {
        true
    }

    fn lead(&self, request: ForwardRequest) -> BoxFuture<'_, LeaderAnswer> {
        Box::pin(async move {
            match request {
                ForwardRequest::TransferLeader(Some(node_id)) => Ok(ForwardReply::Leads { node_id }),
                _ => self.hang().await,
            }
        })
    }

    fn hash(&self, _: HashCall) -> BoxFuture<'_, Option<Hashed>> {
        Box::pin(async move { None })
    }

    fn setup(&self) -> BoxFuture<'_, Setup> {
        Box::pin(async { Setup::default() })
    }

    fn measure_load(&self, _: TopForm) -> BoxFuture<'_, Option<TopReplyForm>> {
        Box::pin(async move { None })
    }

    fn chain(&self, report: Option<ChainReport>) -> Option<ChainReport> {
        report
    }

    fn init(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterError>> {
        Box::pin(async move { Err(ClusterError::AlreadyInitialized { node_id: NodeId(9) }) })
    }
}

struct Node {
    id: NodeId,
    server: NodeServerHandle,
}

impl Node {
    async fn start(id: u64, boot: u64) -> Self {
        Self {
            id: NodeId(id),
            server: NodeServerHandle::start(NodeId(id), boot, &ActorName::new(NodeId(id), 0)).await.unwrap(),
        }
    }

    /// Both ends of a new session, which this node opens.
    async fn connect(&self, other: &Self) -> [Session; 2] {
        let (near, far) = duplex();
        let (near, far) = tokio::join!(
            self.server.attach(other.id, ByteStream(near), Side::Opener),
            other.server.attach(self.id, ByteStream(far), Side::Acceptor),
        );
        [near.unwrap(), far.unwrap()]
    }
}

fn duplex() -> (DuplexStream, DuplexStream) {
    tokio::io::duplex(64 * 1024)
}

async fn control_actor(id: u64) -> (ControlRef, Arc<Stub>) {
    let (own, slot) = ControlRef::spawn(NodeId(id), &ActorName::new(NodeId(id), 0)).await.unwrap();
    let stub = Arc::new(Stub { begun: Semaphore::new(0) });
    slot.fill(stub.clone());
    (own, stub)
}

/// The control actor of node `id`, as another node calls it through a session.
async fn remote_actor(id: u64) -> (ControlRef, Arc<Stub>, [Session; 2]) {
    let (_, stub) = control_actor(id).await;
    let (caller, callee) = (Node::start(id + 1, 1).await, Node::start(id, 1).await);
    assert!(ControlRef::of(&caller.server, callee.id).is_none(), "there is no session yet");
    let sessions = caller.connect(&callee).await;
    let remote = ControlRef::of(&caller.server, callee.id).expect("the session announces the actor");
    assert!(!remote.cell().get_id().is_local());
    (remote, stub, sessions)
}

fn transfer(to: Option<u64>) -> LeaderCall {
    LeaderCall { from: NodeId(1), request: ForwardRequest::TransferLeader(to.map(NodeId)) }
}

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("it ends in time")
}

#[tokio::test]
async fn a_control_actor_takes_each_kind_of_call_over_a_duplex_stream() {
    let (remote, _, _sessions) = remote_actor(10).await;
    assert_eq!(remote.operate(AgentRequest::Elect, TIMEOUT).await, Ok(elected()));
    let mut base = None;
    for _ in 0..2 {
        assert_eq!(remote.report(&mut base, TIMEOUT).await, Ok(elected()));
        assert!(base.is_some());
    }
    let moved = remote.lead(transfer(Some(3)), TIMEOUT).await;
    assert!(matches!(moved, Ok(Ok(ForwardReply::Leads { node_id: NodeId(3) }))), "{moved:?}");
    assert_eq!(remote.init(TIMEOUT).await.unwrap_err().code(), "already_initialized");
}

#[tokio::test]
async fn a_call_without_an_answer_has_an_unknown_outcome_and_one_without_a_session_has_none() {
    let (remote, stub, [mut near, far]) = remote_actor(20).await;
    let late = remote.lead(transfer(None), Duration::from_millis(20)).await;
    assert!(matches!(late, Err(ForwardError::NoAnswer { .. })), "{late:?}");

    let cut_off = async {
        stub.await_hanging(2).await;
        drop(far);
        near.ended().await;
    };
    // It ends with the session, long before its own timeout.
    let (cut, ()) = in_time(async { tokio::join!(remote.lead(transfer(None), TIMEOUT * 2), cut_off) }).await;
    assert!(matches!(cut, Err(ForwardError::NoAnswer { .. })), "{cut:?}");

    let unsent = remote.lead(transfer(Some(3)), TIMEOUT).await;
    assert!(matches!(unsent, Err(ForwardError::Unreachable { .. })), "{unsent:?}");
}

#[tokio::test]
async fn slow_operations_hold_up_neither_reports_nor_leader_calls() {
    let (remote, stub, _sessions) = remote_actor(30).await;
    let mut slow = JoinSet::new();
    for _ in 0..CALLS_MAX_COUNT {
        let remote = remote.clone();
        slow.spawn(async move { remote.operate(AgentRequest::Snapshot, TIMEOUT * 2).await });
    }
    stub.await_hanging(CALLS_MAX_COUNT).await;
    assert_eq!(remote.operate(AgentRequest::Report, TIMEOUT).await, Ok(elected()));
    assert!(matches!(remote.lead(transfer(Some(3)), TIMEOUT).await, Ok(Ok(_))));
    assert_eq!(remote.operate(AgentRequest::Elect, TIMEOUT).await.unwrap_err().code(), "node_busy");
}

#[tokio::test]
async fn calls_that_cannot_be_served_are_refused_and_the_session_goes_on() {
    let (remote, _, _sessions) = remote_actor(40).await;
    let actor = ActorRef::<ControlMessage>::from(remote.cell());
    let undecodable = |reply| ControlMessage::Agent(Json(Err(String::new())), reply);
    let Json(answer) = actor.call(undecodable, Some(TIMEOUT)).await.unwrap().unwrap();
    assert!(matches!(answer, Ok(Err(AgentError::NotUnderstood { .. }))), "{answer:?}");

    let read = LeaderCall { from: NodeId(1), request: ForwardRequest::ReadIndex(None) };
    let refused = remote.lead(read, TIMEOUT).await.unwrap().unwrap_err();
    assert!(refused.to_string().contains("not a control call"), "{refused}");

    let too_large = remote.operate(AgentRequest::SupportBundle, TIMEOUT).await.unwrap_err();
    assert!(too_large.to_string().contains("exceeds the limit"), "{too_large}");
    assert_eq!(remote.operate(AgentRequest::Elect, TIMEOUT).await, Ok(elected()));
}

#[tokio::test]
async fn a_new_session_replaces_the_one_with_the_same_process_or_its_predecessor() {
    let _actor = control_actor(50).await;
    let (caller, mut callee) = (Node::start(51, 0).await, Node::start(50, 0).await);
    let mut older = caller.connect(&callee).await;
    // Between duplicates `ractor_cluster` picks at random, so one round would prove nothing.
    for round in 1..=20 {
        if round % 2 == 0 {
            callee = Node::start(50, round).await;
        }
        let newer = caller.connect(&callee).await;
        for session in &mut older {
            in_time(session.ended()).await;
        }
        let remote = ControlRef::of(&caller.server, callee.id).unwrap();
        assert_eq!(remote.operate(AgentRequest::Elect, TIMEOUT).await, Ok(elected()));
        older = newer;
    }
    callee.server.cell().stop(None);
    for session in &mut older {
        in_time(session.ended()).await;
    }
}

#[tokio::test]
async fn a_call_reaches_the_actor_that_the_peer_has_named_and_never_another_with_its_id() {
    let id = NodeId(70);
    let (other, _) = control_actor(70).await;
    let name = ActorName::new(id, 1);
    let (own, slot) = ControlRef::spawn(id, &name).await.unwrap();
    slot.fill(Arc::new(Stub { begun: Semaphore::new(0) }));
    let callee = Node { id, server: NodeServerHandle::start(id, 1, &name).await.unwrap() };
    let caller = Node::start(71, 1).await;
    let _sessions = caller.connect(&callee).await;
    assert!(caller.server.actor::<()>(id, &other.cell().get_name().unwrap()).is_some());
    assert_eq!(ControlRef::of(&caller.server, id).unwrap().cell().get_id().pid(), own.cell().get_id().pid());

    own.cell().stop(None);
    in_time(async {
        while let Some(remote) = ControlRef::of(&caller.server, id) {
            assert_eq!(remote.cell().get_id().pid(), own.cell().get_id().pid());
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// The listener hands the server its streams in the same way.
#[tokio::test]
async fn a_stream_that_was_not_attached_gets_no_session_although_it_knows_the_cookie() {
    let (node, caller) = (Node::start(60, 1).await, Node::start(61, 1).await);
    let (near, far) = duplex();
    let opened =
        NodeServerMessage::ConnectionOpenedExternal { stream: Box::new(ByteStream(far)), is_server: true };
    ActorRef::<NodeServerMessage>::from(node.server.cell()).cast(opened).unwrap();
    let attached = caller.server.attach(node.id, ByteStream(near), Side::Opener).await;
    assert_eq!(attached.err(), Some(AttachError::Ended(node.id)));
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_unresponsive_or_corrupt_is_closed() {
    let node = Node::start(70, 1).await;
    let (near, mut unresponsive) = duplex();
    let attached = node.server.attach(NodeId(71), ByteStream(near), Side::Opener).await;
    assert_eq!(attached.err(), Some(AttachError::TimedOut(NodeId(71))));
    assert_ne!(
        in_time(unresponsive.read_to_end(&mut Vec::new())).await.unwrap(),
        0,
        "the opener writes first"
    );

    let (mut corrupt, far) = duplex();
    corrupt.write_all(&[0xff; 64]).await.unwrap();
    let attached = node.server.attach(NodeId(72), ByteStream(far), Side::Acceptor).await;
    assert_eq!(attached.err(), Some(AttachError::Ended(NodeId(72))));
}
