//! Lets a follower far from the leader answer its clients' writes after one round trip to the leader instead
//! of two.
//!
//! The follower tags the write with a nonce, by which it recognizes the write in the log. While the leader
//! has such a write in flight, it notifies the followers of its log flushes. The follower can then commit and
//! apply the write by itself (`consensus/follower_commit.rs`). The leader still replies, and that reply is
//! used if it comes first.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::request::Op;
use aspen_model::{ClusterVersion, Request};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::state::ConsensusState;
use aspen_raft::consensus::{follower_commit, observe};
use aspen_raft::forward::{ForwardRequest, Forwarder};
use aspen_store::apply::awaited_writes::AwaitedWrite;
use aspen_store::mutex::lock;
use aspen_store::types::LogId;
use tokio::sync::mpsc;

use crate::replica::Replica;

/// The name of the metric that counts the writes that a follower has answered from its own state, without
/// waiting for the leader's reply.
pub(crate) const ANSWERED_TOTAL: &str = "aspen_raft_follower_answered_writes_total";

/// A follower counts as distant if its round trip to the leader takes at least this long. Only distant
/// followers commit their clients' writes by themselves. That needs a notification for each of the leader's
/// log flushes, which costs more than it saves on a local network.
const DISTANT_FROM: Duration = Duration::from_millis(5);

/// The number of recent round-trip times to the leader that are kept. Only the shortest is used, because the
/// other measurements may include time spent queued behind writes.
const ROUND_TRIPS_KEPT_COUNT: usize = 16;

/// The most notifications of the leader's log flushes that are queued at a follower. Further ones are
/// dropped, which only delays a commit.
const ANNOUNCEMENTS_MAX_COUNT: usize = 256;

/// The timeout for notifying a follower of a log flush. A later notification would be useless, because the
/// leader's commit notification would reach the follower at least as soon.
const ANNOUNCEMENT_TIMEOUT_MS: u64 = 200;

/// Lets a follower far from the leader commit its clients' writes by itself, which saves a round trip. It
/// holds this node's state for both roles, leader and follower.
pub(crate) struct DistantWrites {
    replica: Arc<Replica>,
    /// The most recent round-trip times to the leader, newest first.
    round_trips: Mutex<VecDeque<Duration>>,
    announcements: mpsc::Sender<LogId>,
    /// The number of writes from distant followers that this leader has in flight.
    held: Arc<AtomicUsize>,
    wake_announcer: mpsc::Sender<()>,
}

/// While this guard lives, the leader notifies the other voters of its log flushes.
pub(crate) struct Announcing<'a>(&'a AtomicUsize);

impl Drop for Announcing<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl DistantWrites {
    /// Starts two background tasks. While this node leads, one notifies the followers of its log flushes.
    /// While it follows, the other commits entries on those notifications. Both end when the returned value
    /// is dropped.
    pub(crate) fn start(replica: Arc<Replica>, forwarder: Arc<dyn Forwarder>) -> Self {
        metrics::counter!(ANSWERED_TOTAL).increment(0);
        let (announcements, heard) = mpsc::channel(ANNOUNCEMENTS_MAX_COUNT);
        replica.consensus.alarm.spawn(follower_commit::follow(replica.raft.clone(), heard));
        let (wake_announcer, woken) = mpsc::channel(1);
        let held = Arc::<AtomicUsize>::default();
        let raft = replica.raft.clone();
        let consensus = replica.consensus.clone();
        replica.consensus.alarm.spawn(announce(raft, consensus, forwarder, held.clone(), woken));
        Self { replica, round_trips: Mutex::default(), announcements, held, wake_announcer }
    }

    pub(crate) fn note_round_trip(&self, round_trip: Duration) {
        let mut round_trips = lock(&self.round_trips);
        round_trips.push_front(round_trip);
        round_trips.truncate(ROUND_TRIPS_KEPT_COUNT);
    }

    /// Registers a write so that this node can answer it as soon as it has applied it. Returns `None` unless
    /// both hold:
    ///
    /// - This node is a distant follower that can commit by itself.
    /// - The write is a put, a delete, a transaction or a lease grant. Other writes, such as permission
    ///   changes and lease revocations, affect the leader's decisions, so only the leader answers them.
    pub(crate) fn register(&self, request: &Request) -> Option<AwaitedWrite<'_>> {
        let Replica { raft, reader, .. } = &*self.replica;
        let is_eligible =
            matches!(request.op, Some(Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::LeaseGrant(_)))
                && lock(&self.round_trips).iter().min().is_some_and(|shortest| *shortest >= DISTANT_FROM)
                && observe::with_metrics(raft, |metrics| {
                    metrics.state == openraft::ServerState::Follower
                        && follower_commit::is_possible(&metrics.membership_config)
                })
                && self.replica.cluster_version().is_ok_and(|version| version >= ClusterVersion::THIRD);
        is_eligible.then(|| reader.awaited_writes().register())
    }

    /// Makes this leader notify the other voters of its log flushes, until the returned guard is dropped.
    pub(crate) fn announce(&self) -> Announcing<'_> {
        self.held.fetch_add(1, Ordering::Relaxed);
        // Wake the task that sends the notifications. Ignore a full channel, because the task then has a
        // wake-up pending already.
        self.wake_announcer.try_send(()).ok();
        Announcing(&self.held)
    }

    /// Handles the leader's notification that it has flushed its log up to `entry`. Queues it for the
    /// background task that lets this follower commit entries by itself. If the queue is full, the
    /// notification is dropped.
    pub(crate) fn leader_flushed(&self, entry: LogId) {
        self.announcements.try_send(entry).ok();
    }
}

/// The leader's task that notifies the other two voters of its log flushes, while writes from a distant
/// follower are in flight. Unresponsive voters are skipped.
///
/// The voter that did not forward the writes is notified too. Its linearizable reads must wait for every
/// entry that the leader has announced as flushed.
async fn announce(
    raft: RaftHandle,
    consensus: Arc<ConsensusState>,
    forwarder: Arc<dyn Forwarder>,
    held: Arc<AtomicUsize>,
    mut woken: mpsc::Receiver<()>,
) {
    let mut flushes = raft.watch_log_progress();
    while woken.recv().await.is_some() {
        while held.load(Ordering::Relaxed) > 0 {
            let Ok(flush) = flushes.next().await else { return };
            let decided = raft.with_raft_state(move |state| follower_commit::announcement(state, &flush?));
            let Ok(Some((flushed, mut voters))) = decided.await else { continue };
            voters.retain(|voter| consensus.quorum.is_responsive(*voter));
            if !observe::with_metrics(&raft, |metrics| consensus.announced.commits_soon(metrics, &voters)) {
                continue;
            }
            consensus.announced.record(flushed);
            for voter in voters {
                let forwarder = forwarder.clone();
                let request = ForwardRequest::LeaderFlushed(flushed);
                tokio::spawn(
                    async move { forwarder.forward(voter, request, ANNOUNCEMENT_TIMEOUT_MS).await.ok() },
                );
            }
        }
    }
}
