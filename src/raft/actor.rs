//! The actor that owns a Raft node: its lifecycle.
//!
//! Reads, writes and operations on the membership never pass through its mailbox. It fails when Raft stops for good, so
//! that its supervisor ends the process rather than leaving a zombie.

use std::time::Duration;

use aspen_model::limits;
use openraft::async_runtime::WatchReceiver;
use ractor::{Actor, ActorProcessingErr, ActorRef};

use super::RaftHandle;

/// Tells the actor of its Raft node.
pub enum RaftMessage {
    /// Raft has stopped for good, for this reason.
    Failed(String),
}

/// It stays within the process: no other node can send it.
impl ractor::Message for RaftMessage {}

/// Owns a Raft node.
pub struct RaftActor;

/// The actor's state.
pub struct RaftActorState {
    raft: RaftHandle,
    watcher: tokio::task::JoinHandle<()>,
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
        let watcher = tokio::spawn(report_failure(raft.clone(), myself));
        Ok(RaftActorState { raft, watcher })
    }

    async fn handle(
        &self,
        _myself: ActorRef<RaftMessage>,
        RaftMessage::Failed(reason): RaftMessage,
        _state: &mut RaftActorState,
    ) -> Result<(), ActorProcessingErr> {
        Err(format!("Raft stopped: {reason}").into())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<RaftMessage>,
        state: &mut RaftActorState,
    ) -> Result<(), ActorProcessingErr> {
        state.watcher.abort();
        let bound = Duration::from_millis(limits::STOP_TIMEOUT_MS);
        if tokio::time::timeout(bound, state.raft.shutdown()).await.is_err() {
            tracing::warn!("Raft did not stop within {} ms", limits::STOP_TIMEOUT_MS);
        }
        Ok(())
    }
}

async fn report_failure(raft: RaftHandle, actor: ActorRef<RaftMessage>) {
    // They change with terms, leaders and members, and end with the core, which first says why. All metrics
    // change with every entry, and whoever waits for those is woken several times a write.
    let mut alive = raft.server_metrics();
    while alive.changed().await.is_ok() {}
    let reason = match &raft.metrics().borrow_watched().running_state {
        Err(fatal) => fatal.to_string(),
        Ok(()) => "its core task ended".to_owned(),
    };
    actor.cast(RaftMessage::Failed(reason)).ok();
}
