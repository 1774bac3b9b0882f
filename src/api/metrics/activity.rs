//! Measures the load from clients, and keeps samples of it for the last ten minutes.
//!
//! # Invariants
//! The times of the samples are multiples of `SAMPLE_INTERVAL_MS`, rise strictly, and span less than
//! `HISTORY_MS`. This holds even if the system clock is changed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::clock::now_ms;
use aspen_model::{Activity, ActivitySample};
use aspen_store::mutex::lock;

use super::meter::{Meter, Tally};
use crate::traffic::Traffic;

/// Time between two samples: short enough for a plot to look live.
const SAMPLE_INTERVAL_MS: u64 = 2_000;

/// Time for which load samples are kept. The samples of this period take about 30 kB as JSON. Prometheus is
/// the tool for longer histories.
const HISTORY_MS: u64 = 10 * 60 * 1_000;

/// Counts and times the writes and reads that this node answers for clients, and keeps recent samples of that
/// load.
#[derive(Debug)]
pub struct Load {
    pub(crate) puts: Meter,
    pub(crate) gets: Meter,
    /// Measures the request load by client and by key prefix, for `aspen top`.
    pub traffic: Arc<Traffic>,
    samples: Mutex<VecDeque<ActivitySample>>,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            puts: Meter::new("put"),
            gets: Meter::new("get"),
            traffic: Arc::default(),
            samples: Mutex::default(),
        }
    }
}

impl Load {
    /// Returns the load samples of the last ten minutes, the oldest first.
    pub fn activity(&self) -> Activity {
        Activity { interval_ms: SAMPLE_INTERVAL_MS, samples: lock(&self.samples).iter().copied().collect() }
    }

    /// Waits for the end of the current sample interval, and stores a sample of the load since the time
    /// `since`. Then resets `since` to now. `watchers` returns the number of open watches.
    pub async fn sample_next(&self, since: &mut Instant, watchers: impl Fn() -> u64) {
        let now = now_ms();
        tokio::time::sleep(Duration::from_millis(nearest_tick(now) + SAMPLE_INTERVAL_MS - now)).await;
        let elapsed = std::mem::replace(since, Instant::now()).elapsed();
        let watchers = watchers();
        metrics::gauge!("aspen_watchers").set(watchers as f64);
        self.keep(sample(now_ms(), elapsed, self.puts.take(), self.gets.take(), watchers));
    }

    fn keep(&self, new: ActivitySample) {
        let mut samples = lock(&self.samples);
        samples.retain(|old| old.at_ms < new.at_ms && new.at_ms - old.at_ms < HISTORY_MS);
        samples.push_back(new);
    }
}

/// Rounds a wall-clock time to the nearest multiple of the sample interval. Rounding down would be wrong,
/// because the timer may fire just before the wall clock reaches the multiple.
fn nearest_tick(at_ms: u64) -> u64 {
    (at_ms + SAMPLE_INTERVAL_MS / 2) / SAMPLE_INTERVAL_MS * SAMPLE_INTERVAL_MS
}

fn sample(now_ms: u64, elapsed: Duration, puts: Tally, gets: Tally, watchers: u64) -> ActivitySample {
    // Two decimals keep the JSON short.
    let per_s = |tally: Tally| (tally.count as f64 / elapsed.as_secs_f64() * 100.0).round() / 100.0;
    let mean_ms = |tally: Tally| tally.sum_us.checked_div(tally.count).map(|us| us as f64 / 1_000.0);
    ActivitySample {
        at_ms: nearest_tick(now_ms),
        puts_per_s: per_s(puts),
        gets_per_s: per_s(gets),
        put_ms: mean_ms(puts),
        get_ms: mean_ms(gets),
        watchers,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times_kept(ticks_ms: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let load = Load::default();
        for now_ms in ticks_ms {
            load.keep(sample(now_ms, Duration::from_secs(2), Tally::default(), Tally::default(), 0));
        }
        load.activity().samples.iter().map(|sample| sample.at_ms).collect()
    }

    #[test]
    fn a_late_sample_divides_by_the_time_that_really_passed() {
        let puts = Tally { count: 10, sum_us: 15_000 };
        let late = sample(8_003, Duration::from_secs(4), puts, Tally::default(), 7);
        assert_eq!(
            serde_json::to_string(&late).unwrap(),
            r#"{"at_ms":8000,"puts_per_s":2.5,"gets_per_s":0.0,"put_ms":1.5,"get_ms":null,"watchers":7}"#
        );
    }

    #[test]
    fn ten_minutes_are_kept_oldest_first() {
        let kept = times_kept((1..=400).map(|tick| tick * 2_000));
        assert_eq!((kept.len(), kept[0], kept[299]), (300, 202_000, 800_000));
    }

    #[test]
    fn times_rise_when_the_clock_is_set_back() {
        assert_eq!(times_kept([1_999, 4_001, 6_000, 8_000, 4_200]), [2_000, 4_000]);
    }
}
