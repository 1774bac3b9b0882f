//! Timers for periodic checks, aligned so that they fire together.
//!
//! A node runs dozens of periodic checks, and most of them cost less than waking a thread. To share the
//! wakeups, each timer fires at multiples of its period, counted from a common origin. Timeouts and backoffs
//! must not use these timers, because they may fire early.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

/// The moment to which all timers are aligned. It is unset under a simulated or paused clock, so timers are
/// not aligned there.
static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Aligns the timers that this process creates from now on.
pub fn align() {
    ORIGIN.get_or_init(Instant::now);
}

/// Returns a timer that ticks at once, and then once per `period`. The second tick may come early, to align
/// the timer with the others. Missed ticks are dropped.
pub fn every(period: Duration) -> Interval {
    let (first, missed) = match ORIGIN.get() {
        Some(origin) => (*origin + round_down(origin.elapsed(), period), MissedTickBehavior::Skip),
        None => (Instant::now(), MissedTickBehavior::Delay),
    };
    let mut ticks = tokio::time::interval_at(first, period);
    ticks.set_missed_tick_behavior(missed);
    ticks
}

/// Sleeps for about one `period`: the end is rounded to the nearest multiple of `period` since `ORIGIN`, if
/// that is set.
pub fn pause(period: Duration) -> Sleep {
    match ORIGIN.get() {
        Some(origin) => tokio::time::sleep_until(*origin + end_of_pause(origin.elapsed(), period)),
        None => tokio::time::sleep(period),
    }
}

fn end_of_pause(now: Duration, period: Duration) -> Duration {
    round_down(now + period * 3 / 2, period)
}

fn round_down(time: Duration, period: Duration) -> Duration {
    let excess_ns = u64::try_from(time.as_nanos() % period.as_nanos());
    time - Duration::from_nanos(excess_ns.expect("no process runs for centuries"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_end_together_and_last_at_least_half_a_period() {
        let end_ms = |now_ms| end_of_pause(Duration::from_millis(now_ms), Duration::from_secs(1)).as_millis();
        assert_eq!([0, 3, 499, 500, 1_003].map(end_ms), [1_000, 1_000, 1_000, 2_000, 2_000]);
    }
}
