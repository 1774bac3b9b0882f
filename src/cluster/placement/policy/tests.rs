use aspen_model::DiskState;

use super::*;
use crate::test_reports::{healthy, report, vitals};

/// Voters with these priorities and IDs from 1, polled once a second by node 1.
struct Cluster {
    policy: Policy,
    views: Vec<MemberView>,
    voters: Vec<NodeId>,
    now: Instant,
}

impl Cluster {
    fn new(priorities: &[u32]) -> Self {
        let mut views = healthy(priorities.len() as u64);
        for (view, priority) in views.iter_mut().zip(priorities) {
            vitals(view).leader_priority = *priority;
        }
        let voters = views.iter().map(|view| view.node_id).collect();
        Self { policy: Policy::default(), views, voters, now: Instant::now() }
    }

    fn poll(&self) -> Poll<'_> {
        let term = self.views[0].report.as_ref().unwrap().term;
        Poll { leader: NodeId(1), term, voters: &self.voters, views: &self.views }
    }

    /// The second and the target of the next transfer, if there is one within `seconds`.
    fn run(&mut self, seconds: u64) -> Option<(u64, u64)> {
        let mut policy = std::mem::take(&mut self.policy);
        let mut found = None;
        for second in 0..=seconds {
            found = policy.successor(&self.poll(), self.now).map(|to| (second, to.0));
            if found.is_some() {
                break;
            }
            self.now += Duration::from_secs(1);
        }
        self.policy = policy;
        found
    }

    fn transfer(&mut self, has_failed: bool) -> u64 {
        let (second, to) = self.run(3_600).unwrap();
        self.policy.note_transfer(NodeId(to), has_failed, self.now);
        second
    }
}

#[test]
fn the_highest_priority_gets_the_leadership_once_it_is_steady() {
    assert_eq!(Cluster::new(&[1, 2, 3]).run(60), Some((10, 3)));
    assert_eq!(Cluster::new(&[0, 1, 1]).run(60), Some((1, 2)));
}

#[test]
fn the_leadership_never_moves_to_an_equal_or_lower_priority_or_to_a_learner() {
    for priorities in [[1, 1, 1], [2, 2, 1], [0, 0, 0]] {
        assert_eq!(Cluster::new(&priorities).run(60), None, "{priorities:?}");
    }
    let mut cluster = Cluster::new(&[1, 1, 1, 9]);
    cluster.voters.pop();
    assert_eq!(cluster.run(60), None);
    assert!(!cluster.poll().is_urgent());
    assert!(Cluster::new(&[1, 1, 2]).poll().is_urgent());
}

#[test]
fn an_unfit_voter_is_passed_over() {
    let faults: [fn(&mut MemberView); 9] = [
        |view| view.report = None,
        |view| report(view).state = NodeState::Recovering,
        |view| report(view).term += 1,
        |view| report(view).applied_index = Some(0),
        |view| report(view).disk.as_mut().unwrap().state = DiskState::Full,
        |view| report(view).disk.as_mut().unwrap().state = DiskState::Stalled,
        |view| report(view).peers.truncate(1),
        |view| report(view).peers.iter_mut().for_each(|path| path.path_type = None),
        |view| vitals(view).is_stopping = true,
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut cluster = Cluster::new(&[1, 2, 3, 1, 1]);
        fault(&mut cluster.views[2]);
        assert_eq!(cluster.run(60), Some((10, 2)), "fault {number}");
    }
}

#[test]
fn a_missed_poll_a_restart_or_a_new_term_starts_the_wait_again() {
    let mut cluster = Cluster::new(&[1, 2, 1]);
    assert_eq!(cluster.run(8), None);
    let missed = cluster.views[1].report.take();
    assert_eq!(cluster.run(0), None);
    cluster.views[1].report = missed;
    assert_eq!(cluster.run(8), None);
    cluster.views.iter_mut().for_each(|view| report(view).term += 1);
    assert_eq!(cluster.run(60), Some((10, 2)));
    report(&mut cluster.views[1]).uptime_s = 9;
    assert_eq!(cluster.run(60), None);
}

#[test]
fn a_leader_that_stops_leaves_the_transfer_to_its_shutdown() {
    let mut cluster = Cluster::new(&[0, 1, 1]);
    vitals(&mut cluster.views[0]).is_stopping = true;
    assert_eq!(cluster.run(60), None);
}

#[test]
fn repeated_transfers_back_off_until_there_was_none_for_long() {
    for has_failed in [true, false] {
        let mut cluster = Cluster::new(&[1, 2, 1]);
        assert_eq!([(); 9].map(|()| cluster.transfer(has_failed)), [10, 15, 30, 60, 120, 240, 480, 600, 600]);
        cluster.now += Duration::from_millis(BACKOFF_RESET_MS);
        assert_eq!([(); 2].map(|()| cluster.transfer(has_failed)), [10, 15]);
    }
}

#[test]
fn priority_zero_tries_another_voter_and_backs_off_further_only_after_failures() {
    let mut cluster = Cluster::new(&[0, 1, 2]);
    cluster.transfer(true);
    assert_eq!(cluster.run(60), Some((1, 2)));
    for (has_failed, pauses) in [(false, [1, 15, 15, 15]), (true, [1, 15, 30, 60])] {
        let mut cluster = Cluster::new(&[0, 1, 0]);
        assert_eq!([(); 4].map(|()| cluster.transfer(has_failed)), pauses);
    }
}
