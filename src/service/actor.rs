//! The actor that owns a Raft node. It manages the node's lifecycle and runs membership changes one at a
//! time. It also runs the reconciler, which changes the membership automatically.
//!
//! Reads and writes never pass through the actor's mailbox. The actor fails when Raft stops permanently. Its
//! supervisor then ends the process, rather than leaving it running without Raft.
//!
//! # Invariants
//!
//! The actor never waits for a membership change. While a change is in progress, the actor can therefore
//! still be stopped, and can refuse a second change.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use aspen_model::{KvError, limits};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::operations::{Operation, OperationReply, Operations, Sequencer};
use futures::FutureExt;
use openraft::async_runtime::WatchReceiver;
use ractor::{Actor, ActorProcessingErr, ActorRef, MessagingErr};
use tokio::task::JoinSet;

use crate::members::reconciler::Reconciler;

/// What the actor receives.
pub enum RaftMessage {
    /// Change the membership.
    Change(Box<Operation>, OperationReply),
    /// Run the next round of the reconciler, which changes the membership automatically.
    Reconcile(Box<Reconciler>),
    /// Raft has stopped permanently, for this reason.
    Failed(String),
}

/// These messages stay within the process: no other node can send them.
impl ractor::Message for RaftMessage {}

/// The actor that owns a Raft node. It runs membership changes one at a time, and fails if Raft stops.
pub struct RaftActor;

impl RaftActor {
    /// Returns an `Operations` handle that submits membership changes to the mailbox of `actor`.
    pub fn operations(actor: ActorRef<RaftMessage>) -> Operations {
        Operations::through(move |operation, reply| {
            let sent = actor.cast(RaftMessage::Change(Box::new(operation), reply));
            if let Err(MessagingErr::SendErr(RaftMessage::Change(_, reply))) = sent {
                let reason = "the Raft actor has stopped".to_owned();
                reply.send(Err(KvError::Stopping { reason }.into())).ok();
            }
        })
    }
}

/// The state of `RaftActor`: its Raft node, its background tasks, and the `Sequencer` that runs membership
/// changes one at a time.
pub struct RaftActorState {
    raft: RaftHandle,
    sequencer: Sequencer,
    /// The task that waits for Raft to fail, and the task of the reconciler's current round. They are aborted
    /// when the actor stops.
    tasks: JoinSet<()>,
}

impl Actor for RaftActor {
    type Msg = RaftMessage;
    type State = RaftActorState;
    type Arguments = RaftHandle;

    async fn pre_start(
        &self,
        myself: ActorRef<RaftMessage>,
        raft: RaftHandle,
    ) -> Result<RaftActorState, ActorProcessingErr> {
        let mut tasks = JoinSet::new();
        tasks.spawn(report_failure(raft.clone(), myself));
        Ok(RaftActorState { sequencer: Sequencer::new(raft.clone()), raft, tasks })
    }

    async fn handle(
        &self,
        myself: ActorRef<RaftMessage>,
        message: RaftMessage,
        state: &mut RaftActorState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RaftMessage::Change(operation, reply) => {
                // Automatic operations are not logged here: the leader retries them, and logs only their
                // success.
                if operation.is_requested() {
                    tracing::info!("the Raft actor takes a membership change: {operation}");
                }
                state.sequencer.begin(*operation, reply);
                Ok(())
            }
            RaftMessage::Reconcile(mut reconciler) => {
                while state.tasks.try_join_next().is_some() {}
                state.tasks.spawn(async move {
                    let next = match AssertUnwindSafe(reconciler.round()).catch_unwind().await {
                        Ok(()) => RaftMessage::Reconcile(reconciler),
                        Err(_) => RaftMessage::Failed("its reconciler panicked".to_owned()),
                    };
                    myself.cast(next).ok();
                });
                Ok(())
            }
            RaftMessage::Failed(reason) => Err(format!("Raft stopped: {reason}").into()),
        }
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<RaftMessage>,
        state: &mut RaftActorState,
    ) -> Result<(), ActorProcessingErr> {
        state.tasks.abort_all();
        let bound = Duration::from_millis(limits::STOP_TIMEOUT_MS);
        if tokio::time::timeout(bound, state.raft.shutdown()).await.is_err() {
            tracing::warn!("Raft did not stop within {} ms", limits::STOP_TIMEOUT_MS);
        }
        Ok(())
    }
}

async fn report_failure(raft: RaftHandle, actor: ActorRef<RaftMessage>) {
    // Detect that Raft has stopped by waiting for its vote channel to close, which happens when Raft's core
    // task ends. The metrics then hold the reason. The vote is watched instead of the metrics, because the
    // metrics change with every append.
    let mut alive = raft.watch_vote_progress();
    while alive.changed().await.is_ok() {}
    let reason = match &raft.metrics().borrow_watched().running_state {
        Err(fatal) => fatal.to_string(),
        Ok(()) => "its core task ended".to_owned(),
    };
    actor.cast(RaftMessage::Failed(reason)).ok();
}
