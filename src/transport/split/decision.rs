//! Whether a member stops after it has heard that another member was recovered.
//!
//! It stops unless something shows that its cluster was not lost. All times are of this machine's clock: the recovered node
//! reports only how long ago the recovery was.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// What a member does about a recovery. It only ever moves to a later variant. It is stored and sent, and must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Decision {
    /// Its cluster may just be electing a leader.
    Wait,
    /// Another member may know that the cluster was not lost.
    Ask,
    Stop,
    /// It serves on, and so does every member that hears of this.
    Keep,
}

/// What a member knows about its cluster around a recovery.
#[derive(Clone, Copy, Default)]
pub(super) struct Evidence<'a> {
    pub recovered_at_ms: u64,
    /// The times during which this member has seen a quorum.
    pub quorum_ms: &'a [RangeInclusive<u64>],
    /// Whether the last of them will be extended if a leader is elected now.
    pub is_quorum_recent: bool,
    /// When the recovered node's key last came back as a member of this cluster. After the recovery, only the original of a
    /// copy can.
    pub original_seen_at_ms: Option<u64>,
    /// Whether this cluster has removed the recovered node.
    pub is_removed: bool,
    pub has_asked_members: bool,
}

pub(super) fn decide(before: Decision, evidence: Evidence<'_>) -> Decision {
    let Evidence { recovered_at_ms, quorum_ms, .. } = evidence;
    let had_quorum = quorum_ms.iter().any(|span| span.contains(&recovered_at_ms));
    let is_copy = evidence.original_seen_at_ms > Some(recovered_at_ms);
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
    fn a_copy_or_a_removed_node_stops_no_member() {
        let seen = |ms| decide(Stop, Evidence { original_seen_at_ms: Some(ms), ..at(25) });
        assert_eq!([24, 26].map(seen), [Stop, Keep]);
        assert_eq!(decide(Stop, Evidence { is_removed: true, ..at(25) }), Keep);
    }
}
