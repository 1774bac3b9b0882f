//! Adapts the write window (the limit on write bytes in flight) to the latency of writes, as delay-based
//! congestion control does.
//!
//! The base latency is the latency of a write with no queue ahead of it. The target latency is the base
//! latency plus a tolerated queueing delay. That delay equals the base latency, clamped to fixed limits.
//!
//! The window grows while writes are faster than the target, and shrinks while they are slower. That keeps
//! the slowest link or disk busy, and its queue short.

use std::time::Duration;

use aspen_model::limits;
use aspen_raft::forward::SMALL_WRITE_MAX_BYTES;
use tokio::time::Instant;

/// The initial and smallest limit on write bytes in flight. It holds thousands of typical writes, and takes
/// 0.4 s to send at 10 Mbit/s.
pub(super) const WRITE_WINDOW_MIN_BYTES: usize = 512 * 1024;

/// The largest limit on write bytes in flight. It is enough to saturate 1 Gbit/s at a latency of 250 ms.
const WRITE_WINDOW_MAX_BYTES: usize = 32 * 1024 * 1024;

/// Lower limit of the queueing delay that is tolerated for small writes. The queueing delay is the latency
/// above that of a write with no queue. If it is longer than tolerated, the write window (the limit on bytes
/// in flight) shrinks. With a lower limit, batches on a LAN would have too few writes to share the cost of an
/// fsync.
const SMALL_DELAY_MIN: Duration = Duration::from_millis(20);

/// Like `SMALL_DELAY_MIN`, but for large writes. Each takes milliseconds of CPU time, so a tolerated queueing
/// delay of 20 ms would allow only about three per batch.
const LARGE_DELAY_MIN: Duration = Duration::from_millis(60);

/// Upper limit of the queueing delay that is tolerated for a write. A longer delay shrinks the write window
/// (the limit on bytes in flight). On a slow link, latency is mostly transfer time, so more concurrent writes
/// would not raise throughput.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(250);

/// Upper limit of the target latency: a slower write always shrinks the write window (the limit on bytes in
/// flight). This holds even if the latency comes from other members' queued writes, and this node has no
/// queue.
const TARGET_MAX: Duration = Duration::from_millis(limits::REQUEST_TIMEOUT_MS / 4);

/// If writes use less than half of the write window (the limit on bytes in flight) for this long, the window
/// returns to its initial size. The leader or the link may have changed meanwhile.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(3);

/// The size and latency of one finished write, used to resize the window.
pub(super) struct Sample {
    pub(super) bytes: usize,
    /// The bytes of all writes that were in flight when this write began, including its own.
    pub(super) in_flight_bytes: usize,
    pub(super) began: Instant,
    pub(super) took: Duration,
}

pub(super) struct Sizing {
    pub(super) window_bytes: usize,
    base_latency: Duration,
    /// When the window was last well used: the end time of the last write that began with the window at least
    /// half full.
    used_at: Instant,
}

impl Sizing {
    pub(super) fn new(now: Instant) -> Self {
        Self { window_bytes: WRITE_WINDOW_MIN_BYTES, base_latency: TARGET_MAX, used_at: now }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if now > self.used_at + UNUSED_TIMEOUT {
            self.window_bytes = WRITE_WINDOW_MIN_BYTES;
        }
    }

    /// Adjusts the write window (the limit on bytes in flight) after a write has ended.
    ///
    /// The window changes by `bytes * (factor - 1)`. The factor is the target latency divided by the measured
    /// latency, clamped to between 0.5 and 2. So a full window of writes at most halves or doubles the
    /// window.
    pub(super) fn note(&mut self, Sample { bytes, in_flight_bytes, began, took }: Sample) {
        let had_no_queue = in_flight_bytes <= bytes.max(WRITE_WINDOW_MIN_BYTES);
        if had_no_queue || took < self.base_latency {
            self.base_latency = took;
        }
        let delay_min = if bytes <= SMALL_WRITE_MAX_BYTES { SMALL_DELAY_MIN } else { LARGE_DELAY_MIN };
        let queue_delay = self.base_latency.clamp(delay_min, QUEUE_DELAY_MAX);
        let target = TARGET_MAX.min(self.base_latency + queue_delay);
        if in_flight_bytes * 2 >= self.window_bytes {
            self.used_at = began + took;
        } else if took <= target {
            // The write was fast, but the window was less than half full. That does not show that a larger
            // window would be fast too, so do not grow it.
            return;
        }
        let scaled = bytes as u128 * target.as_micros() / took.as_micros().max(1);
        let scaled = usize::try_from(scaled).unwrap_or(usize::MAX).clamp(bytes / 2, bytes * 2);
        let resized = (self.window_bytes + scaled).saturating_sub(bytes);
        self.window_bytes = resized.clamp(WRITE_WINDOW_MIN_BYTES, WRITE_WINDOW_MAX_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const BYTES: usize = 200_000;

    /// Saturates a link that takes `transfer_ms` for each write. Returns the share of the time in which it
    /// was busy, and the last latency.
    fn saturate(sizing: &mut Sizing, transfer_ms: u64, round_trip_ms: u64) -> (f64, Duration) {
        let (transfer, start) = (Duration::from_millis(transfer_ms), Instant::now());
        let (mut now, mut free_at, mut in_flight) = (start, start, VecDeque::new());
        for _ in 0..10_000 {
            while (in_flight.len() + 1) * BYTES <= sizing.window_bytes {
                free_at = free_at.max(now) + transfer;
                let took = free_at + Duration::from_millis(round_trip_ms) - now;
                let in_flight_bytes = (in_flight.len() + 1) * BYTES;
                in_flight.push_back(Sample { bytes: BYTES, in_flight_bytes, began: now, took });
            }
            let ended = in_flight.pop_front().unwrap();
            now = ended.began + ended.took;
            sizing.note(ended);
        }
        ((transfer * 10_000).div_duration_f64(now - start), in_flight[0].took)
    }

    #[test]
    fn a_queue_of_40_ms_shrinks_the_window_of_small_writes_and_grows_that_of_large_ones() {
        const FULL_BYTES: usize = 2 * WRITE_WINDOW_MIN_BYTES;
        let window_after = |bytes| {
            let began = Instant::now();
            let base_latency = Duration::from_millis(5);
            let mut sizing = Sizing { window_bytes: FULL_BYTES, base_latency, used_at: began };
            let took = base_latency + Duration::from_millis(40);
            sizing.note(Sample { bytes, in_flight_bytes: FULL_BYTES, began, took });
            sizing.window_bytes
        };
        assert!(window_after(SMALL_WRITE_MAX_BYTES) < FULL_BYTES);
        assert!(window_after(SMALL_WRITE_MAX_BYTES + 1) > FULL_BYTES);
    }

    #[test]
    fn window_fills_each_link_with_a_short_queue_and_expires_when_unused() {
        let mut sizing = Sizing::new(Instant::now());
        for (transfer_ms, round_trip_ms, latency_max_ms) in [(2, 1, 80), (160, 1, 700), (2, 100, 300)] {
            let (busy, latency) = saturate(&mut sizing, transfer_ms, round_trip_ms);
            assert!(busy > 0.9 && latency.as_millis() < latency_max_ms, "{transfer_ms}: {busy}, {latency:?}");
        }
        sizing.expire(sizing.used_at + UNUSED_TIMEOUT * 2);
        assert_eq!(sizing.window_bytes, WRITE_WINDOW_MIN_BYTES);
    }
}
