//! The membership changes (steps) that the leader's reconciler can make, and the machine records that it
//! commits before each.

use aspen_model::{MembershipChange, NodeId, PublicKey};
use aspen_store::mvcc::machine::Machine;

use super::view::View;
use crate::application::{Cause, returns_to_vote};

/// How many timestamps of past healings are kept for each machine. A healing is a machine's replacement of
/// its node ID. The required pause between healings grows with the number of recent ones, so this limit also
/// caps that pause.
pub(super) const HEALINGS_KEPT_COUNT: usize = 7;

/// A change that the leader's reconciler makes to move the cluster towards its declared or requested
/// membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    FinishJoint,
    /// Transfers the leadership, because the leader is no longer a voter.
    TransferLeadership,
    Promote(Vec<NodeId>),
    /// Removes the members in `old`. If `new` is set, that learner becomes a voter in the same change.
    Remove {
        old: Vec<NodeId>,
        new: Option<NodeId>,
        why: Why,
    },
}

/// Why a member is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Why {
    /// The replicated state records a request to remove or replace the member.
    #[display("")]
    Requested,
    /// The member's machine has asked for a new node ID, and has the same key as before.
    #[display(", because {_0}")]
    Applied(Cause),
    /// The member's machine has asked for a new node ID, and has a new key.
    #[display(", because {}", Cause::NewKey)]
    NewKey,
    /// The member is unresponsive, and its machine has joined again with this node ID.
    #[display(", because its machine has joined again as node {_0}")]
    Superseded(NodeId),
    /// The voters' configured member lists no longer name the member.
    #[display(", as the lists declare")]
    Dropped,
}

impl Step {
    /// Converts this step to the equivalent `MembershipChange` that an operator could request. Returns `None`
    /// for `FinishJoint` and `TransferLeadership`.
    pub fn change(&self) -> Option<MembershipChange> {
        let (promote, remove) = match self {
            Self::FinishJoint | Self::TransferLeadership => return None,
            Self::Promote(new) => (&new[..], &[][..]),
            Self::Remove { old, new, .. } => (new.as_slice(), &old[..]),
        };
        let [promote, remove] = [promote, remove].map(|ids| ids.iter().copied().collect());
        Some(MembershipChange { promote, remove, ..MembershipChange::default() })
    }

    /// Whether this step only finishes a membership change that was begun earlier. The request that began
    /// that change may still be running.
    pub fn is_completion(&self) -> bool {
        matches!(
            self,
            Self::FinishJoint | Self::TransferLeadership | Self::Remove { why: Why::Requested, .. }
        )
    }

    /// Returns the label under which metrics count this step. The labels must stay stable.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Promote(_) => "promote",
            Self::Remove { why: Why::Applied(_) | Why::Superseded(_), .. } => "heal",
            Self::Remove { why: Why::Dropped | Why::NewKey, .. } => "remove",
            _ => "complete",
        }
    }

    /// Returns the updated `Machine` records that must be committed before this step runs. Only a removal has
    /// any. The records tell a later leader that the reconciler removed these members, and not an operator.
    pub fn records(&self, view: &View) -> Vec<(PublicKey, Machine)> {
        let Self::Remove { old, why, .. } = self else { return Vec::new() };
        let mut records = Vec::new();
        for old in old.iter().map(|id| &view.members[id]).filter(|_| *why != Why::Requested) {
            let mut machine = Machine { is_released: true, ..old.machine.clone() };
            let mut healed_at_ms = [&old.machine.healed_at_ms[..], &[view.now_ms]].concat();
            healed_at_ms.drain(..healed_at_ms.len().saturating_sub(HEALINGS_KEPT_COUNT));
            match why {
                // An earlier attempt has already recorded this change of ID, and may have made the member a
                // learner. The stored `returns_to_vote` is kept, because the member's present role no longer
                // shows whether it was a voter.
                Why::Applied(_) if returns_to_vote(&machine, view.now_ms).is_some() => {}
                Why::Applied(_) => {
                    let returns_to_vote = Some(view.votes(old) || old.wants_vote());
                    machine = Machine { returns_to_vote, healed_at_ms, ..machine };
                }
                Why::Superseded(new) => {
                    let new = &view.members[new];
                    if healed_at_ms.len() > new.machine.healed_at_ms.len() {
                        records.push((new.key(), Machine { healed_at_ms, ..new.machine.clone() }));
                    }
                    machine.returns_to_vote = None;
                }
                _ => machine.returns_to_vote = None,
            }
            records.extend((machine != old.machine).then(|| (old.key(), machine)));
        }
        records
    }

    /// Describes this step for the log, with the names of the members and the reason.
    pub fn describe(&self, view: &View) -> String {
        let named = |ids: &[NodeId]| {
            let each = ids.iter().map(|id| id.named(Some(&view.members[id].machine.name)));
            each.collect::<Vec<_>>().join(" and ")
        };
        match self {
            Self::FinishJoint => "finish the joint membership".to_owned(),
            Self::TransferLeadership => "transfer the leadership to a voter".to_owned(),
            Self::Promote(new) => format!("promote {}", named(new)),
            Self::Remove { old, new: None, why } => format!("remove {}{why}", named(old)),
            Self::Remove { old, new: Some(new), why } => {
                format!("replace {} with {}{why}", named(old), named(&[*new]))
            }
        }
    }
}
