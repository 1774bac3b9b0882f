//! Keeps a fixed number of requests in flight, and times each of them.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::bail;
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;

/// Time without a new operation after which a load fails.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// When a load ends. Operations that have begun by then are completed, and count.
#[derive(Clone, Copy, Debug)]
pub enum Until {
    Elapsed(Duration),
    Count(u64),
}

/// The latencies of a load's operations, and the time that all of them took.
#[derive(Debug)]
pub struct Timed {
    sorted: Vec<Duration>,
    pub elapsed: Duration,
}

impl Timed {
    pub fn new(mut latencies: Vec<Duration>, elapsed: Duration) -> Self {
        latencies.sort_unstable();
        Self { sorted: latencies, elapsed }
    }

    pub fn count(&self) -> usize {
        self.sorted.len()
    }

    pub fn ops_per_s(&self) -> f64 {
        self.count() as f64 / self.elapsed.as_secs_f64()
    }

    /// The latency that this percentage of the operations does not exceed.
    pub fn percentile_ms(&self, percent: usize) -> Option<f64> {
        let at = (self.count() * percent).div_ceil(100).checked_sub(1)?;
        Some(self.sorted[at].as_secs_f64() * 1e3)
    }
}

/// Lets each worker run one operation after another. Operations are numbered from 0. The first error ends the
/// load.
pub async fn drive<W>(
    workers: impl IntoIterator<Item = W>,
    until: Until,
    operation: impl AsyncFn(&mut W, u64) -> anyhow::Result<()>,
) -> anyhow::Result<Timed> {
    let (began, next) = (Instant::now(), Cell::new(0));
    let work = async |mut worker: W| {
        let (mut latencies, mut sent) = (Vec::new(), Instant::now());
        while match until {
            Until::Elapsed(limit) => sent - began < limit,
            Until::Count(count) => next.get() < count,
        } {
            operation(&mut worker, next.replace(next.get() + 1)).await?;
            let answered = Instant::now();
            latencies.push(answered - sent);
            sent = answered;
        }
        anyhow::Ok(latencies)
    };
    let workers: FuturesUnordered<_> = workers.into_iter().map(&work).collect();
    tokio::select! {
        // The workers share one task, whose budget would make most of them wait for a second poll.
        latencies = tokio::task::coop::unconstrained(workers.try_concat()) => {
            Ok(Timed::new(latencies?, began.elapsed()))
        }
        () = stalled(&next) => bail!("a request had no answer for {} s", STALL_TIMEOUT.as_secs()),
    }
}

/// One timer for the whole load costs the client less than one for each request.
async fn stalled(next: &Cell<u64>) {
    loop {
        let before = next.get();
        tokio::time::sleep(STALL_TIMEOUT).await;
        if next.get() == before {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn each_number_is_run_once_and_an_error_ends_the_load() {
        let seen = RefCell::new(Vec::new());
        let note = async |_: &mut u8, number| {
            seen.borrow_mut().push(number);
            tokio::task::yield_now().await;
            Ok(())
        };
        assert_eq!(drive(0..4, Until::Count(10), note).await.unwrap().count(), 10);
        assert_eq!(seen.into_inner(), Vec::from_iter(0..10));
        let failed = drive(0..4, Until::Count(10), async |_, _| bail!("refused")).await;
        assert_eq!(failed.unwrap_err().to_string(), "refused");
    }

    #[test]
    fn a_percentile_is_a_latency_that_was_measured() {
        let timed = Timed::new((1..=200).rev().map(Duration::from_secs).collect(), Duration::from_secs(1));
        assert_eq!((timed.percentile_ms(50), timed.percentile_ms(99)), (Some(100e3), Some(198e3)));
        assert_eq!(Timed::new(Vec::new(), Duration::ZERO).percentile_ms(99), None);
    }
}
