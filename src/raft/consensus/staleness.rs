//! Tracks how stale this node's applied state may be, for reads that do not ask the leader.
//!
//! A confirmation is a moment at which a majority of the voters still follows the leader. At that moment, the
//! leader's log holds every write that any client has seen. This node learns the time and a log index for
//! each confirmation. Once it has applied that index, its state has every write that was acknowledged before
//! that time. All times are on this node's own clock.

use std::time::{Duration, Instant};

/// The confirmations that this node has learned of, and how far its applied state has followed them.
#[derive(Debug, Default)]
pub(super) struct Staleness {
    /// The applied state holds every write that was acknowledged before this moment.
    fresh_at: Option<Instant>,
    /// The oldest pending confirmation, as a log index and the time at which a majority confirmed the leader.
    /// Once this node has applied that index, `fresh_at` advances to that time.
    pending: Option<(u64, Instant)>,
    /// The latest known time at which a majority of the voters still followed the leader.
    confirmed_at: Option<Instant>,
}

impl Staleness {
    pub(super) fn confirmed(&mut self, index: u64, moment: Instant, applied_index: Option<u64>) {
        self.settle(applied_index);
        self.confirmed_at = self.confirmed_at.max(Some(moment));
        if applied_index >= Some(index) {
            self.fresh_at = self.fresh_at.max(Some(moment));
        } else if self.pending.is_none() && self.fresh_at < Some(moment) {
            self.pending = Some((index, moment));
        }
    }

    pub(super) fn confirmed_at(&self) -> Option<Instant> {
        self.confirmed_at
    }

    pub(super) fn fresh_at(&mut self, applied_index: Option<u64>) -> Option<Instant> {
        self.settle(applied_index);
        self.fresh_at
    }

    pub(super) fn lag(&mut self, applied_index: Option<u64>) -> Duration {
        self.settle(applied_index);
        let Some((newest, (_, unreached))) = self.confirmed_at.zip(self.pending) else {
            return Duration::ZERO;
        };
        newest - self.fresh_at.unwrap_or(unreached)
    }

    fn settle(&mut self, applied_index: Option<u64>) {
        if let Some((index, moment)) = self.pending
            && applied_index >= Some(index)
        {
            self.fresh_at = self.fresh_at.max(Some(moment));
            self.pending = None;
        }
        debug_assert!(self.fresh_at <= self.confirmed_at, "no state is fresher than the last confirmation");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_as_fresh_as_the_moment_whose_index_is_applied() {
        let mut staleness = Staleness::default();
        let first = Instant::now();
        let [second, third] = [1, 2].map(|seconds| first + Duration::from_secs(seconds));
        assert_eq!(staleness.fresh_at(Some(9)), None);
        staleness.confirmed(5, second, Some(3));
        assert_eq!(staleness.fresh_at(Some(4)), None, "index 5 is not applied yet");
        staleness.confirmed(7, third, Some(4));
        assert_eq!(staleness.fresh_at(Some(6)), Some(second), "index 7 is not applied yet");
        staleness.confirmed(6, first, Some(6));
        assert_eq!(staleness.fresh_at(Some(9)), Some(second), "older news makes no state older");
    }
}
