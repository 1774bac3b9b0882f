//! Submits the leader's writes to Raft in batches.
//!
//! Whatever its size, a batch costs each member a message, an fsync and a dozen wake-ups. So writes that
//! arrive while a batch is in flight are collected into the next batch. If no batch is in flight, a write is
//! submitted at once.
//!
//! # Invariants
//!
//! A queued write stays in memory even if its caller gives up. Two limits bound that memory: the bytes of
//! queued writes that are not in the log yet, and the number of unapplied log entries. A write beyond these
//! limits waits in its caller's task, and is dropped if the caller gives up.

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

use crate::replica::Replica;

/// The most writes in one batch, and in the queue for the next one.
const BATCH_MAX_COUNT: usize = 1_024;

/// The longest time that a batch waits for the previous batch to be applied. Over slow links or disks this
/// time runs out, so several batches are in flight at once.
const PREVIOUS_BATCH_WAIT_MS: u64 = 4;

/// How often `await_room` checks whether the backlog of unapplied entries has shrunk, or this node has lost
/// the leadership.
const BACKLOG_CHECK_INTERVAL_MS: u64 = 10;

const _: () =
    assert!(((limits::CLIENT_REQUESTS_MAX_COUNT + 2 * BATCH_MAX_COUNT) as u64) < UNAPPLIED_MAX_ENTRIES);

type Responder = WriteResponderOf<TypeConfig>;
type Queued = (Proposal, Responder, OwnedSemaphorePermit);

/// The queue of writes that wait to be handed to Raft in the next batch.
pub(super) struct Proposals {
    queue: mpsc::Sender<Queued>,
    /// Limits the bytes of queued writes. A write holds one permit for each of its bytes until it is in the
    /// log. A write larger than `max_bytes` holds all permits.
    memory: Arc<Semaphore>,
    max_bytes: usize,
}

impl Proposals {
    /// Creates the queue, and spawns the task that submits its writes to Raft. The task ends when the
    /// returned `Proposals` is dropped.
    pub(super) fn start(Replica { raft, reader, consensus, .. }: &Replica, sizes: &MemorySizes) -> Self {
        let (queue, queued) = mpsc::channel(BATCH_MAX_COUNT);
        let unapplied_max_count = (sizes.requests_count + BATCH_MAX_COUNT) as u64;
        let notifier = consensus.commit_notifier.clone();
        consensus.alarm.spawn(run(queued, raft.clone(), reader.clone(), notifier, unapplied_max_count));
        let max_bytes = sizes.log_batch_bytes;
        Self { queue, memory: Arc::new(Semaphore::new(max_bytes)), max_bytes }
    }

    /// Waits for room in the queue, and adds a write. Returns `None` if Raft has stopped.
    async fn enqueue(&self, proposal: Proposal, responder: Responder) -> Option<()> {
        let bytes = u32::try_from(proposal.0.len().min(self.max_bytes)).expect("a batch has some megabytes");
        let memory = self.memory.clone().acquire_many_owned(bytes).await.ok()?;
        self.queue.send((proposal, responder, memory)).await.ok()
    }

    /// Queues a write without waiting for Raft's answer. The caller's next write is logged after it. Returns
    /// `None` if Raft has stopped.
    pub(super) async fn write_unanswered(&self, proposal: Proposal) -> Option<()> {
        let (responder, completed) = ProgressResponder::complete_only();
        self.enqueue(proposal, responder).await?;
        // Keep the receiver alive until Raft answers, because openraft logs a warning if an answer has no
        // receiver.
        tokio::spawn(async move { completed.await.is_ok() });
        Some(())
    }

    /// Proposes a write and returns Raft's answer, or `None` if Raft has stopped without answering. `grant`
    /// is a lock guard that holds back the revocation of expired leases. It is kept until Raft answers.
    pub(super) async fn write(
        &self,
        proposal: Proposal,
        grant: Option<OwnedRwLockReadGuard<()>>,
    ) -> Option<ClientWriteResult<TypeConfig>> {
        let (responder, completed) = ProgressResponder::complete_only();
        self.enqueue(proposal, responder).await?;
        let Some(grant) = grant else { return completed.await.ok() };
        // Move `grant` into a separate task, so that it is held until Raft answers even if the caller stops
        // waiting. The entry stays in the log in that case.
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
    // The expected log index of the last proposal. It is exact if Raft has logged every proposal and no other
    // entries.
    let mut proposed_index = 0;
    while queue.recv_many(&mut batch, BATCH_MAX_COUNT).await > 0 {
        // Followers usually learn of a commit from the next append. After an idle period, another append is
        // unlikely to follow soon. So send a separate commit notification, to keep watches on the followers
        // from being delayed.
        if idle_since.elapsed() > commit_notify::NOTIFICATION_DELAY {
            notifier.expect_reader();
        }
        // Estimate the batch's last log index, to wait below until it is applied. The estimate is too low if
        // other entries are in flight, which only ends that wait early.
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

/// Applies backpressure: waits until all earlier proposals are in the log, and fewer than `max_count` log
/// entries are unapplied. If this node no longer leads, the second condition is skipped, because Raft refuses
/// its proposals anyway. Returns the log's last index, or `None` if Raft has stopped.
async fn await_room(raft: &RaftHandle, reader: &StateReader, max_count: u64) -> Option<u64> {
    loop {
        // Raft handles its messages in order, and pauses while the log's write queue is full. So Raft answers
        // this query only after the log has accepted all earlier proposals.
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
