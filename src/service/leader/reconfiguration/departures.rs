//! Records that a member is to leave before its removal or replacement begins, so that any later leader can
//! complete the change.
//!
//! Such a departure record names the leaving member and, for a replacement, its successor.
//!
//! # Invariants
//! - A record takes effect only once the leaving member is no longer a voter, or its successor has become a
//!   member.
//! - An unrelated request must not make a record take effect. So a request that demotes the leaving member or
//!   adds the successor for another reason deletes the record first.
//! - A request that is refused leaves the records as they were.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aspen_model::{
    Admission, ClusterError, ClusterVersion, KvError, MembershipChange, NodeId, NodeInfo, Peer,
};
use aspen_raft::consensus::operations::Operation;
use aspen_raft::consensus::{membership, observe};
use aspen_raft::forward::ForwardReply;

use super::join::{Admissions, JUST_ELECTED};
use crate::retry::Attempt;
use crate::unreadable;

type Departures = BTreeMap<NodeId, Option<NodeId>>;

/// Adds `new` as a learner. If `replaces` is set, it first records that `new` is to replace that member, so
/// that any later leader can complete the replacement.
pub(super) async fn add(
    admissions: &Admissions,
    new: Peer,
    replaces: Option<NodeId>,
    bound: Duration,
) -> Attempt<ForwardReply> {
    let edit = |departures: &mut Departures| {
        let membership =
            observe::with_metrics(&admissions.replica.raft, |metrics| metrics.membership_config.clone());
        let is_learner = membership.membership().non_write_voter_ids().any(|id| id == new.node_id);
        // Record the replacement only if `new` is not a member yet, or is already a learner with the same
        // key. If `new` is already a voter, it needs no catching up. If its ID belongs to a member with
        // another key, the request is refused.
        let is_successor =
            |known: &NodeInfo| replaces.is_some() && is_learner && known.public_key == new.info.public_key;
        if membership.get_node(&new.node_id).is_none_or(is_successor) {
            departures.retain(|_, successor| *successor != Some(new.node_id));
            departures.extend(replaces.map(|old| (old, Some(new.node_id))));
        }
    };
    let added = run_recorded(admissions, edit, Operation::AddLearner(new.clone()), bound);
    admissions.changes.introduce_and_add(&new, Box::pin(added)).await
}

/// Records which voters `change` removes, so that any leader can complete it, and then runs the change.
pub(super) async fn change(
    admissions: &Admissions,
    change: MembershipChange,
    bound: Duration,
) -> Attempt<ForwardReply> {
    let edit = |departures: &mut Departures| {
        prepare(
            departures,
            &observe::with_metrics(&admissions.replica.raft, membership::newest_voters),
            &change,
        );
    };
    run_recorded(admissions, edit, Operation::Change(change.clone()), bound).await
}

/// Edits `departures`, the records of which members are to leave, to match `change`. Any leader can then
/// complete the change if it is interrupted. `voters` are the current voters.
fn prepare(departures: &mut Departures, voters: &BTreeSet<NodeId>, change: &MembershipChange) {
    let after = change.voters_after(voters);
    let is_promoted = |new: &NodeId| after.contains(new) && !voters.contains(new);
    departures.retain(|old, new| change.remove.contains(old) || !new.as_ref().is_some_and(is_promoted));
    for old in voters.difference(&after) {
        let successor = departures.remove(old).flatten().filter(is_promoted);
        if change.remove.contains(old) {
            departures.insert(*old, successor);
        }
    }
}

/// The voters that `change` demotes to learners without removing them. Only an operator requests such a
/// demotion.
fn demoted(voters: &BTreeSet<NodeId>, change: &MembershipChange) -> BTreeSet<NodeId> {
    &(voters - &change.voters_after(voters)) - &change.remove
}

async fn run_recorded(
    admissions: &Admissions,
    edit: impl FnOnce(&mut Departures),
    operation: Operation,
    bound: Duration,
) -> Attempt<ForwardReply> {
    let Ok(_turn) = admissions.changes.turn.try_lock() else {
        return Attempt::Done(Err(ClusterError::ChangeInProgress));
    };
    let membership = || observe::with_metrics(&admissions.replica.raft, membership::current);
    let members_before = membership();
    if let Operation::Change(change) = &operation
        && let Err(error) = admissions.bar(&demoted(&members_before.voters, change)).await
    {
        return Attempt::of_refusal(error);
    }
    let before = match record(admissions, edit).await {
        Ok(before) => before,
        Err(error) => return Attempt::of_refusal(error),
    };
    let attempt = admissions.changes.run(operation, bound).await;
    let is_refused = match &attempt {
        Attempt::Done(Err(ClusterError::ChangeInProgress)) => true,
        Attempt::Done(Err(_)) => membership().log_index == members_before.log_index,
        _ => false,
    };
    if is_refused && let Err(error) = record(admissions, |departures| *departures = before).await {
        return Attempt::Unknown(error.to_string());
    }
    attempt
}

/// Applies `edit` to the records of which members are to leave, writes the differences to the Raft log, and
/// returns the previous records. It does nothing below cluster version 4.
async fn record(
    admissions: &Admissions,
    edit: impl FnOnce(&mut Departures),
) -> Result<Departures, ClusterError> {
    let no_quorum = |reason: &str| KvError::NoQuorum { waited_ms: 0, reason: reason.to_owned() }.into();
    if admissions.replica.cluster_version()? < ClusterVersion::FOURTH {
        return Ok(Departures::new());
    }
    if !admissions.has_applied_an_own_entry() {
        return Err(no_quorum(JUST_ELECTED));
    }
    let before = admissions.replica.reader.departures().map_err(unreadable)?;
    let mut after = before.clone();
    edit(&mut after);
    let deleted = before.keys().filter(|old| !after.contains_key(old)).map(|old| Admission::stay(*old));
    let written = after.iter().filter(|(old, new)| before.get(old) != Some(new));
    let entries: Vec<Admission> =
        deleted.chain(written.map(|(old, new)| Admission::depart(*old, *new))).collect();
    for entry in entries {
        tokio::select! {
            biased;
            logged = admissions.propose(entry) => logged.into_result(0)?,
            () = admissions.changes.leader.quorum_lost() => return Err(no_quorum("the leader has lost its quorum")),
        };
    }
    Ok(before)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The record of node 3, one of three voters, before a change to `voters` that removes `remove`.
    fn record_of_3(earlier: Option<Option<u64>>, voters: &[u64], remove: &[u64]) -> Option<Option<u64>> {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let mut departures = earlier.map(|new| (NodeId(3), new.map(NodeId))).into_iter().collect();
        let change = MembershipChange {
            voters: Some(ids(voters)),
            remove: ids(remove),
            ..MembershipChange::default()
        };
        prepare(&mut departures, &ids(&[1, 2, 3]), &change);
        departures.get(&NodeId(3)).map(|new| new.map(|new| new.0))
    }

    #[test]
    fn a_removal_is_recorded_and_a_demotion_deletes_the_record() {
        assert_eq!(record_of_3(None, &[1, 2], &[3]), Some(None));
        assert_eq!(record_of_3(Some(None), &[1, 2], &[]), None);
    }

    #[test]
    fn a_removed_voter_does_not_count_as_demoted() {
        let voters = BTreeSet::from([1, 2, 3].map(NodeId));
        let removal = MembershipChange { remove: [NodeId(3)].into(), ..MembershipChange::default() };
        assert_eq!(demoted(&voters, &removal), BTreeSet::new());
        let both = MembershipChange { voters: Some([NodeId(1)].into()), ..removal };
        assert_eq!(demoted(&voters, &both), BTreeSet::from([NodeId(2)]));
    }

    #[test]
    fn a_replacement_lasts_until_one_of_its_halves_is_requested_alone() {
        let pending = Some(Some(4));
        assert_eq!(record_of_3(pending, &[1, 2, 4], &[3]), pending);
        assert_eq!(record_of_3(pending, &[1, 2, 3, 5], &[]), pending);
        assert_eq!(record_of_3(pending, &[1, 2, 3, 4], &[]), None);
        assert_eq!(record_of_3(pending, &[1, 2], &[3]), Some(None));
    }
}
