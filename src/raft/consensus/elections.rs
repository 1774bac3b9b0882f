//! Keeps a new election from interrupting one that is waiting for slow disks. Also ends a leadership transfer
//! that has failed.
//!
//! An election needs three disk syncs in a row before the winner's first heartbeat. On slow disks, openraft's
//! timers would start the next election meanwhile. So after a node has saved a vote, it neither requests nor
//! grants pre-votes for a while. That pause is up to `SYNCS_AFTER_VOTE_COUNT` times as long as the save took,
//! so on a fast disk it ends long before any timer fires.
//!
//! # Invariants
//!
//! Only openraft counts votes. Nothing here can elect a node.

use std::sync::Mutex;
use std::time::Duration;

use aspen_model::NodeId;
use aspen_store::mutex::lock;
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};
use aspen_store::types::{TypeConfig, Vote};
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use tokio::time::Instant;

use super::ballots::Ballots;
use super::timings::{RaftTimings, SYNC_TOLERATED};
use crate::RaftHandle;

/// How many more syncs an election may need after this node has synced its vote: two on another voter whose
/// disk is busy, and then one on the winner.
const SYNCS_AFTER_VOTE_COUNT: u32 = 3;

/// A node ID that no member has. A leader votes for it in order to step down after a failed leadership
/// transfer. Such a vote ranks below a vote for any real candidate in the same term.
const NO_CANDIDATE: NodeId = NodeId(0);

/// Tracks the election or the leadership transfer in which this node currently takes part.
#[derive(Debug, Default)]
pub struct Elections(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    saved: Option<Vote>,
    is_saving: bool,
    in_progress_until: Option<Instant>,
    voted_at: Option<Instant>,
    last_duration: Duration,
    /// The leadership transfer that this node began as the leader, and when it began.
    transfer: Option<(TransferLeaderRequest<TypeConfig>, Instant)>,
    ballots: Ballots,
}

impl Elections {
    pub(super) fn note_saving(&self) {
        lock(&self.0).is_saving = true;
    }

    pub(super) fn note_saved(&self, vote: Vote, took: Duration) {
        let mut state = lock(&self.0);
        state.is_saving = false;
        let until = Instant::now() + took.min(SYNC_TOLERATED) * SYNCS_AFTER_VOTE_COUNT;
        state.in_progress_until = state.in_progress_until.max(Some(until));
        state.saved = Some(vote);
        let voted_at = state.voted_at.replace(Instant::now() - took);
        state.last_duration = voted_at.map_or(took, |at| at.elapsed());
        state.ballots.note_saved(&vote, took);
    }

    /// Whether the election in which this node last voted may still be waiting for disks.
    pub(super) fn is_in_progress(&self) -> bool {
        lock(&self.0).in_progress_until.is_some_and(|until| Instant::now() < until)
    }

    /// If this node is the leader, how long its election took. That time includes a disk sync on a majority
    /// of the voters, so it indicates how slow their disks are.
    pub(super) fn last_duration(&self) -> Duration {
        lock(&self.0).last_duration
    }

    /// Whether this node is still campaigning with `vote`, so that answers to its vote request are worth
    /// waiting for. That is the case while `vote` is the last vote that it saved.
    pub(super) fn awaits(&self, vote: &Vote) -> bool {
        #[cfg(madsim)]
        if planted::has(Bug::SlowVoteAbandoned) {
            return false;
        }
        lock(&self.0).saved.as_ref() == Some(vote)
    }

    pub(super) fn with_ballots(&self, note: impl FnOnce(&mut Ballots)) {
        note(&mut lock(&self.0).ballots);
    }

    /// Logs a warning with the voters' answers if this node has been campaigning without success for
    /// `quorum_lost_after_ms`. `last_heard` is the time since the last message from a leader.
    pub fn log_failures(&self, timings: &RaftTimings, last_heard: Option<Duration>) {
        if self.is_in_progress() || lock(&self.0).is_saving {
            return;
        }
        let after = Duration::from_millis(timings.quorum_lost_after_ms());
        if let Some(causes) = lock(&self.0).ballots.lasting_failure(after, last_heard, Instant::now()) {
            tracing::warn!(
                "elections fail on this node: {causes}. A leader needs a majority of the voters; run `aspen doctor` to see which of them reach each other"
            );
        }
    }

    pub(super) fn note_transfer(&self, request: &TransferLeaderRequest<TypeConfig>) {
        let transfer = &mut lock(&self.0).transfer;
        if transfer.as_ref().is_none_or(|(earlier, _)| earlier.from_leader() < request.from_leader()) {
            *transfer = Some((request.clone(), Instant::now()));
        }
    }

    /// Whether this node's `pre_vote` would compete with the node to which it is transferring leadership.
    /// That is so if both try to win the same term. The other node may still be syncing its vote.
    pub(super) fn competes_with_transfer(&self, pre_vote: &Vote) -> bool {
        let term =
            lock(&self.0).transfer.as_ref().map(|(transfer, _)| transfer.from_leader().leader_id().term + 1);
        term == Some(pre_vote.leader_id().term)
    }

    /// Steps down if the target of a leadership transfer has not taken over within `quorum_lost_after_ms`, so
    /// that this node can be elected again.
    ///
    /// On its own, openraft ends a failed transfer by making this node campaign after one election timeout.
    /// That is too early for a target with a slow disk. It also never happens if this node must not campaign,
    /// for example because its disk is full.
    pub async fn end_failed_transfer(&self, raft: &RaftHandle, timings: &RaftTimings) {
        #[cfg(madsim)]
        if planted::has(Bug::TransferNeverEnds) {
            return;
        }
        let timeout_ms = timings.quorum_lost_after_ms();
        let due =
            lock(&self.0).transfer.take_if(|(_, began)| began.elapsed() >= Duration::from_millis(timeout_ms));
        let Some((transfer, _)) = due else { return };
        let step_down = VoteRequest {
            vote: Vote::new(transfer.from_leader().leader_id().term + 1, NO_CANDIDATE),
            last_log_id: transfer.last_log_id().copied(),
            leadership_transfer_from: Some(*transfer.from_leader()),
        };
        // Step down by granting a vote for a nonexistent candidate in the next term. Raft refuses that vote
        // if the transfer has already led to an election.
        if raft.vote(step_down).await.is_ok_and(|response| response.vote_granted) {
            tracing::warn!(
                "node {} did not take over the leadership within {timeout_ms} ms: this node steps down for a new election",
                transfer.to_node_id()
            );
        }
    }
}
