//! Triggers heartbeats and elections with timings that openraft's settings cannot express.
//!
//! openraft has a single setting for both the interval and the timeout of heartbeats. It also campaigns late:
//! a whole election timeout after the leader's lease has ended. The lease is the time after a leader's last
//! message in which a follower refuses to vote for others.
//!
//! This module sends heartbeats at an interval that is shorter than their timeout. It lets a follower
//! campaign as soon as the lease ends, if the leader's messages have been arriving steadily. If they have had
//! long gaps, the follower waits longer, but no longer than openraft would.
//!
//! # Invariants
//! An election that this module starts begins with a pre-vote, so it succeeds only if a majority has not
//! heard the leader for the length of a lease.

use std::sync::{Arc, Weak};
use std::time::Duration;

use aspen_raft::consensus::check_quorum::CheckQuorum;
use aspen_raft::consensus::observe;
use aspen_raft::consensus::timings::RaftTimings;
use futures::future::BoxFuture;
use openraft::ServerState;

use crate::leader::view;
use crate::replica::Replica;

/// A follower's election timeout is this multiple of the longest recent gap between the leader's messages.
/// `election_timeout` keeps the result between a lower and an upper limit.
const GAPS_UNTIL_ELECTION: u32 = 3;

/// A node derives its election timeout from the gaps between the leader's messages, but only after measuring
/// them for this many heartbeat intervals. Until then it uses openraft's timeout.
const HEARTBEATS_OBSERVED_MIN_COUNT: u32 = 50;

/// The number of pre-vote attempts per heartbeat interval. Retries are needed because each voter refuses
/// pre-votes for a fixed time (the leader's lease) after it last heard the leader. That time ends at a
/// different moment on each voter.
const PRE_VOTES_PER_HEARTBEAT: u32 = 4;

/// Sends heartbeats while this node leads and reaches a majority. It also ends leadership transfers that have
/// timed out, and logs why elections keep failing. Runs until the replica is dropped.
pub(super) async fn send_heartbeats(replica: Weak<Replica>) {
    let take_over = |replica: Arc<Replica>| {
        replica.raft.runtime_config().heartbeat(false);
        replica.timings
    };
    let Some(timings) = replica.upgrade().map(take_over) else { return };
    let mut ticks = aspen_raft::ticks::every(Duration::from_millis(timings.heartbeat_interval_ms));
    let mut check_quorum = CheckQuorum::default();
    loop {
        ticks.tick().await;
        let Some(replica) = replica.upgrade() else { return };
        let Replica { raft, timings, consensus, .. } = &*replica;
        let leads = observe::with_metrics(raft, |metrics| metrics.state == ServerState::Leader);
        let beats = check_quorum.allows_heartbeat(raft, consensus, timings) && leads;
        view::renew(&replica).await;
        if beats {
            // Ignore an error. It means that Raft has stopped, which the Raft actor reports.
            raft.trigger().heartbeat().await.ok();
        }
        if leads {
            consensus.elections.end_failed_transfer(raft, timings).await;
        }
        consensus
            .elections
            .log_failures(timings, if leads { Some(Duration::ZERO) } else { consensus.last_heard() });
    }
}

/// Starts an election when the leader becomes unresponsive, if this node is a follower that may campaign.
/// Runs until the returned future is dropped.
pub fn campaign(replica: Arc<Replica>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Replica { raft, timings, consensus, .. } = &*replica;
        let interval = Duration::from_millis(timings.heartbeat_interval_ms);
        let started_at = tokio::time::Instant::now();
        loop {
            let (unheard, timeout) = match consensus.last_heard() {
                Some(unheard) => (
                    unheard,
                    election_timeout(
                        timings,
                        consensus.longest_gap(interval * HEARTBEATS_OBSERVED_MIN_COUNT),
                    ),
                ),
                // No leader has been heard since startup, so wait for a full leader lease, the time in which
                // openraft grants no votes after hearing a leader. At startup, openraft restarts that lease
                // for the last leader, even if that leader is dead.
                None => (started_at.elapsed(), Duration::from_millis(timings.election_timeout_max_ms)),
            };
            let pause = match unheard {
                _ if unheard < timeout => timeout - unheard,
                _ if unheard < openraft_timeout(timings) => {
                    // Campaign only if this node follows an elected leader. In openraft's terms, its vote is
                    // then committed. An uncommitted vote means that an election is in progress, and a new
                    // election would abort it. Ask Raft directly, because its metrics do not show a vote that
                    // is still being written to disk.
                    let follows = raft.with_raft_state(|state| {
                        state.server_state == ServerState::Follower && state.vote_ref().is_committed()
                    });
                    let follows = follows.await.unwrap_or(false);
                    if follows && consensus.gate.may_campaign() {
                        let with_pre_vote = true;
                        raft.trigger().elect(with_pre_vote).await.ok();
                    }
                    interval / PRE_VOTES_PER_HEARTBEAT
                }
                _ => {
                    aspen_raft::ticks::pause(interval).await;
                    continue;
                }
            };
            tokio::time::sleep(pause).await;
        }
    })
}

/// Returns how long this node waits without a message from the leader before it campaigns. That is
/// `GAPS_UNTIL_ELECTION` times `longest_gap`, the longest recent gap between the leader's messages. It is at
/// least `election_timeout_max_ms`, and at most openraft's own timeout, which is also used if no gap is
/// known.
fn election_timeout(timings: &RaftTimings, longest_gap: Option<Duration>) -> Duration {
    let Some(longest_gap) = longest_gap else { return openraft_timeout(timings) };
    let lease = Duration::from_millis(timings.election_timeout_max_ms);
    (longest_gap * GAPS_UNTIL_ELECTION).clamp(lease, openraft_timeout(timings))
}

/// The shortest time without a message from the leader after which openraft starts an election by itself.
fn openraft_timeout(timings: &RaftTimings) -> Duration {
    Duration::from_millis(timings.election_timeout_max_ms + timings.election_timeout_min_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_election_timeout_follows_the_gaps_between_the_lease_and_the_timer_of_openraft() {
        let timings = RaftTimings {
            heartbeat_interval_ms: 200,
            election_timeout_min_ms: 500,
            election_timeout_max_ms: 800,
            version_raised_after_ms: Some(0),
        };
        let timeout_ms = |gap_ms| election_timeout(&timings, Some(Duration::from_millis(gap_ms))).as_millis();
        assert_eq!([0, 210, 400, 5_000].map(timeout_ms), [800, 800, 1_200, 1_300]);
        assert_eq!(election_timeout(&timings, None).as_millis(), 1_300);
    }
}
