//! The operations that change the membership, and the sequencer that runs them one at a time.
//!
//! On a real node, operations go through the Raft actor, which owns the [`Sequencer`]. The simulation calls
//! the sequencer directly.
//!
//! # Invariants
//!
//! - One operation runs at a time, and a second one is normally refused at once.
//! - The exception is a caller's operation that arrives while an automatic one (`NoteAddresses` or
//!   `FinishJoint`) is running. It waits for its turn.
//! - An operation that has begun continues even if its caller gives up.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::{ClusterError, MembershipChange, MembershipChanged, Peer};
use tokio::sync::{Mutex, oneshot};

use super::{membership, observe};
use crate::RaftHandle;

/// The error for a membership operation whose result did not arrive in time. The operation may still take
/// effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the membership change timed out")]
pub struct Unfinished;

/// An operation that changes the membership. All except `Init` must run on the leader.
#[derive(Clone, Debug, derive_more::Display)]
pub enum Operation {
    /// Bootstraps a cluster whose voters are this node and `others`.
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
    /// Changes which members are voters, and removes members.
    Change(MembershipChange),
    /// Updates the addresses of these members in the membership.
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
    /// Whether this kind of operation is requested by a caller, as opposed to automatic. The leader starts
    /// the automatic kinds, `NoteAddresses` and `FinishJoint`, by itself, and retries them until they
    /// succeed.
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

/// Runs membership operations one at a time.
pub struct Sequencer {
    raft: RaftHandle,
    /// Allows only one caller-requested operation at a time. Such an operation holds this lock both while it
    /// waits for `change` and while it runs.
    requested: Arc<Mutex<()>>,
    /// Held by the operation that is running, whether requested or automatic.
    change: Arc<Mutex<()>>,
}

impl Sequencer {
    /// Creates the sequencer for `raft`. A node must have only one sequencer.
    pub fn new(raft: RaftHandle) -> Self {
        Self { raft, requested: Arc::default(), change: Arc::default() }
    }

    /// Spawns a task that runs `operation` and sends its result to `reply`. This call does not wait.
    ///
    /// If another operation is in progress, `reply` gets `ChangeInProgress` at once. The exception is the
    /// first operation that a caller requests during an automatic one: it runs afterwards.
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

/// A handle for submitting membership operations to a node's [`Sequencer`]. Clones use the same sequencer.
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

    /// Submits a membership operation, and waits up to `bound` for its result.
    ///
    /// # Errors
    ///
    /// `Err(Unfinished)` if no result arrived in time. `Ok(Err(_))` if the operation was refused or failed.
    pub async fn run(&self, operation: Operation, bound: Duration) -> Result<OperationResult, Unfinished> {
        let (reply, result) = oneshot::channel();
        (self.0)(operation, reply);
        tokio::time::timeout(bound, result).await.ok().and_then(Result::ok).ok_or(Unfinished)
    }
}
