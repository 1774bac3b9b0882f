//! Classifies each member by whether it responds to the leader, and whether it has caught up.
//!
//! # Invariants
//! A member has caught up if it has applied the commit index of a few seconds ago, and has disk space. Its
//! lag is not measured in entries, because a few entries can hold all the data.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use aspen_model::{DiskStatus, NodeId};
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};

use super::report::Condition;
use super::view::Contact;

/// How far a member may lag and still count as caught up: it must have applied what the leader had committed
/// this long ago. The margin allows for a slow link, and for the age of the member's last report.
/// `Contacts::update` has the other conditions.
pub const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(3);

/// Time for which a learner must have been caught up and reachable without a break before it becomes a voter.
/// A voter that comes and goes would weaken the quorum.
const PROMOTION_AFTER: Duration = Duration::from_secs(3);

/// Time without an answer after which a member counts as unresponsive. If two election timeouts are longer
/// than this, they are the limit instead. No member is removed only because it is unresponsive.
const SILENT_AFTER: Duration = Duration::from_secs(3);

/// One sample of the leader's commit index, its disk, and each member's replication progress.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The time on a monotonic clock.
    pub now: Duration,
    pub election_timeout: Duration,
    pub committed_index: u64,
    /// The leader's own disk.
    pub disk: DiskStatus,
    pub members: BTreeMap<NodeId, Progress>,
}

/// What the leader observes of one member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// The time since the member last answered the leader, or `None` if it has not answered yet.
    pub unheard_for: Option<Duration>,
    /// The last log index that the leader knows the member to have on disk.
    pub matched_index: Option<u64>,
    pub condition: Condition,
}

/// What the leader remembers between samples in order to classify its members: its recent commit indexes, and
/// since when each member has been caught up.
#[derive(Default)]
pub struct Contacts {
    /// The leader's sampled commit indexes, oldest first. Of the samples older than `CAUGHT_UP_WITHIN`, only
    /// the newest is kept.
    commits: VecDeque<(Duration, u64)>,
    members: BTreeMap<NodeId, Known>,
}

struct Known {
    since: Duration,
    /// The leader's commit index at the time when it first saw this member. The member must reach at least
    /// this index to count as caught up, even if that entry was committed within the last `CAUGHT_UP_WITHIN`.
    first_index: u64,
    caught_up_since: Option<Duration>,
}

impl Contacts {
    /// Takes the leader's next observation, and returns for each member whether it responds and has stayed
    /// caught up.
    pub fn update(&mut self, sample: &Sample) -> BTreeMap<NodeId, Contact> {
        let Sample { now, election_timeout, committed_index, .. } = *sample;
        self.commits.push_back((now, committed_index));
        while self.commits.get(1).is_some_and(|(at, _)| *at + CAUGHT_UP_WITHIN <= now) {
            self.commits.pop_front();
        }
        let (_, recent_index) = self.commits[0];
        let silent_after = SILENT_AFTER.max(election_timeout * 2);
        self.members.retain(|id, _| sample.members.contains_key(id));
        let mut contact = |id: NodeId, Progress { unheard_for, matched_index, condition }: Progress| {
            let new = Known { since: now, first_index: committed_index, caught_up_since: None };
            let known = self.members.entry(id).or_insert(new);
            let answers_within = |limit| unheard_for.is_some_and(|unheard| unheard <= limit);
            let needed = recent_index.max(known.first_index);
            let has_data = matched_index >= Some(needed) && !condition.is_behind(needed);
            let is_caught_up =
                answers_within(election_timeout) && has_data && !condition.lacks_space(&sample.disk);
            #[cfg(madsim)]
            let is_caught_up =
                is_caught_up || planted::has(Bug::PromotedWithoutData) && answers_within(election_timeout);
            known.caught_up_since = is_caught_up.then(|| known.caught_up_since.unwrap_or(now));
            match known.caught_up_since {
                Some(since) if since + PROMOTION_AFTER <= now => Contact::Steady,
                _ if answers_within(election_timeout) => Contact::Answers,
                _ if now < known.since + silent_after || answers_within(silent_after) => Contact::Doubtful,
                _ => Contact::Silent,
            }
        };
        sample.members.iter().map(|(id, progress)| (*id, contact(*id, *progress))).collect()
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::DiskState::{self, Exhausted, Full, Well};

    use super::*;

    fn disk(state: DiskState) -> DiskStatus {
        DiskStatus { state, free_bytes: None, reserve_bytes: None, sync_ms: 0 }
    }

    /// The contacts of a member in each of 20 seconds. `at` returns the commit index and the member's
    /// progress.
    fn contacts(leader: DiskState, at: impl Fn(u64) -> (u64, Progress)) -> Vec<Contact> {
        let mut contacts = Contacts::default();
        let update = |second| {
            let (now, election_timeout) = (Duration::from_secs(second), Duration::from_secs(1));
            let (committed_index, progress) = at(second);
            let members = [(NodeId(2), progress)].into();
            contacts.update(&Sample { now, election_timeout, committed_index, disk: disk(leader), members })
                [&NodeId(2)]
        };
        (0..20).map(update).collect()
    }

    fn is_promoted(leader: DiskState, at: impl Fn(u64) -> (u64, Progress)) -> bool {
        contacts(leader, at).contains(&Contact::Steady)
    }

    fn has(index: u64, condition: Condition) -> Progress {
        Progress { unheard_for: Some(Duration::ZERO), matched_index: Some(index), condition }
    }

    #[test]
    fn the_age_of_what_a_member_lacks_decides_and_not_the_count() {
        let trailing = |lag: u64| {
            move |second: u64| {
                ((10 + second) * 50_000, has((10 + second - lag) * 50_000, Condition::default()))
            }
        };
        assert!(is_promoted(Well, trailing(2)));
        assert!(!is_promoted(Well, trailing(4)));
        assert!(!is_promoted(Well, |_| (40, has(39, Condition::default()))));
    }

    #[test]
    fn a_member_must_have_applied_its_log() {
        let applied = |index| Condition { applied_index: Some(index), ..Condition::default() };
        assert!(is_promoted(Well, |_| (40, has(40, applied(40)))));
        assert!(!is_promoted(Well, |_| (40, has(40, applied(39)))));
    }

    #[test]
    fn a_member_needs_as_much_disk_space_as_the_leader_has() {
        let with =
            |state| move |_| (40, has(40, Condition { disk: Some(disk(state)), ..Condition::default() }));
        assert!(!is_promoted(Well, with(Full)) && !is_promoted(Full, with(Exhausted)));
        assert!(is_promoted(Full, with(Full)) && is_promoted(Full, with(Well)));
        assert!(!is_promoted(Full, |_| (
            40,
            has(40, Condition { refuses_data: true, ..Condition::default() })
        )));
    }

    #[test]
    fn a_member_that_never_answers_is_doubtful_before_it_is_silent() {
        assert_eq!(contacts(Well, |_| (40, Progress::default()))[2..4], [Contact::Doubtful, Contact::Silent]);
    }
}
