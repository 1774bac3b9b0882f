//! Wall-clock time, as it is written in requests, answers and reports.

use std::time::{SystemTime, UNIX_EPOCH};

/// This machine's wall-clock time, in milliseconds since 1970.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// One second, which is the precision of the times that are recorded for revisions.
pub const SECOND_MS: u64 = 1_000;

/// Rounds a time down to a whole second.
pub fn whole_second_ms(time_ms: u64) -> u64 {
    time_ms - time_ms % SECOND_MS
}
