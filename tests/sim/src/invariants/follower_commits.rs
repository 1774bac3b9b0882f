//! A leader knows how far its followers may have committed, so that its reads can wait for it.
//!
//! ```text
//! for every leader l and every node n that follows l, whose last committed entry e is of l's term:
//!     index(e) ≤ max(committed(l), announced(l))
//! ```

use super::{Event, Invariant, Known, View, text};
use crate::world::Violation;

pub const NAME: &str = "no follower commits beyond the leader's read index";

/// See the module.
#[derive(Default)]
pub struct FollowerCommits;

impl Invariant for FollowerCommits {
    fn check(&mut self, event: &Event<'_>, _known: &Known) -> Result<(), Violation> {
        let Event::Looked(views) = event else { return Ok(()) };
        views.iter().filter(|view| view.leads).try_for_each(|leader| check_leader(leader, views))
    }
}

fn check_leader(leader: &View, views: &[View]) -> Result<(), Violation> {
    let read_index = leader.committed.map(|id| id.index).max(leader.announced);
    // A later leader may commit this one's entries, but then no majority confirms this one's reads.
    for view in views.iter().filter(|view| view.vote == leader.vote) {
        let committed =
            view.committed.filter(|id| id.leader_id == *leader.vote.leader_id()).map(|id| id.index);
        if committed > read_index {
            let what =
                format!("node {} has committed what reads at node {} would miss", view.node, leader.node);
            return Err(Violation::new(NAME, what, format!("at most {}", text(read_index)), text(committed)));
        }
    }
    Ok(())
}
