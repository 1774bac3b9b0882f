//! The operations that change the membership, and the sequencer that runs them one at a time.
//!
//! On a real node, operations go through the Raft actor, which owns the [`Sequencer`]. The simulation calls the sequencer directly.
//!
//! # Invariants
//! - One operation runs at a time, and a second one is refused at once. There is one exception: an operation that a caller has
//!   requested waits for its turn if the running one is automatic (`NoteAddresses` or `FinishJoint`).
//! - An operation that has begun continues even if its caller gives up.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::{ClusterError, MembershipChange, MembershipChanged, Peer};
use tokio::sync::{Mutex, oneshot};

use super::{membership, observe};
use crate::RaftHandle;

/// An operation gave no answer in time. It may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the membership change timed out")]
pub struct Unfinished;

/// A change of the membership. All but `Init` need the leader.
#[derive(Clone, Debug, derive_more::Display)]
pub enum Operation {
    /// Makes a cluster whose voters are this node and others.
    #[display("init")]
    Init {
        /// This node.
        own: Peer,
        /// The other initial members.
        others: Vec<Peer>,
    },
    /// Adds a node without a vote.
    #[display("add learner {}", _0.node_id)]
    AddLearner(Peer),
    /// Changes voters and members.
    Change(MembershipChange),
    /// Records the addresses of members.
    #[display("record addresses")]
    NoteAddresses(Vec<Peer>),
    /// Completes a joint membership, so that only its new voters remain voters.
    #[display("finish the joint membership")]
    FinishJoint,
}

/// The membership after an operation, or why it was refused.
pub type OperationResult = Result<MembershipChanged, ClusterError>;

/// Where the result of an operation is sent.
pub type OperationReply = oneshot::Sender<OperationResult>;

impl Operation {
    /// Whether a caller requested this operation. The leader starts the other kinds by itself, and retries
    /// them until they succeed.
    pub fn is_requested(&self) -> bool {
        !matches!(self, Self::NoteAddresses(_) | Self::FinishJoint)
    }

    async fn apply(self, raft: &RaftHandle) -> OperationResult {
        if !matches!(self, Self::Init { .. }) {
            membership::await_established(raft).await;
        }
        match self {
            Self::Init { own, others } => {
                membership::init(raft, own, others).await?;
                Ok(observe::with_metrics(raft, membership::current))
            }
            Self::AddLearner(peer) => membership::add_learner(raft, peer).await,
            Self::Change(change) => membership::change(raft, change).await,
            Self::NoteAddresses(peers) => membership::note_addresses(raft, peers).await,
            Self::FinishJoint => membership::finish_joint(raft).await,
        }
    }
}

/// Runs operations one at a time.
pub struct Sequencer {
    raft: RaftHandle,
    /// Held by an operation that a caller has requested, while it waits for its turn and while it runs.
    requested: Arc<Mutex<()>>,
    /// Held by the operation that is running, whether requested or automatic.
    change: Arc<Mutex<()>>,
}

impl Sequencer {
    /// The sequencer of a node. There must be only one.
    pub fn new(raft: RaftHandle) -> Self {
        Self { raft, requested: Arc::default(), change: Arc::default() }
    }

    /// Starts an operation in a task of its own, or refuses it because another one is in progress. It does not wait.
    pub fn begin(&self, operation: Operation, reply: OperationReply) {
        let is_requested = operation.is_requested();
        let lock = if is_requested { &self.requested } else { &self.change };
        let Ok(permit) = lock.clone().try_lock_owned() else {
            reply.send(Err(ClusterError::ChangeInProgress)).ok();
            return;
        };
        let raft = self.raft.clone();
        let change = self.change.clone();
        tokio::spawn(async move {
            let turn = if is_requested { Some(change.lock().await) } else { None };
            let result = operation.apply(&raft).await;
            // The locks are released before the reply, so that the caller's next operation is not refused.
            drop((turn, permit));
            reply.send(result).ok();
        });
    }
}

/// Submits operations to a node's [`Sequencer`]. Clones share it.
#[derive(Clone)]
pub struct Operations(Arc<dyn Fn(Operation, OperationReply) + Send + Sync>);

impl Operations {
    /// Creates a sequencer, and submits operations to it directly, without an actor.
    pub fn on(raft: RaftHandle) -> Self {
        let sequencer = Sequencer::new(raft);
        Self::through(move |operation, reply| sequencer.begin(operation, reply))
    }

    /// Creates a handle that passes each operation to `submit`, which must not block.
    pub fn through(submit: impl Fn(Operation, OperationReply) + Send + Sync + 'static) -> Self {
        Self(Arc::new(submit))
    }

    /// Submits an operation and waits for its result.
    ///
    /// # Errors
    /// The outer error if no result came within `bound`, the inner one if the operation was refused.
    pub async fn run(&self, operation: Operation, bound: Duration) -> Result<OperationResult, Unfinished> {
        let (reply, result) = oneshot::channel();
        (self.0)(operation, reply);
        tokio::time::timeout(bound, result).await.ok().and_then(Result::ok).ok_or(Unfinished)
    }
}
