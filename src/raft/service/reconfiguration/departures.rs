//! Records that a member is to leave before its removal or replacement begins, so that any leader can complete it.
//!
//! # Invariants
//! A record has no effect until its member has lost the vote, or its successor is a member. A request that brings either
//! about for another purpose deletes the record first.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_model::{Admission, ClusterError, ClusterVersion, KvError, MembershipChange, NodeId, Peer};

use super::join::{Admissions, JUST_ELECTED};
use crate::consensus::operations::Operation;
use crate::consensus::{membership, observe};
use crate::forward::ForwardReply;
use crate::service::retry::Attempt;
use crate::service::unreadable;

type Departures = BTreeMap<NodeId, Option<NodeId>>;

/// Adds a learner, which may replace a member.
pub(super) async fn add(
    admissions: &Admissions,
    new: Peer,
    replaces: Option<NodeId>,
    bound: Duration,
) -> Attempt<ForwardReply> {
    let node_id = new.node_id;
    let known_key = observe::look(&admissions.replica.raft, |metrics| {
        metrics.membership_config.get_node(&node_id).map(|known| known.public_key)
    });
    let edit = |departures: &mut Departures| {
        if known_key.is_none() {
            departures.retain(|_, successor| *successor != Some(node_id));
        }
        // A member with this ID and another key is no successor, and the request is refused below.
        if let Some(old) = replaces.filter(|_| known_key.is_none_or(|key| key == new.info.public_key)) {
            departures.retain(|_, successor| *successor != Some(node_id));
            departures.insert(old, Some(node_id));
        }
    };
    match record(admissions, edit).await {
        Ok(()) => admissions.changes.meet_and_add(new, bound).await,
        Err(error) => Attempt::of_refusal(error),
    }
}

/// Changes voters and members.
pub(super) async fn change(
    admissions: &Admissions,
    change: MembershipChange,
    bound: Duration,
) -> Attempt<ForwardReply> {
    let voters = observe::look(&admissions.replica.raft, membership::newest_voters);
    let after = change.voters_after(&voters);
    let edit = |departures: &mut Departures| {
        for old in voters.difference(&after) {
            let successor = departures.remove(old).flatten().filter(|new| after.contains(new));
            if change.remove.contains(old) {
                departures.insert(*old, successor);
            }
        }
    };
    match record(admissions, edit).await {
        Ok(()) => admissions.changes.run(Operation::Change(change), bound).await,
        Err(error) => Attempt::of_refusal(error),
    }
}

/// Logs what `edit` changes in the departures, if the cluster's version has them.
async fn record(admissions: &Admissions, edit: impl FnOnce(&mut Departures)) -> Result<(), ClusterError> {
    let no_quorum = |reason: &str| KvError::NoQuorum { waited_ms: 0, reason: reason.to_owned() }.into();
    if admissions.replica.cluster_version()? < ClusterVersion::FOURTH {
        return Ok(());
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
            logged = admissions.admit(entry) => logged.into_result(0)?,
            () = admissions.changes.leader.deserted() => return Err(no_quorum("the leader has lost its quorum")),
        };
    }
    Ok(())
}
