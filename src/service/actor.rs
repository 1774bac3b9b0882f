//! The actor that owns a Raft node. It manages the node's lifecycle and runs membership changes one at a
//! time. It also runs the reconciler, which changes the membership automatically.
//!
//! Reads and writes never pass through the actor's mailbox. The actor fails when Raft stops permanently, or
//! when the node's [`PanicAlarm`] is raised. Its supervisor then stops the node, rather than leaving it
//! running without Raft or without one of its tasks.
//!
//! # Invariants
//!
//! The actor never waits for a membership change. While a change is in progress, the actor can therefore
//! still be stopped, and can refuse a second change.

use std::time::Duration;

use aspen_model::{KvError, limits};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::operations::{Operation, OperationReply, Operations, Sequencer};
use aspen_store::runtime::PanicAlarm;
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
    /// Raft has stopped permanently, or must stop, for this reason.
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
    alarm: PanicAlarm,
    sequencer: Sequencer,
    /// The task that waits for Raft to fail, and the task of the reconciler's current round. They are aborted
    /// when the actor stops.
    tasks: JoinSet<()>,
}

impl Actor for RaftActor {
    type Msg = RaftMessage;
    type State = RaftActorState;
    type Arguments = (RaftHandle, PanicAlarm);

    async fn pre_start(
        &self,
        myself: ActorRef<RaftMessage>,
        (raft, alarm): Self::Arguments,
    ) -> Result<RaftActorState, ActorProcessingErr> {
        let mut tasks = JoinSet::new();
        tasks.spawn(report_failure(raft.clone(), alarm.clone(), myself));
        Ok(RaftActorState { sequencer: Sequencer::new(raft.clone()), raft, alarm, tasks })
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
                state.tasks.spawn(state.alarm.watch(async move {
                    reconciler.round().await;
                    myself.cast(RaftMessage::Reconcile(reconciler)).ok();
                }));
                Ok(())
            }
            RaftMessage::Failed(reason) => {
                // Raft may still run, and must not lead or vote while the node finishes its requests. The
                // shutdown is not awaited, because it may hang on the disk.
                let raft = state.raft.clone();
                tokio::spawn(async move { raft.shutdown().await });
                Err(format!("Raft stopped: {reason}").into())
            }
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

async fn report_failure(raft: RaftHandle, alarm: PanicAlarm, actor: ActorRef<RaftMessage>) {
    // Detect that Raft has stopped by waiting for its vote channel to close, which happens when Raft's core
    // task ends. The metrics then hold the reason. The vote is watched instead of the metrics, because the
    // metrics change with every append.
    let fatal = async {
        let mut alive = raft.watch_vote_progress();
        while alive.changed().await.is_ok() {}
        raft.metrics().borrow_watched().running_state.clone().err()
    };
    // If the core task has panicked, the metrics hold no reason, and the alarm follows.
    let reason = tokio::select! {
        biased;
        reason = alarm.raised() => reason,
        Some(fatal) = fatal => fatal.to_string(),
    };
    actor.cast(RaftMessage::Failed(reason)).ok();
}
