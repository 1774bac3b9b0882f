//! Decides whether a member that wants to restart may stop now, or which voter it must wait for.

use std::time::Duration;

use aspen_model::status::{MemberReport, MemberView};
use aspen_model::{NodeId, NodeState, RestartTurn};
use aspen_service::replica::own_findings::RELOAD_REFUSED;

/// How long this node delays its own restart for another voter that is restarting or catching up. It waits
/// longer only if the quorum needs that voter, and the voter has answered at least one poll during this wait.
const RETURN_TIMEOUT_MS: u64 = 20_000;

/// How long this node postpones its restart while it is not serving, provided that a majority of the voters
/// is reachable. The delay lets them elect a leader. Every node briefly stops serving when the leader
/// restarts, and should not restart out of turn because of that.
const ELECTION_TIMEOUT_MS: u64 = 5_000;

/// A voter's state, as the latest poll of its report shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) enum Condition {
    #[display("is serving")]
    Serving,
    /// The voter is serving, and waits for its turn to restart.
    #[display("restarts first")]
    Waiting,
    #[display("is stopping")]
    Stopping,
    #[display("does not answer")]
    Absent,
    /// The voter answers, but has no leader or lacks committed entries.
    #[display("has not caught up with a leader")]
    Behind,
}

impl Condition {
    pub fn of(report: Option<&MemberReport>, committed: Option<u64>) -> Self {
        let Some(report) = report else { return Self::Absent };
        match (report.vitals.is_stopping, report.vitals.restart) {
            (true, _) | (_, Some(RestartTurn::Claimed)) => Self::Stopping,
            _ if report.state != NodeState::Serving || report.last_log_index < committed => Self::Behind,
            (_, Some(RestartTurn::Waiting)) => Self::Waiting,
            _ => Self::Serving,
        }
    }

    pub fn is_fit(self) -> bool {
        matches!(self, Self::Serving | Self::Waiting)
    }
}

pub(super) struct Voter {
    pub node_id: NodeId,
    pub is_leader: bool,
    pub condition: Condition,
    pub unfit_for: Duration,
    /// Whether the voter has answered any poll since this node began to wait for its turn.
    pub has_answered: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The node stops now. The string is the reason, for the log.
    Stop(&'static str),
    WaitFor(NodeId, Condition),
}

pub(super) fn decide(own: NodeId, voters: &[Voter]) -> Decision {
    let Some(own) = voters.iter().find(|voter| voter.node_id == own) else {
        return Decision::Stop("it does not vote");
    };
    let is_majority = |count: usize| count > voters.len() / 2;
    let others = || voters.iter().filter(|voter| voter.node_id != own.node_id);
    let is_in_time = |voter: &&Voter| voter.unfit_for < Duration::from_millis(RETURN_TIMEOUT_MS);
    let needs_late_ones = !is_majority(others().filter(is_in_time).count());
    let expected = others().filter(|voter| is_in_time(voter) || (needs_late_ones && voter.has_answered));
    if !is_majority(expected.clone().count()) {
        return Decision::Stop("waiting would not keep a quorum");
    }
    if !own.condition.is_fit() {
        let may_elect =
            is_majority(voters.iter().filter(|voter| voter.condition != Condition::Absent).count());
        if may_elect && own.unfit_for < Duration::from_millis(ELECTION_TIMEOUT_MS) {
            return Decision::WaitFor(own.node_id, own.condition);
        }
        return Decision::Stop("it is not serving");
    }
    let rank = |voter: &Voter| (voter.condition.is_fit(), voter.is_leader, voter.node_id);
    match expected.filter(|voter| voter.condition != Condition::Serving).min_by_key(|voter| rank(voter)) {
        Some(first) if rank(first) < rank(own) => Decision::WaitFor(first.node_id, first.condition),
        _ => Decision::Stop("it is its turn"),
    }
}

/// Whether the member in `view` is restarting or waiting to restart, and its settings are valid. They count
/// as valid unless the member rejected them at its last reload.
pub(super) fn restarts_with_valid_settings(view: &MemberView) -> bool {
    let Some(MemberReport { vitals, .. }) = &view.report else { return false };
    vitals.restart.is_some() && vitals.findings.iter().all(|finding| finding.code != RELOAD_REFUSED)
}

#[cfg(test)]
mod tests {
    use aspen_model::Severity;
    use aspen_model::status::Finding;

    use super::Condition::{Absent, Behind, Serving, Stopping, Waiting};
    use super::*;
    use crate::test_reports::{findings, healthy, vitals};

    /// Whom `own` waits for. The voters have IDs from 1, node 1 leads, and the unfit ones have been so for
    /// `unfit_s`.
    fn awaited(own: u64, conditions: &[Condition], unfit_s: u64) -> Option<u64> {
        let voters = conditions.iter().zip(1..).map(|(&condition, id)| Voter {
            node_id: NodeId(id),
            is_leader: id == 1,
            has_answered: condition != Absent,
            condition,
            unfit_for: Duration::from_secs(if condition.is_fit() { 0 } else { unfit_s }),
        });
        match decide(NodeId(own), &voters.collect::<Vec<_>>()) {
            Decision::Stop(_) => None,
            Decision::WaitFor(node_id, _) => Some(node_id.0),
        }
    }

    #[test]
    fn followers_go_first_and_each_waits_until_the_previous_one_is_back() {
        assert_eq!([1, 2, 3].map(|own| awaited(own, &[Waiting; 3], 0)), [Some(2), None, Some(2)]);
        for away in [Stopping, Absent, Behind] {
            assert_eq!(awaited(2, &[Waiting, Waiting, away], 19), Some(3));
        }
        assert_eq!([1, 3].map(|own| awaited(own, &[Waiting, Serving, Waiting], 0)), [Some(3), None]);
        assert_eq!(awaited(1, &[Waiting, Serving, Serving], 0), None);
    }

    #[test]
    fn nobody_waits_in_vain() {
        assert_eq!(awaited(4, &[Waiting; 3], 0), None, "a learner");
        assert_eq!(awaited(1, &[Waiting], 0), None);
        assert_eq!(awaited(1, &[Waiting; 2], 0), None);
        assert_eq!(awaited(1, &[Waiting, Waiting, Absent], 20), None);
        assert_eq!(awaited(2, &[Absent, Behind, Absent], 0), None);
        assert_eq!(awaited(2, &[Absent, Behind, Behind], 5), None);
    }

    #[test]
    fn turns_outlast_an_election_and_the_loss_of_one_of_five() {
        assert_eq!(awaited(2, &[Stopping, Behind, Behind], 1), Some(2));
        let five = [Waiting, Absent, Waiting, Waiting, Waiting];
        assert_eq!([3, 4].map(|own| awaited(own, &five, 20)), [None, Some(3)]);
    }

    #[test]
    fn a_slow_voter_is_awaited_only_if_the_quorum_needs_it() {
        assert_eq!(awaited(2, &[Waiting, Waiting, Behind], 30), Some(3));
        assert_eq!(awaited(2, &[Waiting, Waiting, Behind, Waiting, Waiting], 30), None);
    }

    #[test]
    fn a_report_shows_the_condition() {
        let view = &mut healthy(1)[0];
        for (turn, condition) in [(RestartTurn::Waiting, Waiting), (RestartTurn::Claimed, Stopping)] {
            vitals(view).restart = Some(turn);
            assert_eq!(Condition::of(view.report.as_ref(), Some(100)), condition);
        }
        vitals(view).restart = None;
        assert_eq!(
            [100, 101].map(|index| Condition::of(view.report.as_ref(), Some(index))),
            [Serving, Behind]
        );
    }

    #[test]
    fn members_with_refused_settings_do_not_wait_for_each_other() {
        let view = &mut healthy(1)[0];
        assert!(!restarts_with_valid_settings(view));
        vitals(view).restart = Some(RestartTurn::Waiting);
        assert!(restarts_with_valid_settings(view));
        findings(view).push(Finding::new(Severity::Critical, RELOAD_REFUSED, "", ""));
        assert!(!restarts_with_valid_settings(view));
    }
}
