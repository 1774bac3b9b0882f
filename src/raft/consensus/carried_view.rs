//! Defines the leader's view: when a majority last confirmed the leader, and how far each member has
//! replicated. Heartbeats carry this view, so that an idle follower need not poll for it.
//!
//! A follower cannot know how long a heartbeat was delayed, so the view's times are sent as ages. The leader
//! computes each age as of the moment when it received the follower's previous reply on that stream. The
//! follower subtracts the age from a time before it sent that reply. So a delay can only make an event look
//! older than it is.
//!
//! # Invariants
//! No delay of a heartbeat or a reply makes a follower's state look more recent than it is. The first
//! heartbeat of a stream carries no view.

use std::time::{Duration, Instant};

use aspen_model::{LeaderView, MemberProgress};
use aspen_store::types::Vote;

/// The leader's knowledge at the moment `taken_at`: when a majority last confirmed its leadership, and how
/// far each member has replicated.
#[derive(Debug)]
pub struct OwnView {
    pub vote: Vote,
    pub taken_at: Instant,
    /// When a majority last confirmed the leader.
    pub confirmed_at: Instant,
    /// The highest log index that any member may have applied at `confirmed_at`.
    pub visible_index: u64,
    pub members: Vec<MemberProgress>,
}

impl OwnView {
    /// Converts this view to the `LeaderView` that is sent to a follower. Each time becomes an age: how long
    /// before `origin` it happened. An event after `origin` gets age zero.
    pub fn dated(&self, origin: Instant) -> LeaderView {
        let redate = |ago_ms| {
            let age = (origin + Duration::from_millis(ago_ms)).saturating_duration_since(self.taken_at);
            u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
        };
        let members = self.members.iter().map(|member| MemberProgress {
            last_heard_ms: member.last_heard_ms.map(redate),
            ..member.clone()
        });
        LeaderView {
            applied_index: self.visible_index,
            confirmed_ago: origin.saturating_duration_since(self.confirmed_at),
            members: members.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::NodeId;

    use super::*;

    #[test]
    fn answers_of_a_minority_make_no_view_younger() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let view = OwnView {
            vote: Vote::new_committed(1, NodeId(1)),
            taken_at: at(300),
            confirmed_at: at(100),
            visible_index: 7,
            members: vec![MemberProgress {
                node_id: NodeId(2),
                matched_index: None,
                last_heard_ms: Some(250),
            }],
        };
        let ages_ms = |answered_ms| {
            let dated = view.dated(at(answered_ms));
            (dated.confirmed_ago.as_millis(), dated.members[0].last_heard_ms.unwrap())
        };
        assert_eq!([0, 110, 900].map(ages_ms), [(0, 0), (10, 60), (800, 850)]);
    }
}
