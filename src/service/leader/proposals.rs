//! Hands the leader's writes to Raft in batches.
//!
//! A batch costs each member a message, a sync and a dozen wake-ups, whatever its size. Writes that arrive
//! while a batch is in flight therefore go together in the next one. A write that finds the leader idle does
//! not wait.

use std::sync::Arc;
use std::time::Duration;

use aspen_raft::RaftHandle;
use aspen_raft::consensus::commit_notify::{self, CommitNotify};
use aspen_store::state::StateReader;
use aspen_store::types::{Proposal, TypeConfig};
use openraft::alias::WriteResponderOf;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{OwnedRwLockReadGuard, mpsc};
use tokio::time::Instant;

/// The most writes in one batch, and in the queue for the next one.
const BATCH_MAX_COUNT: usize = 1_024;

/// Longest wait for the previous batch. Over slow links or disks, several batches are in flight at a time.
const PREVIOUS_BATCH_WAIT_MS: u64 = 4;

type Queued = (Proposal, WriteResponderOf<TypeConfig>);

/// The queue of writes that wait to be handed to Raft in the next batch.
pub(super) struct Proposals(mpsc::Sender<Queued>);

impl Proposals {
    /// Starts the task that empties the queue. The task ends when this is dropped.
    pub(super) fn start(raft: RaftHandle, reader: StateReader, notifier: Arc<CommitNotify>) -> Self {
        let (sender, queue) = mpsc::channel(BATCH_MAX_COUNT);
        tokio::spawn(run(queue, raft, reader, notifier));
        Self(sender)
    }

    /// Queues a write without waiting for Raft's answer. The caller's next write is logged after it. Returns `None` if Raft has stopped.
    pub(super) async fn write_unanswered(&self, proposal: Proposal) -> Option<()> {
        let (responder, completed) = ProgressResponder::complete_only();
        self.0.send((proposal, responder)).await.ok()?;
        // openraft warns of an answer that has no receiver.
        tokio::spawn(async move { completed.await.is_ok() });
        Some(())
    }

    /// Proposes a write and returns Raft's answer; none if Raft stopped without one. `grant` is held until then.
    pub(super) async fn write(
        &self,
        proposal: Proposal,
        grant: Option<OwnedRwLockReadGuard<()>>,
    ) -> Option<ClientWriteResult<TypeConfig>> {
        let (responder, completed) = ProgressResponder::complete_only();
        self.0.send((proposal, responder)).await.ok()?;
        let Some(grant) = grant else { return completed.await.ok() };
        // A separate task holds the guard, because the entry stays in the log if the caller stops waiting.
        let answer = tokio::spawn(async move {
            let _grant = grant;
            completed.await.ok()
        });
        answer.await.ok()?
    }
}

async fn run(
    mut queue: mpsc::Receiver<Queued>,
    raft: RaftHandle,
    reader: StateReader,
    notifier: Arc<CommitNotify>,
) {
    let (mut batch, mut idle_since) = (Vec::new(), Instant::now());
    while queue.recv_many(&mut batch, BATCH_MAX_COUNT).await > 0 {
        // If the queue was idle, no further append is likely to carry this commit soon, so the followers' watches need a notification.
        if idle_since.elapsed() > commit_notify::NOTIFICATION_DELAY {
            notifier.expect_reader();
        }
        // This is the batch's last index unless other entries are in flight. A lower one only ends the wait
        // early.
        let last_index = reader.applied_index().unwrap_or(0) + batch.len() as u64;
        for (proposal, responder) in batch.drain(..) {
            if raft.write(proposal).responder(responder).await.is_err() {
                return;
            }
        }
        tokio::time::timeout(Duration::from_millis(PREVIOUS_BATCH_WAIT_MS), reader.applied(last_index))
            .await
            .ok();
        if queue.is_empty() {
            notifier.send_to_readers();
        }
        idle_since = Instant::now();
    }
}
