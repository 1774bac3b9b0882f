//! Limits the log lines that unauthenticated connections can cause.

use std::time::Duration;
use std::time::Instant;

/// Minimum time between two log lines about the same unauthenticated peer, or about peers that were rejected
/// for the same reason.
pub const UNAUTHENTICATED_LOG_INTERVAL_MS: u64 = 10_000;

/// Throttles the log line for an event that unauthenticated peers can cause at any rate. The line is written
/// at most once in each interval, with the number of events since the previous line.
#[derive(Debug, Default)]
pub struct LogThrottle {
    since: u64,
    last: Option<Instant>,
}

impl LogThrottle {
    /// Counts one event. If a log line is due, returns the number of events since the previous line.
    pub fn note(&mut self, now: Instant) -> Option<u64> {
        let interval = Duration::from_millis(UNAUTHENTICATED_LOG_INTERVAL_MS);
        self.since += 1;
        if self.last.is_some_and(|at| now.saturating_duration_since(at) < interval) {
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.since))
    }
}
