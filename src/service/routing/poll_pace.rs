//! Decides in which heartbeat intervals a follower polls its leader.
//!
//! A poll returns the leader's status (its view): when a majority last confirmed the leader, and each
//! member's progress. Heartbeats carry that status too. But a poll's copy is up to one interval newer, and a
//! poll also measures the round-trip time. Only writes and stale reads benefit from this, so an idle follower
//! skips polls.
//!
//! # Invariants
//!
//! A poll is skipped only if the last heartbeat was on time and carried the leader's status.

use std::time::Duration;

use aspen_model::NodeId;

/// A follower counts as idle, and may skip polling the leader, once its `Activity` has not changed for this
/// many heartbeat intervals.
const IDLE_AFTER_INTERVALS: u32 = 25;

/// The values that are compared between heartbeat intervals to detect an idle follower. A change in any of
/// them counts as activity.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Activity {
    pub leader: NodeId,
    pub applied_index: Option<u64>,
    /// The number of stale reads so far. They count as activity because each reports the age of this node's
    /// state, and polling the leader keeps that age low.
    pub stale_read_count: u64,
}

/// Counts the heartbeat intervals in which a follower's [`Activity`] has not changed.
#[derive(Default)]
pub(crate) struct PollPace {
    activity: Option<Activity>,
    unchanged_count: u32,
}

impl PollPace {
    /// Whether to poll the leader now. It must be called once in each heartbeat `interval`. An active
    /// follower always polls. An idle one polls only if the heartbeats with the leader's status (its view)
    /// are late or missing. `carried_ago` is the time since the last such heartbeat.
    pub fn is_due(&mut self, activity: Activity, carried_ago: Option<Duration>, interval: Duration) -> bool {
        let is_unchanged = self.activity.replace(activity) == Some(activity);
        self.unchanged_count = if is_unchanged { self.unchanged_count.saturating_add(1) } else { 0 };
        self.unchanged_count < IDLE_AFTER_INTERVALS || carried_ago.is_none_or(|ago| ago > interval * 5 / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Activity = Activity { leader: NodeId(1), applied_index: Some(7), stale_read_count: 0 };
    const INTERVAL: Duration = Duration::from_millis(200);

    /// The next decision of a follower that has just become idle.
    fn polls(activity: Activity, carried_ago_ms: Option<u64>) -> bool {
        let mut pace = PollPace::default();
        assert!((0..IDLE_AFTER_INTERVALS).all(|_| pace.is_due(IDLE, Some(Duration::ZERO), INTERVAL)));
        pace.is_due(activity, carried_ago_ms.map(Duration::from_millis), INTERVAL)
    }

    #[test]
    fn only_an_idle_follower_whose_heartbeats_carry_views_skips_polls() {
        assert!(!polls(IDLE, Some(210)));
        assert!(polls(IDLE, Some(300)));
        assert!(polls(IDLE, None));
        assert!(polls(Activity { leader: NodeId(2), ..IDLE }, Some(0)));
        assert!(polls(Activity { applied_index: Some(8), ..IDLE }, Some(0)));
        assert!(polls(Activity { stale_read_count: 1, ..IDLE }, Some(0)));
    }
}
