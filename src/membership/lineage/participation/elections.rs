//! Restricts which candidates a node votes for, from its start until it has caught up with a leader.
//!
//! The node's data directory may have been rolled back by so little that no member can prove it. A voter that
//! still holds the lost entries then has the longest log, and must win the election. So for a limited time,
//! this node votes for no candidate whose log is shorter than that voter's.

use std::time::Instant;

use aspen_model::{ClusterVersion, NodeId};
use aspen_store::types::LogId;

use super::{Own, Participation, Witnessed};
use crate::lineage::testimony::{Lead, Prospect, Stage, Testimony};

/// The longest time for which a node leaves an election to a voter with a longer log, as a multiple of the
/// poll timeout [`super::Timing::ask`]. The time is limited because that voter may never win.
const DEFERRING_MAX_ASKS_COUNT: u32 = 15;

impl Participation {
    /// Whether this node may vote for a candidate whose log ends at `candidates_end`. While this node yields
    /// to a voter with a longer log, the candidate's log must be at least as long as that voter's.
    pub fn supports(&self, own: &Own, candidates_end: Option<LogId>) -> bool {
        match self.stage {
            Stage::Member => true,
            Stage::Deferring => candidates_end >= self.longer_log(own),
            _ => false,
        }
    }

    /// Returns the last entry of the longest log among the other voters that have recently answered and can
    /// win an election. Returns `None` if there is no such voter, or once this node has waited too long for
    /// one to win.
    pub(super) fn longer_log(&self, own: &Own) -> Option<LogId> {
        #[cfg(madsim)]
        if aspen_store::testing::planted::has(aspen_store::testing::planted::Bug::VotesWithoutAsking) {
            return None;
        }
        if self
            .deferring_since
            .is_some_and(|since| own.now - since >= self.timing.ask * DEFERRING_MAX_ASKS_COUNT)
        {
            return None;
        }
        let can_win = |(other, testimony): &(&Witnessed, &Testimony)| match testimony.prospect {
            Prospect::None => false,
            // A voter that cannot reach a majority still counts as able to win for one poll timeout, because
            // the other voters may only just have started.
            Prospect::NoQuorum => {
                other.no_quorum_since.is_some_and(|since| own.now < since + self.timing.ask)
            }
            Prospect::CanWin | Prospect::Serves => true,
        };
        self.partners().filter(can_win).filter_map(|(_, testimony)| testimony.end).max()
    }

    pub(super) fn prospect(&self, own: &Own) -> Prospect {
        let would_vote = |voter: NodeId| {
            let mut partners = self.partners().filter(|(_, testimony)| testimony.end <= own.end);
            voter == own.node_id() || partners.any(|(other, _)| other.introduction.node_id == voter)
        };
        if self.stage.is_excluded() || self.stage == Stage::Disputed {
            Prospect::None
        } else if own.has_leader && self.stage != Stage::Asking {
            Prospect::Serves
        } else if !own.is_voter(own.node_id()) || !own.is_electable {
            Prospect::None
        } else if own.is_quorum(would_vote) {
            Prospect::CanWin
        } else {
            Prospect::NoQuorum
        }
    }

    /// Returns the voters that the newly started node `starting` must hear from before it follows this
    /// leader. They may know that the data directory of `starting` was rolled back. Returns `None` if this
    /// node is not a leader in the stage `Member`, or if it needs `starting` for a quorum and has never heard
    /// from it.
    pub(super) fn lead(&self, own: &Own, starting: NodeId) -> Option<Lead> {
        if !own.leads || self.stage != Stage::Member {
            return None;
        }
        let heard_at = |voter: NodeId| own.heard_at.get(&voter).copied();
        let is_recent = |at: Instant| own.now < at + self.timing.lease;
        let follows =
            |voter| voter == own.node_id() || voter != starting && heard_at(voter).is_some_and(is_recent);
        if own.is_quorum(follows) {
            return Some(Lead::HasQuorum);
        }
        let last = heard_at(starting)?;
        let was_responsive =
            |voter: &NodeId| heard_at(*voter).is_some_and(|at| at + self.timing.heartbeat * 2 > last);
        let others = own.membership.voter_ids().filter(|voter| ![starting, own.node_id()].contains(voter));
        Some(Lead::Awaits(others.filter(was_responsive).collect()))
    }

    /// Returns the nodes that have recently answered and share this node's history, each with its report.
    /// Nodes that are rolled back, diverged, or suspected of a rollback are left out. So are those whose
    /// build is too old to vote with this one, although their proofs of a rollback count.
    fn partners(&self) -> impl Iterator<Item = (&Witnessed, &Testimony)> {
        self.testimonies().filter(|(other, testimony)| {
            let is_out = testimony.stage.is_excluded() || testimony.stage == Stage::Disputed;
            let is_too_old = other.introduction.process.supports < ClusterVersion::REQUIRED_OF_PEERS;
            !is_out && !is_too_old && other.differed_at.is_none() && !self.is_barred(&other.introduction)
        })
    }
}
