//! Asserts the invariants that `next_step.rs` and `lists.rs` state, on each decision that they make.
//!
//! Each assertion relates a decision to the inputs from which it was made. None may assume anything about
//! those inputs, because they come from peers and from the disk.

use super::step::{Step, Why};
use super::view::{Contact, Seen, View};

/// Checks a step that `next_step` has chosen for `view`.
pub(super) fn check_step(view: &View, step: &Step) {
    #[cfg(madsim)]
    if aspen_store::testing::planted::skips_assertions() {
        return;
    }
    match step {
        Step::FinishJoint | Step::TransferLeadership => {}
        Step::Promote(new) => {
            for member in view.members.values().filter(|member| new.contains(&member.id)) {
                debug_assert_eq!(member.contact, Contact::Steady, "a promoted learner has caught up");
            }
            debug_assert!(
                view.voters.len() + new.len() < 3 || view.tolerance(new, &[]) >= Some(1),
                "the cluster survives the loss of a promoted node"
            );
        }
        Step::Remove { old, new, why } => {
            for member in view.members.values().filter(|member| old.contains(&member.id)) {
                check_removal(view, member, *why);
            }
            if *why == Why::Dropped && new.is_none() && old.iter().any(|id| view.voters.contains(id)) {
                let joined = view.voting().filter(|voter| voter.machine.entry.is_some()).count();
                debug_assert!(
                    view.declared_count().is_some_and(|declared| declared + old.len() <= joined),
                    "only a shorter list removes a voter without a successor"
                );
            }
        }
    }
}

fn check_removal(view: &View, old: &Seen, why: Why) {
    let is_silent = old.contact == Contact::Silent;
    match why {
        Why::Requested => debug_assert!(view.is_departing(old), "only a removal that has begun is finished"),
        Why::Superseded(new) => debug_assert!(
            is_silent && new > old.id,
            "only an unresponsive member is superseded, by a newer one"
        ),
        Why::Dropped => {
            debug_assert!(old.machine.entry.is_some(), "lists remove only a member that was once listed");
            debug_assert!(view.is_unlisted(old), "lists remove no member that another voter lists");
            debug_assert!(view.has_all_reports(), "lists count only once all running voters have reported");
            debug_assert!(
                is_silent || old.agrees_to_leave(),
                "lists remove a running member only if it agrees"
            );
        }
        // Only a verdict has these reasons.
        Why::Applied(_) | Why::NewKey => {}
    }
}
