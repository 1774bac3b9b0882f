//! Computes the cluster's time, which is the median of the voters' clocks. The other members' clocks are read
//! from their reports.
//!
//! # Invariants
//! If a member is down, the last reading of its clock is still used, so that its failure does not move the
//! cluster's time.

use std::ops::RangeInclusive;

use aspen_model::{ClusterStatus, NodeId, Role};
use aspen_service::replica::reports::Reports;

/// If this node's clock is within this distance of the median of the voters' clocks, it is used uncorrected
/// as the cluster's time. Readings of other clocks are inexact anyway, because each is delayed by the
/// network.
const TOLERANCE_MS: u64 = 1_000;

/// Whether this node can compute the cluster's time, which is the median of the voters' clocks. That requires
/// this node to be a member, and to have a report from every other voter.
pub(crate) fn are_read(reports: &Reports, status: &ClusterStatus) -> bool {
    status.members.iter().any(|member| member.node_id == status.node_id)
        && other_voters(status).all(|node_id| reports.last(node_id).is_some())
}

/// Returns the range to which this node must clamp its own clock to get the cluster's time. The clamped time
/// is within `TOLERANCE_MS` of the median of the voters' clocks.
pub(crate) fn range_ms(reports: &Reports, status: &ClusterStatus) -> RangeInclusive<u64> {
    let now_ms = |node_id: NodeId| {
        let (at, clock_ms) = reports.last(node_id)?.clock?;
        clock_ms.checked_add(u64::try_from(at.elapsed().as_millis()).ok()?)
    };
    median_range(other_voters(status).filter_map(now_ms).collect(), status.role)
}

fn other_voters(status: &ClusterStatus) -> impl Iterator<Item = NodeId> {
    let voters = status.members.iter().filter(|member| member.role != Role::Learner);
    voters.map(|member| member.node_id).filter(|node_id| *node_id != status.node_id)
}

/// Returns the range to which this node must clamp its clock, so that it is within `TOLERANCE_MS` of the
/// voters' median. `others_ms` holds the other voters' clocks, and this node's own clock counts unless it is
/// a learner.
///
/// With an even number of clocks, the later of the two middle ones is the median. The later one is more
/// likely right, because a clock without a battery is behind, not ahead.
fn median_range(mut others_ms: Vec<u64>, own: Role) -> RangeInclusive<u64> {
    others_ms.sort_unstable();
    let own_count = usize::from(own != Role::Learner);
    let middle = (others_ms.len() + own_count) / 2;
    let earliest = middle.checked_sub(own_count).and_then(|index| others_ms.get(index));
    let earliest = earliest.map_or(0, |ms| ms.saturating_sub(TOLERANCE_MS));
    earliest..=others_ms.get(middle).map_or(u64::MAX, |ms| ms.saturating_add(TOLERANCE_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_voter_and_learner_arrives_at_the_median_of_the_voters() {
        for (minutes, median) in
            [(&[5_u64][..], 5), (&[1, 5], 5), (&[5, 9, 5], 5), (&[9, 1, 5], 5), (&[1, 3, 7, 9], 7)]
        {
            let all_ms: Vec<_> = minutes.iter().map(|minutes| minutes * 60_000).collect();
            let check = |own_ms: u64, others_ms, role| {
                let (earliest, latest) = median_range(others_ms, role).into_inner();
                assert!(
                    own_ms.clamp(earliest, latest).abs_diff(median * 60_000) <= TOLERANCE_MS,
                    "{minutes:?}"
                );
            };
            for own in 0..all_ms.len() {
                let mut others_ms = all_ms.clone();
                check(others_ms.remove(own), others_ms, Role::Leader);
            }
            check(0, all_ms.clone(), Role::Learner);
            check(u64::MAX, all_ms, Role::Learner);
        }
    }
}
