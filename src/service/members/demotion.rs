//! Refuses the demotion of a learner that the leader is going to promote, because it would succeed without any effect.
//!
//! A demotion names only the voters that remain. If those are the present voters, it is aimed at a learner, and does not say which.

use aspen_membership::reconciler::view::Seen;
use aspen_model::{ClusterError, MembershipChange};
use aspen_raft::consensus::{membership, observe};
use aspen_store::mvcc::error::StateError;

use crate::replica::Replica;
use crate::unreadable;

/// Checks that a change which only names the present voters leaves no learner on its way to a vote.
///
/// # Errors
/// [`ClusterError::ChangeInProgress`] if it does. It also fails if the state is unreadable.
pub(super) fn ensure_effective(replica: &Replica, change: &MembershipChange) -> Result<(), ClusterError> {
    let voters = observe::with_metrics(&replica.raft, membership::newest_voters);
    let changes_nothing =
        change.voters.as_ref() == Some(&voters) && change.promote.is_empty() && change.remove.is_empty();
    if changes_nothing && has_future_voter(replica).map_err(unreadable)? {
        return Err(ClusterError::ChangeInProgress);
    }
    Ok(())
}

/// Whether a learner has joined as a future voter, replaces a voter, or has lost its vote in an interrupted healing.
fn has_future_voter(replica: &Replica) -> Result<bool, StateError> {
    let members = observe::with_metrics(&replica.raft, |metrics| metrics.membership_config.clone());
    let votes = |id| members.voter_ids().any(|voter| voter == id);
    let departures = replica.reader.departures()?;
    for (id, admitted) in replica.recorded_members()? {
        let Some(info) = members.get_node(&id).filter(|_| !votes(id)) else { continue };
        let machine = replica.reader.machine(&info.public_key)?.unwrap_or_default();
        let replaces_voter = departures.iter().any(|(old, new)| *new == Some(id) && votes(*old));
        if replaces_voter || (Seen { id, admitted, machine, ..Seen::default() }).wants_vote() {
            return Ok(true);
        }
    }
    Ok(false)
}
