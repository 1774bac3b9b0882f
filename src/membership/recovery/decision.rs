//! Decides whether a member stops after it has heard that `aspen-node recover` ran on another member.
//!
//! A recovery assumes that the old cluster is lost. So the member stops unless it has evidence to the
//! contrary, such as a quorum at the time of the recovery.
//!
//! All times are by this machine's clock, and the time of the recovery is computed from its reported age. But
//! a clock without a battery stands still during a power cut, which can make a time from before the recovery
//! look later than the recovery. So a time that an earlier process stored counts only if it also agrees with
//! the recovered node's clock.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The clock skew that is tolerated when a time stored by an earlier process of this node is compared with
/// the time of a recovery. The recovered node's clock may be ahead by this much. The tolerance is safe,
/// because no operator runs `recover` this soon after a power cut.
const CLOCK_AHEAD_MAX_MS: u64 = 30_000;

/// Whether a member stops or keeps serving after `aspen-node recover` has run on another member. A decision
/// only moves forward, in the order of the variants. It is stored on disk and sent to peers, so its format
/// must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Decision {
    /// The member does not decide yet, because its cluster may just be electing a leader.
    Wait,
    /// The member asks the others before it stops, because one of them may know that the cluster was not
    /// lost.
    Ask,
    Stop,
    /// The member keeps serving, and so does every member that hears of this decision.
    Keep,
}

/// What a member knows about its cluster at the time of another member's recovery. The member decides from
/// this whether to stop.
#[derive(Clone, Copy, Default)]
pub(super) struct Evidence<'a> {
    pub recovered_at_ms: u64,
    /// The time of the recovery by the recovered node's clock.
    pub stated_at_ms: u64,
    /// Whether this process was already running at the time of the recovery.
    pub was_running: bool,
    /// The times during which this member has seen a quorum.
    pub quorum_ms: &'a [RangeInclusive<u64>],
    /// Whether this member has seen a quorum so recently that its cluster may just be electing a new leader.
    /// A successful election now would extend the last span of `quorum_ms`, instead of starting a new one.
    pub is_quorum_recent: bool,
    /// When this node last saw a new process with the recovered node's key connect as a member. A time after
    /// the recovery shows that `recover` ran on a copy of that node's data directory.
    pub original_seen_at_ms: Option<u64>,
    /// Whether `original_seen_at_ms` was recorded by this process, and not by an earlier process of this
    /// node.
    pub has_seen_original: bool,
    /// Whether this cluster has removed the recovered node.
    pub is_removed: bool,
    pub has_asked_members: bool,
}

pub(super) fn decide(before: Decision, evidence: Evidence<'_>) -> Decision {
    let Evidence { recovered_at_ms, quorum_ms, .. } = evidence;
    let fits = |stored_ms: u64| {
        evidence.was_running || evidence.stated_at_ms <= stored_ms.saturating_add(CLOCK_AHEAD_MAX_MS)
    };
    let had_quorum = quorum_ms.iter().any(|span| span.contains(&recovered_at_ms) && fits(*span.end()));
    let is_copy = evidence
        .original_seen_at_ms
        .is_some_and(|ms| ms > recovered_at_ms && (evidence.has_seen_original || fits(ms)));
    let may_be_electing =
        evidence.is_quorum_recent && quorum_ms.last().is_some_and(|span| *span.end() < recovered_at_ms);
    before.max(if had_quorum || is_copy || evidence.is_removed {
        Decision::Keep
    } else if may_be_electing {
        Decision::Wait
    } else if evidence.has_asked_members {
        Decision::Stop
    } else {
        Decision::Ask
    })
}

#[cfg(test)]
mod tests {
    use super::Decision::{Ask, Keep, Stop, Wait};
    use super::*;

    fn at(recovered_at_ms: u64) -> Evidence<'static> {
        const QUORUM_MS: &[RangeInclusive<u64>] = &[10..=20, 30..=40];
        Evidence { recovered_at_ms, quorum_ms: QUORUM_MS, has_asked_members: true, ..Evidence::default() }
    }

    #[test]
    fn only_a_cluster_without_a_quorum_at_the_recovery_stops() {
        assert_eq!([5, 15, 25, 35, 45].map(|ms| decide(Wait, at(ms))), [Stop, Keep, Stop, Keep, Stop]);
    }

    #[test]
    fn an_election_is_awaited_but_a_quorum_that_has_returned_does_not_count() {
        let recent = |ms| decide(Wait, Evidence { is_quorum_recent: true, ..at(ms) });
        assert_eq!([25, 45].map(recent), [Stop, Wait]);
    }

    #[test]
    fn the_members_are_asked_first_and_a_restart_undoes_no_decision() {
        let restarted = Evidence { has_asked_members: false, ..at(25) };
        assert_eq!([Wait, Stop, Keep].map(|before| decide(before, restarted)), [Ask, Stop, Keep]);
    }

    #[test]
    fn a_clock_that_stood_still_during_the_outage_keeps_no_cluster() {
        let behind = Evidence { stated_at_ms: 3_600_000, original_seen_at_ms: Some(16), ..at(15) };
        assert_eq!(decide(Wait, behind), Stop);
        assert_eq!(decide(Wait, Evidence { was_running: true, ..behind }), Keep);
        assert_eq!(decide(Wait, Evidence { has_seen_original: true, ..behind }), Keep);
    }

    #[test]
    fn a_copy_or_a_removed_node_stops_no_member() {
        let seen = |ms| decide(Stop, Evidence { original_seen_at_ms: Some(ms), ..at(25) });
        assert_eq!([24, 26].map(seen), [Stop, Keep]);
        assert_eq!(decide(Stop, Evidence { is_removed: true, ..at(25) }), Keep);
    }
}
