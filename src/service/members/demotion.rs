//! Refuses a request to demote a learner that the leader is about to promote. Such a request would otherwise
//! report success but have no effect.
//!
//! A demotion request lists only the voters that are to remain. If that list equals the current voters, the
//! node to demote must be a learner, but the request does not say which one. So it is refused if any learner
//! is about to be promoted.

use aspen_membership::reconciler::view::Seen;
use aspen_model::{ClusterError, MembershipChange};
use aspen_raft::consensus::{membership, observe};
use aspen_store::mvcc::error::StateError;

use crate::replica::Replica;
use crate::unreadable;

/// Refuses a membership change that only lists the current voters again, if some learner is about to become a
/// voter. The operator may have meant the change to demote that learner, but it would not prevent the
/// promotion.
///
/// # Errors
///
/// [`ClusterError::ChangeInProgress`] if the change is refused. It also fails if the state is unreadable.
pub(super) fn ensure_effective(replica: &Replica, change: &MembershipChange) -> Result<(), ClusterError> {
    let voters = observe::with_metrics(&replica.raft, membership::newest_voters);
    let changes_nothing =
        change.voters.as_ref() == Some(&voters) && change.promote.is_empty() && change.remove.is_empty();
    if changes_nothing && has_future_voter(replica).map_err(unreadable)? {
        return Err(ClusterError::ChangeInProgress);
    }
    Ok(())
}

/// Whether any learner is due to become a voter. A learner is due in three cases:
///
/// - it asked to become a voter when it joined;
/// - it replaces a voter;
/// - it lost its vote during an automatic move of its machine to a new node ID (a healing), and that move was
///   interrupted.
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
