//! Hands the leader's writes to Raft in batches.
//!
//! A batch costs each member a message, a sync and a dozen wake-ups, whatever its size. Writes that arrive
//! while a batch is in flight therefore go together in the next one. A write that finds the leader idle does
//! not wait.
//!
//! # Invariants
//! A write stays in memory after its caller has gone, once it is queued. So the queued writes that the log has not taken have a limit in
//! bytes, and the entries that are not applied have one in number. Further writes wait with their callers, and end with them.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::limits;
use aspen_raft::RaftHandle;
use aspen_raft::consensus::commit_notify::{self, CommitNotify};
use aspen_raft::consensus::inbound::UNAPPLIED_MAX_ENTRIES;
use aspen_store::memory::MemorySizes;
use aspen_store::state::StateReader;
use aspen_store::types::{LogId, Proposal, TypeConfig};
use openraft::ServerState;
use openraft::alias::WriteResponderOf;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{OwnedRwLockReadGuard, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

/// The most writes in one batch, and in the queue for the next one.
const BATCH_MAX_COUNT: usize = 1_024;

/// Longest wait for the previous batch. Over slow links or disks, several batches are in flight at a time.
const PREVIOUS_BATCH_WAIT_MS: u64 = 4;

/// Pause between two checks whether the backlog of entries has shrunk, or this node has lost the leadership.
const BACKLOG_CHECK_INTERVAL_MS: u64 = 10;

const _: () =
    assert!(((limits::CLIENT_REQUESTS_MAX_COUNT + 2 * BATCH_MAX_COUNT) as u64) < UNAPPLIED_MAX_ENTRIES);

type Responder = WriteResponderOf<TypeConfig>;
type Queued = (Proposal, Responder, OwnedSemaphorePermit);

/// The queue of writes that wait to be handed to Raft in the next batch.
pub(super) struct Proposals {
    queue: mpsc::Sender<Queued>,
    /// A write holds a permit for each of its bytes until the log has taken it. One that exceeds `max_bytes` holds all permits.
    memory: Arc<Semaphore>,
    max_bytes: usize,
}

impl Proposals {
    /// Starts the task that empties the queue. The task ends when this is dropped.
    pub(super) fn start(
        raft: RaftHandle,
        reader: StateReader,
        notifier: Arc<CommitNotify>,
        sizes: &MemorySizes,
    ) -> Self {
        let (queue, queued) = mpsc::channel(BATCH_MAX_COUNT);
        let unapplied_max_count = (sizes.requests_count + BATCH_MAX_COUNT) as u64;
        tokio::spawn(run(queued, raft, reader, notifier, unapplied_max_count));
        let max_bytes = sizes.log_batch_bytes;
        Self { queue, memory: Arc::new(Semaphore::new(max_bytes)), max_bytes }
    }

    /// Waits for room in the queue, and adds a write. Returns `None` if Raft has stopped.
    async fn enqueue(&self, proposal: Proposal, responder: Responder) -> Option<()> {
        let bytes = u32::try_from(proposal.0.len().min(self.max_bytes)).expect("a batch has some megabytes");
        let memory = self.memory.clone().acquire_many_owned(bytes).await.ok()?;
        self.queue.send((proposal, responder, memory)).await.ok()
    }

    /// Queues a write without waiting for Raft's answer. The caller's next write is logged after it. Returns `None` if Raft has stopped.
    pub(super) async fn write_unanswered(&self, proposal: Proposal) -> Option<()> {
        let (responder, completed) = ProgressResponder::complete_only();
        self.enqueue(proposal, responder).await?;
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
        self.enqueue(proposal, responder).await?;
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
    unapplied_max_count: u64,
) {
    let mut batch = Vec::new();
    let mut idle_since = Instant::now();
    let mut memory = Vec::new();
    // The index of the last proposal, if Raft has logged all of them and nothing else.
    let mut proposed_index = 0;
    while queue.recv_many(&mut batch, BATCH_MAX_COUNT).await > 0 {
        // If the queue was idle, no further append is likely to carry this commit soon, so the followers' watches need a notification.
        if idle_since.elapsed() > commit_notify::NOTIFICATION_DELAY {
            notifier.expect_reader();
        }
        // This is the batch's last index unless other entries are in flight. A lower one only ends the wait
        // early.
        let applied_index = reader.applied_index().unwrap_or(0);
        let last_index = applied_index + batch.len() as u64;
        proposed_index = proposed_index.max(applied_index) + batch.len() as u64;
        for (proposal, responder, permit) in batch.drain(..) {
            memory.push(permit);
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
        if reader.applied_index() < Some(proposed_index) {
            let Some(logged_index) = await_room(&raft, &reader, unapplied_max_count).await else { return };
            proposed_index = logged_index;
        }
        memory.clear();
        idle_since = Instant::now();
    }
}

/// Waits until the log has taken all earlier proposals, and fewer than `max_count` of its entries are not applied. A node that no longer
/// leads does not wait for the latter, because Raft refuses its proposals. Returns the log's last index, or `None` if Raft has stopped.
async fn await_room(raft: &RaftHandle, reader: &StateReader, max_count: u64) -> Option<u64> {
    loop {
        // Raft takes its messages in order, and none while its log's queue is full.
        let state =
            raft.with_raft_state(|state| (state.log_ids.last().map(LogId::index), state.server_state));
        let (last_index, role) = state.await.ok()?;
        let last_index = last_index.unwrap_or(0);
        if role != ServerState::Leader || last_index < reader.applied_index().unwrap_or(0) + max_count {
            return Some(last_index);
        }
        tokio::time::sleep(Duration::from_millis(BACKLOG_CHECK_INTERVAL_MS)).await;
    }
}
