//! Decides in which heartbeat intervals a follower polls its leader.
//!
//! A poll costs as much as a heartbeat, and while nothing happens it only shows that the leader still has a majority.
//!
//! # Invariants
//! A poll is skipped only if the last confirmation will be younger than the leader's lease at the next interval.

use std::time::Duration;

use aspen_model::NodeId;

use crate::consensus::timings::RaftTimings;

/// Heartbeat intervals without a change after which a follower is idle.
const IDLE_AFTER_INTERVALS: u32 = 25;

/// An idle follower polls at least once in this many intervals.
const IDLE_POLL_INTERVALS: u32 = 3;

/// The age that a confirmation may reach, however long the lease is. `aspen doctor` trusts it for about twice as long.
const CONFIRMATION_MAX_AGE_MS: u64 = 800;

/// What does not change on an idle follower.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub leader: NodeId,
    pub applied_index: Option<u64>,
    /// Stale reads report their age, which each poll lowers.
    pub stale_read_count: u64,
}

/// For how many intervals a follower has been at its position.
#[derive(Default)]
pub(super) struct PollPace {
    position: Option<Position>,
    unchanged_count: u32,
    skipped_count: u32,
}

impl PollPace {
    /// Whether to poll now. It must be called once in a heartbeat interval, with the age of the applied state.
    pub fn is_due(&mut self, position: Position, age: Option<Duration>, timings: &RaftTimings) -> bool {
        let is_unchanged = self.position.replace(position) == Some(position);
        self.unchanged_count = if is_unchanged { self.unchanged_count.saturating_add(1) } else { 0 };
        let max_age = Duration::from_millis(timings.election_timeout_max_ms.min(CONFIRMATION_MAX_AGE_MS));
        let skips = self.unchanged_count >= IDLE_AFTER_INTERVALS
            && self.skipped_count + 1 < IDLE_POLL_INTERVALS
            && age.is_some_and(|age| age + Duration::from_millis(timings.heartbeat_interval_ms) < max_age);
        self.skipped_count = if skips { self.skipped_count + 1 } else { 0 };
        !skips
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Position = Position { leader: NodeId(1), applied_index: Some(7), stale_read_count: 0 };
    const TIMINGS: RaftTimings = RaftTimings {
        heartbeat_interval_ms: 200,
        election_timeout_min_ms: 500,
        election_timeout_max_ms: 800,
        version_raised_after_ms: None,
    };

    /// The next six decisions of a follower that has just become idle.
    fn polls(position: Position, age_ms: Option<u64>) -> [bool; 6] {
        let mut pace = PollPace::default();
        assert!((0..IDLE_AFTER_INTERVALS).all(|_| pace.is_due(IDLE, Some(Duration::ZERO), &TIMINGS)));
        [(); 6].map(|()| pace.is_due(position, age_ms.map(Duration::from_millis), &TIMINGS))
    }

    #[test]
    fn only_an_idle_follower_with_a_fresh_state_skips_polls() {
        assert_eq!(polls(IDLE, Some(599)), [false, false, true, false, false, true]);
        assert_eq!(polls(IDLE, Some(600)), [true; 6]);
        assert_eq!(polls(IDLE, None), [true; 6]);
        assert_eq!(polls(Position { leader: NodeId(2), ..IDLE }, Some(0)), [true; 6]);
        assert_eq!(polls(Position { applied_index: Some(8), ..IDLE }, Some(0)), [true; 6]);
        assert_eq!(polls(Position { stale_read_count: 1, ..IDLE }, Some(0)), [true; 6]);
    }
}
