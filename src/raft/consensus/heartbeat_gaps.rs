//! Tracks the longest recent gap between two messages from the leader. Long round trips, jitter and packet
//! loss all lengthen that gap.

use std::time::{Duration, Instant};

/// The minimum length of a measuring window. Each window records its longest gap between the leader's
/// messages, and only the current and the previous window are kept.
const WINDOW: Duration = Duration::from_secs(30);

/// Tracks the longest gap between two messages from the leader, in the current and the previous `WINDOW`.
#[derive(Debug, Default)]
pub(super) struct HeartbeatGaps {
    window_began: Option<Instant>,
    current: Duration,
    previous: Duration,
    /// The sum of all gaps ever recorded, which is the total time for which a leader's messages were
    /// observed.
    observed: Duration,
}

impl HeartbeatGaps {
    pub(super) fn note(&mut self, gap: Duration, now: Instant) {
        if self.window_began.is_none_or(|began| now - began >= WINDOW) {
            self.previous = std::mem::take(&mut self.current);
            self.window_began = Some(now);
        }
        self.current = self.current.max(gap);
        self.observed += gap;
    }

    pub(super) fn observed(&self) -> Duration {
        self.observed
    }

    pub(super) fn longest(&self) -> Duration {
        self.current.max(self.previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_gap_counts_for_a_window_and_is_forgotten_after_two() {
        let (mut gaps, began) = (HeartbeatGaps::default(), Instant::now());
        let (short, long) = (Duration::from_millis(200), Duration::from_millis(700));
        gaps.note(long, began);
        gaps.note(short, began + WINDOW);
        assert_eq!(gaps.longest(), long);
        gaps.note(short, began + 2 * WINDOW);
        assert_eq!(gaps.longest(), short);
    }
}
