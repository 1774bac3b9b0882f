//! The clocks of the other members, as their reports show them. The median of the voters' clocks is the cluster's time.
//!
//! # Invariants
//! A member that is down counts with its last reading, so that its failure does not move the cluster's time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use aspen_model::{ClusterStatus, NodeId, Role};

/// Difference from the median that is not corrected. A reading is late by the time that its report travels.
const TOLERANCE_MS: u64 = 1_000;

/// When each member last reported, with its time. The reports of early releases have none.
type Readings = BTreeMap<NodeId, (Instant, Option<u64>)>;

#[derive(Default)]
pub(crate) struct Clocks(Mutex<Readings>);

impl Clocks {
    pub fn note(&self, node_id: NodeId, clock_ms: Option<u64>) {
        self.lock().insert(node_id, (Instant::now(), clock_ms));
    }

    /// The other voters that have not reported yet.
    pub fn unread(&self, status: &ClusterStatus) -> Vec<NodeId> {
        other_voters(status).filter(|node_id| !self.lock().contains_key(node_id)).collect()
    }

    /// The range into which this node's time must be moved to give the median. It also forgets past members.
    pub fn range_ms(&self, status: &ClusterStatus) -> RangeInclusive<u64> {
        let mut readings = self.lock();
        readings.retain(|node_id, _| status.members.iter().any(|member| member.node_id == *node_id));
        let now_ms = |node_id: NodeId| {
            let (at, clock_ms) = *readings.get(&node_id)?;
            clock_ms?.checked_add(u64::try_from(at.elapsed().as_millis()).ok()?)
        };
        median_range(other_voters(status).filter_map(now_ms).collect(), status.role)
    }

    fn lock(&self) -> MutexGuard<'_, Readings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn other_voters(status: &ClusterStatus) -> impl Iterator<Item = NodeId> {
    let voters = status.members.iter().filter(|member| member.role != Role::Learner);
    voters.map(|member| member.node_id).filter(|node_id| *node_id != status.node_id)
}

/// Of two clocks in the middle the later one counts, because a clock without a battery is behind.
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
