//! Pauses the heartbeats of a leader that gets no answers from a majority of the voters, so that another
//! leader can be elected.
//!
//! A follower that still hears such a leader never starts an election, even if that follower could reach a
//! majority. openraft has its own setting for this, `quorum_loss_probe_interval`, but it is too strict. It
//! waits only one election timeout, counted from when the last answered request was sent. A single slow disk
//! write on a majority of the voters would then depose the leader.
//!
//! # Invariants
//!
//! A leader never pauses its heartbeats while a majority answers within `quorum_timeout`. After that timeout,
//! it alternates between pausing and sending them. Each phase lasts `SILENCE_ELECTION_TIMEOUTS` election
//! timeouts.

use std::time::Duration;

use aspen_store::types::TypeConfig;
use openraft::alias::InstantOf;
use openraft::{Instant, ServerState};

use super::observe;
use super::state::ConsensusState;
use super::timings::{RaftTimings, SYNC_TOLERATED};
use crate::RaftHandle;

/// How long a leader that has lost its majority pauses its heartbeats, in election timeouts. The pause must
/// be long enough for the followers to elect a new leader. They need up to two timeouts to start an election,
/// and one more for each retry.
const SILENCE_ELECTION_TIMEOUTS: u32 = 5;

/// How many disk syncs a follower may need before it can answer a new leader promptly. One may already be in
/// progress, and the leader's vote, a log truncation and an append take one each. A new leader allows extra
/// time for these syncs before it gives up on a majority and pauses its heartbeats.
const SYNCS_BEFORE_FIRST_ANSWER_COUNT: u32 = 4;

/// Decides whether this node, as leader, keeps sending heartbeats. A leader that no majority answers pauses
/// them, so that its followers can elect another leader.
#[derive(Debug, Default)]
pub struct CheckQuorum {
    /// The term in which this node is the leader, and when it was first seen to lead in that term. It is
    /// `None` if the node does not lead, or is the only voter.
    elected: Option<(u64, InstantOf<TypeConfig>)>,
    /// The last term in which this node was an established leader: a majority had confirmed it within the
    /// leader lease, which is the maximum election timeout.
    established: Option<u64>,
}

impl CheckQuorum {
    /// Whether this node, if it leads, should send a heartbeat now. It must be called once per heartbeat
    /// interval.
    pub fn allows_heartbeat(
        &mut self,
        raft: &RaftHandle,
        consensus: &ConsensusState,
        timings: &RaftTimings,
    ) -> bool {
        let (term, answered) = observe::with_metrics(raft, |metrics| {
            let needs_others = metrics.membership_config.voter_ids().any(|voter| voter != metrics.id);
            let leads = metrics.state == ServerState::Leader && needs_others;
            let answered = metrics.last_quorum_acked.as_ref().map(|at| Instant::elapsed(&**at));
            let lease = Duration::from_millis(timings.election_timeout_max_ms);
            if leads && consensus.quorum.confirmed_at(metrics).is_some_and(|at| at.elapsed() < lease) {
                self.established = Some(metrics.current_term);
            }
            (leads.then_some(metrics.current_term), answered)
        });
        self.elected = term.map(|term| match self.elected {
            Some((of, since)) if of == term => (term, since),
            _ => (term, Instant::now()),
        });
        let unanswered = self.elected.map(|(_, since)| {
            let since = Instant::elapsed(&since);
            if self.established != term {
                let sync = consensus.elections.last_duration().min(SYNC_TOLERATED);
                return since.saturating_sub(sync * SYNCS_BEFORE_FIRST_ANSWER_COUNT);
            }
            answered.map_or(since, |answered| answered.min(since))
        });
        unanswered.is_none_or(|unanswered| sends_heartbeats(unanswered, timings))
    }
}

/// How long a leader keeps sending heartbeats without an answer from a majority.
fn quorum_timeout(timings: &RaftTimings) -> Duration {
    Duration::from_millis(timings.election_timeout_max_ms + 2 * timings.heartbeat_interval_ms)
}

/// Whether a leader should send heartbeats, given that no majority has answered it for the duration
/// `unanswered`. It is true until `quorum_timeout`. After that, pausing and sending alternate in phases of
/// `SILENCE_ELECTION_TIMEOUTS` election timeouts.
fn sends_heartbeats(unanswered: Duration, timings: &RaftTimings) -> bool {
    #[cfg(madsim)]
    if aspen_store::testing::planted::has(aspen_store::testing::planted::Bug::LeadsWithoutQuorum) {
        return true;
    }
    let silence = Duration::from_millis(timings.election_timeout_max_ms) * SILENCE_ELECTION_TIMEOUTS;
    let Some(late) = unanswered.checked_sub(quorum_timeout(timings)) else { return true };
    (late.as_millis() / silence.as_millis()) % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_is_silent_and_tries_again_in_turn_once_nobody_answers() {
        let timings = RaftTimings {
            heartbeat_interval_ms: 200,
            election_timeout_min_ms: 500,
            election_timeout_max_ms: 800,
            version_raised_after_ms: Some(0),
        };
        let after = |ms| sends_heartbeats(Duration::from_millis(ms), &timings);
        assert!(after(0) && after(1_100), "one slow write is no lost majority");
        assert!(!after(1_200) && !after(5_199));
        assert!(after(5_200) && after(9_199));
        assert!(!after(9_200));
    }
}
