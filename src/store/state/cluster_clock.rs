//! The wall-clock time on which the members agree. It decides when auth tokens and join tickets expire.
//!
//! The cluster's time is this machine's time, clamped to a range that is derived from the other members'
//! clocks. The range advances with the monotonic clock, so setting this machine's clock does not move the
//! range. Code that applies a request must never read this time.

use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::Instant;

use crate::mutex::lock_anyway;

/// The cluster's time, as one member knows it.
#[derive(Debug, Default)]
pub struct ClusterClock {
    range_ms: Mutex<Option<(Instant, RangeInclusive<u64>)>>,
}

impl ClusterClock {
    /// The cluster's current time, in milliseconds since 1970. It is this machine's time, clamped to the
    /// range from `confine` if one was set.
    pub fn now_ms(&self) -> u64 {
        let own_ms = aspen_model::clock::now_ms();
        let range_ms = lock_anyway(&self.range_ms).clone();
        let Some((at, range_ms)) = range_ms else { return own_ms };
        let passed_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        own_ms.max(range_ms.start().saturating_add(passed_ms)).min(range_ms.end().saturating_add(passed_ms))
    }

    /// Sets the range to which `now_ms` clamps this machine's time. The range is for the present moment, and
    /// from then on advances with the monotonic clock.
    pub fn confine(&self, range_ms: RangeInclusive<u64>) {
        *lock_anyway(&self.range_ms) = Some((Instant::now(), range_ms));
    }
}
