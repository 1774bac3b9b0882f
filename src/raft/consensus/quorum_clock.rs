//! Tracks when a majority of the voters last accepted this node as their leader.
//!
//! openraft tracks such a time too, but Aspen cannot use it, for two reasons:
//!
//! - openraft does not see the heartbeats that confirm a read (`read_quorum.rs`).
//! - A new leader answers some of its own first append requests locally, without asking the voter
//!   (`voter_logs.rs`). openraft counts those made-up replies as real.
//!
//! # Invariants
//!
//! The recorded time is never later than the real confirmation, because it is taken before a request leaves
//! this node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use aspen_model::NodeId;
use aspen_store::mutex::lock;
use aspen_store::types::Vote;

use super::observe::Metrics;

/// Tracks when each other node last accepted this node as its leader, and derives when a majority last did.
#[derive(Debug, Default)]
pub struct QuorumClock {
    accepted: Mutex<BTreeMap<NodeId, Accepted>>,
}

/// The vote, send time and round trip of the latest request for which a peer accepted this node as its
/// leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Accepted {
    pub(super) vote: Vote,
    pub(super) sent_at: Instant,
    /// The time from `sent_at` until the reply arrived.
    pub(super) took: Duration,
}

/// A node that has accepted no request for this long counts as unresponsive.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);

impl QuorumClock {
    /// The latest time at which a majority of the voters is known to have accepted this node as their leader.
    /// It is `None` if this node is not the leader, or no majority has answered it yet.
    pub fn confirmed_at(&self, metrics: &Metrics) -> Option<Instant> {
        let now = Instant::now();
        let accepted = lock(&self.accepted);
        if metrics.vote.leader_id().node_id != metrics.id {
            return None;
        }
        let last_of = |voter: &NodeId| {
            if *voter == metrics.id {
                return Some(now);
            }
            let last = accepted.get(voter)?;
            (last.vote.leader_id() == metrics.vote.leader_id()).then_some(last.sent_at)
        };
        // While the membership changes, both a majority of the old voters and a majority of the new voters
        // are needed.
        let majorities = metrics.membership_config.membership().get_joint_config().iter().map(|voters| {
            let mut times: Vec<Option<Instant>> = voters.iter().map(last_of).collect();
            times.sort_unstable();
            times.reverse();
            times.get(voters.len() / 2).copied().flatten()
        });
        majorities.min().flatten()
    }

    /// Sorts nodes by their last round trip, with unresponsive nodes last. Also returns the first node's
    /// round trip, or zero if no node is responsive.
    pub(crate) fn fastest_first(&self, mut nodes: Vec<NodeId>) -> (VecDeque<NodeId>, Duration) {
        let accepted = lock(&self.accepted);
        let expected = |node: &NodeId| match accepted.get(node) {
            Some(last) if last.sent_at.elapsed() < UNRESPONSIVE_AFTER => last.took,
            _ => Duration::MAX,
        };
        nodes.sort_by_cached_key(expected);
        let first = nodes.first().map_or(Duration::ZERO, expected);
        (nodes.into(), if first == Duration::MAX { Duration::ZERO } else { first })
    }

    /// Whether `node` has accepted a request that this leader sent within the last `UNRESPONSIVE_AFTER`.
    pub fn is_responsive(&self, node: NodeId) -> bool {
        self.has_answered_within(node, UNRESPONSIVE_AFTER)
    }

    /// Whether `node` has accepted a request that this leader sent less than `time` ago.
    pub(super) fn has_answered_within(&self, node: NodeId, time: Duration) -> bool {
        lock(&self.accepted).get(&node).is_some_and(|last| last.sent_at.elapsed() < time)
    }

    pub(super) fn note(&self, by: NodeId, accepted: Accepted) {
        debug_assert!(
            accepted.took <= accepted.sent_at.elapsed(),
            "a confirmation is dated before its round trip"
        );
        let mut all = lock(&self.accepted);
        let is_newer = |last: &Accepted| last.vote < accepted.vote || last.sent_at < accepted.sent_at;
        if all.get(&by).is_none_or(is_newer) {
            all.insert(by, accepted);
        }
    }

    /// Forgets the nodes that are no longer members.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        lock(&self.accepted).retain(|node_id, _| is_member(*node_id));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aspen_model::NodeInfo;
    use std::collections::BTreeSet;

    use aspen_store::types::StoredMembership;

    use super::*;

    /// Node 1 leads in a term, among these sets of voters.
    fn leader_in(term: u64, voters: &[&[u64]]) -> Metrics {
        let mut metrics = Metrics::new_initial(NodeId(1));
        metrics.vote = Vote::new_committed(term, NodeId(1));
        let sets: Vec<BTreeSet<NodeId>> =
            voters.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
        let all: BTreeMap<_, _> = sets.iter().flatten().map(|id| (*id, NodeInfo::default())).collect();
        let membership = openraft::Membership::new(sets, all).unwrap();
        metrics.membership_config = Arc::new(StoredMembership::new(None, membership));
        metrics
    }

    #[test]
    fn leader_is_confirmed_at_the_latest_time_that_a_majority_has_reached() {
        // The leader follows itself now, which is after all answers.
        let start = Instant::now().checked_sub(Duration::from_secs(10)).expect("the machine runs for longer");
        let after = |seconds| start + Duration::from_secs(seconds);
        let clock = QuorumClock::default();
        let accept = |by, term, seconds| {
            let vote = Vote::new_committed(term, NodeId(1));
            clock.note(NodeId(by), Accepted { vote, sent_at: after(seconds), took: Duration::ZERO });
        };
        let five = leader_in(1, &[&[1, 2, 3, 4, 5]]);
        assert_eq!(clock.confirmed_at(&five), None);
        accept(2, 1, 3);
        assert_eq!(clock.confirmed_at(&five), None, "two of five are no majority");
        accept(3, 1, 1);
        assert_eq!(clock.confirmed_at(&five), Some(after(1)));
        accept(3, 1, 0);
        assert_eq!(clock.confirmed_at(&five), Some(after(1)), "time does not go back");
        accept(4, 1, 2);
        assert_eq!(clock.confirmed_at(&five), Some(after(2)));

        let joint = leader_in(1, &[&[1, 2, 3], &[1, 5, 6]]);
        assert_eq!(clock.confirmed_at(&joint), None, "no majority of the new voters");
        accept(6, 1, 1);
        assert_eq!(clock.confirmed_at(&joint), Some(after(1)));
        assert_eq!(
            clock.confirmed_at(&leader_in(2, &[&[1, 2, 3]])),
            None,
            "nobody has followed it in this term"
        );
        accept(2, 2, 0);
        assert_eq!(clock.confirmed_at(&leader_in(2, &[&[1, 2, 3]])), Some(start));
        assert!(clock.confirmed_at(&leader_in(3, &[&[1]])) >= Some(start), "it follows itself");
    }

    #[test]
    fn removed_member_is_forgotten() {
        let clock = QuorumClock::default();
        let vote = Vote::new_committed(1, NodeId(1));
        for by in [2, 3] {
            clock.note(NodeId(by), Accepted { vote, sent_at: Instant::now(), took: Duration::ZERO });
        }
        clock.retain(|node_id| node_id != NodeId(2));
        assert_eq!([2, 3].map(|id| clock.has_answered_within(NodeId(id), Duration::MAX)), [false, true]);
    }
}
