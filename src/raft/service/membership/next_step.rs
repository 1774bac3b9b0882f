//! The next step towards the membership that was asked for, as a pure function of the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use aspen_model::{MembershipChange, NodeId};
use aspen_store::mvcc::error::StateError;
use aspen_store::types::StoredMembership;

use crate::service::replica::Replica;

/// The changes that the state records as asked for.
#[derive(Debug, Default)]
pub(super) struct Intents {
    /// Members that joined with a ticket, and have not got their vote.
    want_votes: BTreeSet<NodeId>,
    /// Members that are to leave, each with the node that replaces it.
    departures: BTreeMap<NodeId, Option<NodeId>>,
}

impl Intents {
    pub(super) fn of(replica: &Replica) -> Result<Self, StateError> {
        let members = replica.recorded_members()?.into_iter();
        let want_votes = members.filter(|(_, known)| known.is_some_and(|known| known.wants_vote));
        Ok(Self {
            want_votes: want_votes.map(|(id, _)| id).collect(),
            departures: replica.reader.departures()?,
        })
    }

    /// Whether a learner is to become a voter.
    pub(super) fn promotes(&self, learner: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        self.want_votes.contains(&learner)
            || voters.iter().any(|old| self.departures.get(old) == Some(&Some(learner)))
    }
}

/// One step of the reconciler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    FinishJoint,
    /// The leader has lost its vote.
    TransferLeadership,
    Promote(NodeId),
    Replace {
        old: NodeId,
        new: NodeId,
    },
    Remove(NodeId),
}

impl Step {
    /// The step as a change that an operator could request, if it is one.
    pub(super) fn change(&self) -> Option<MembershipChange> {
        let (promote, remove) = match *self {
            Self::FinishJoint | Self::TransferLeadership => return None,
            Self::Promote(new) => ([new].into(), [].into()),
            Self::Replace { old, new } => ([new].into(), [old].into()),
            Self::Remove(old) => ([].into(), [old].into()),
        };
        Some(MembershipChange { promote, remove, ..MembershipChange::default() })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FinishJoint => f.write_str("finish the joint membership"),
            Self::TransferLeadership => f.write_str("transfer the leadership to a voter"),
            Self::Promote(new) => write!(f, "promote {new}"),
            Self::Replace { old, new } => write!(f, "replace {old} with {new}"),
            Self::Remove(old) => write!(f, "remove {old}"),
        }
    }
}

/// The step that is due under a committed membership. `steady` are the learners that are fit to vote.
pub(super) fn next_step(
    leader: NodeId,
    membership: &StoredMembership,
    intents: &Intents,
    steady: &BTreeSet<NodeId>,
) -> Option<Step> {
    let [voters] = &membership.get_joint_config()[..] else {
        #[cfg(madsim)]
        if aspen_store::testing::planted::has(aspen_store::testing::planted::Bug::JointNotFinished) {
            return None;
        }
        return Some(Step::FinishJoint);
    };
    if !voters.contains(&leader) {
        return Some(Step::TransferLeadership);
    }
    let departure = |(&old, &successor): (&NodeId, &Option<NodeId>)| match (voters.contains(&old), successor)
    {
        (true, Some(new)) => steady.contains(&new).then_some(Step::Replace { old, new }),
        // The removal was interrupted before it changed anything.
        (true, None) => None,
        (false, Some(new)) if !steady.contains(&new) && !voters.contains(&new) => None,
        (false, _) => Some(Step::Remove(old)),
    };
    let promotion = || intents.want_votes.intersection(steady).next().copied().map(Step::Promote);
    intents.departures.iter().find_map(departure).or_else(promotion)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The step of leader 1 among the members 1 to 5, of which 5 has joined with a ticket.
    fn step(sets: &[&[u64]], departure: Option<(u64, Option<u64>)>, steady: &[u64]) -> String {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let membership = openraft::Membership::new_with_defaults(
            sets.iter().map(|set| ids(set)).collect(),
            (1..=5).map(NodeId),
        );
        let departures = departure.map(|(old, new)| (NodeId(old), new.map(NodeId))).into_iter().collect();
        let intents = Intents { want_votes: ids(&[5]), departures };
        let step = next_step(NodeId(1), &StoredMembership::new(None, membership), &intents, &ids(steady));
        step.map_or("wait".to_owned(), |step| step.to_string())
    }

    #[test]
    fn a_joint_membership_and_a_leader_without_a_vote_come_first() {
        assert_eq!(step(&[&[1, 2], &[1, 2, 3]], None, &[5]), "finish the joint membership");
        assert_eq!(step(&[&[2, 3]], None, &[5]), "transfer the leadership to a voter");
    }

    #[test]
    fn only_a_steady_learner_that_wants_a_vote_is_promoted() {
        assert_eq!(step(&[&[1, 2, 3]], None, &[4]), "wait");
        assert_eq!(step(&[&[1, 2, 3]], None, &[4, 5]), "promote 5");
    }

    #[test]
    fn a_removal_is_completed_only_if_it_has_taken_the_vote() {
        assert_eq!(step(&[&[1, 2, 3]], Some((3, None)), &[]), "wait");
        assert_eq!(step(&[&[1, 2]], Some((3, None)), &[]), "remove 3");
    }

    #[test]
    fn a_replacement_is_completed_once_the_successor_is_fit() {
        assert_eq!(step(&[&[1, 2, 3]], Some((3, Some(4))), &[]), "wait");
        assert_eq!(step(&[&[1, 2, 3]], Some((3, Some(4))), &[4]), "replace 3 with 4");
        assert_eq!(step(&[&[1, 2, 3, 4]], Some((3, Some(4))), &[]), "wait");
        assert_eq!(step(&[&[1, 2, 4]], Some((3, Some(4))), &[]), "remove 3");
        assert_eq!(step(&[&[1, 2]], Some((3, Some(4))), &[]), "wait");
        assert_eq!(step(&[&[1, 2]], Some((3, Some(4))), &[4]), "remove 3");
    }
}
