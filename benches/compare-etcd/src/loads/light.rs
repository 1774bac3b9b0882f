//! Light writes, which show what background work costs the clients: a few each update an object, and then
//! pause.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use etcd_client::Client;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::kubernetes::Objects;
use super::workers;
use crate::drive::STALL_TIMEOUT;

const WRITERS: usize = 4;
const PAUSE: Duration = Duration::from_millis(10);

/// The time over which the worst rate is taken.
pub const WINDOW: Duration = Duration::from_secs(5);

/// What the writers achieved.
pub struct LightWrites {
    /// The start, and then the time of each acknowledgement.
    times: Vec<Instant>,
    end: Instant,
    pub errors: u64,
}

impl LightWrites {
    /// Writes until the work is done, and for at least one [`WINDOW`]. Also returns the work's result and its
    /// time.
    pub async fn beside<T>(
        objects: &Objects,
        clients: &[Client],
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(Self, T, Duration)> {
        let began = Instant::now();
        let (times, errors) = (RefCell::new(vec![began]), Cell::new(0));
        let writers = workers(clients, WRITERS).map(async |client| {
            loop {
                match timeout(STALL_TIMEOUT, objects.put_any(client.clone())).await {
                    Ok(Ok(())) => times.borrow_mut().push(Instant::now()),
                    _ => errors.set(errors.get() + 1),
                }
                sleep(PAUSE).await;
            }
        });
        let timed = async {
            let (done, elapsed) = (work.await?, began.elapsed());
            sleep(WINDOW.saturating_sub(elapsed)).await;
            anyhow::Ok((done, elapsed))
        };
        let (done, elapsed) = tokio::select! {
            timed = timed => timed?,
            _ = join_all(writers) => unreachable!("the writers never stop"),
        };
        Ok((Self { times: times.take(), end: Instant::now(), errors: errors.get() }, done, elapsed))
    }

    /// Writes a second in the worst window. That one begins at the start, or just after an acknowledgement.
    pub fn worst_rate(&self) -> f64 {
        let count_until = |until: Instant| self.times.partition_point(|time| *time <= until);
        let starts = self.times.iter().filter(|from| **from + WINDOW <= self.end);
        let fewest = starts.map(|from| count_until(*from + WINDOW) - count_until(*from)).min();
        fewest.expect("the writes last for at least one window") as f64 / WINDOW.as_secs_f64()
    }

    /// The longest time without any acknowledgement.
    pub fn longest_pause(&self) -> Duration {
        let following = self.times.iter().skip(1).chain([&self.end]);
        self.times.iter().zip(following).map(|(from, to)| *to - *from).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_in_full_wherever_it_falls() {
        let began = Instant::now();
        let at = |second| began + Duration::from_secs(second);
        for stall in [1..5, 4..8, 17..21] {
            let times = (0..=20).filter(|second| !stall.contains(second)).map(at).collect();
            let writes = LightWrites { times, end: at(20), errors: 0 };
            assert_eq!(writes.worst_rate(), 0.2, "{stall:?}");
            assert!(writes.longest_pause() >= Duration::from_secs(4), "{stall:?}");
        }
    }
}
