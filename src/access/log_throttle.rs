//! Limits the log lines that unauthenticated connections can cause.

use std::time::Duration;
use std::time::Instant;

/// Time between two log lines about the same stranger, or about strangers turned away for the same reason.
pub const STRANGER_LOG_INTERVAL_MS: u64 = 10_000;

/// A line in the log about what strangers may cause as often as they like: it is written once in a while, with
/// their number.
#[derive(Debug, Default)]
pub struct LogThrottle {
    since: u64,
    last: Option<Instant>,
}

impl LogThrottle {
    /// Notes one more, and says how many there were since the last line if one is due.
    pub fn note(&mut self, now: Instant) -> Option<u64> {
        let interval = Duration::from_millis(STRANGER_LOG_INTERVAL_MS);
        self.since += 1;
        if self.last.is_some_and(|at| now.saturating_duration_since(at) < interval) {
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.since))
    }
}
