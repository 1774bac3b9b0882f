//! Batches requests to the leader: all waiting requests share one call, which is called a round.
//!
//! A request may use a round only if the round began after the request did. On a local network, the requests
//! that arrive during a round wait for it to end, and share the next round. Between distant sites that wait
//! would cost half a round trip on average, so there a new round starts while earlier rounds are still in
//! flight.

use std::time::Duration;

use aspen_model::{KvError, limits};
use aspen_store::runtime::PanicAlarm;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Under load, about this many rounds (batched calls to the leader) start per round trip time, as far as
/// `SPACING_MIN` and `SPACING_MAX` allow. On average, a request waits half the time between two rounds.
const ROUNDS_PER_ROUND_TRIP: u32 = 10;

/// The minimum time between the starts of two overlapping rounds (batched calls to the leader). On a local
/// network a round takes less than this, so rounds do not overlap and batches stay large.
const SPACING_MIN: Duration = Duration::from_millis(2);

/// The maximum spacing between the starts of overlapping rounds (batched calls to the leader). The spacing
/// grows with the last round's duration, so this cap matters after a slow round, such as one that waited for
/// an election.
const SPACING_MAX: Duration = Duration::from_millis(25);

/// The most rounds (batched calls to the leader) that may be in flight at once. The limit is normally reached
/// only while there is no leader to answer them.
const IN_FLIGHT_MAX_COUNT: usize = 32;

/// A request that waits for the next round, and the channel for its answer.
type Waiter<Q, A> = (Q, oneshot::Sender<Result<A, KvError>>);

/// A queue that gathers waiting requests into rounds. A round is one call that answers the whole batch.
pub(super) struct Rounds<Q, A>(mpsc::Sender<Waiter<Q, A>>);

impl<Q: Send + 'static, A: Send + 'static> Rounds<Q, A> {
    /// Starts the task that runs the rounds. For each batch it calls `round`, which must return one answer
    /// for each request, in the same order. The task ends when the returned value is dropped.
    pub(super) fn start<F, R>(alarm: &PanicAlarm, round: F) -> Self
    where
        F: Fn(Vec<Q>) -> R + Send + 'static,
        R: Future<Output = Result<Vec<A>, KvError>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(limits::CLIENT_REQUESTS_MAX_COUNT);
        alarm.spawn(run(receiver, round));
        Self(sender)
    }

    /// Adds a request to the next round, and waits for its answer.
    pub(super) async fn ask(&self, request: Q) -> Result<A, KvError> {
        let ended = || KvError::Stopping { reason: "the node is stopping".to_owned() };
        let (sender, receiver) = oneshot::channel();
        self.0.send((request, sender)).await.map_err(|_| ended())?;
        receiver.await.map_err(|_| ended())?
    }
}

async fn run<Q, A, F, R>(mut receiver: mpsc::Receiver<Waiter<Q, A>>, round: F)
where
    F: Fn(Vec<Q>) -> R + Send,
    R: Future<Output = Result<Vec<A>, KvError>> + Send,
{
    let mut waiters = Vec::new();
    let mut in_flight = FuturesUnordered::new();
    let mut spacing = SPACING_MIN;
    let mut last_began = Instant::now();
    loop {
        let has_slot = in_flight.len() < IN_FLIGHT_MAX_COUNT;
        let may_begin_at = (!in_flight.is_empty()).then_some(last_began + spacing);
        let next = async {
            if let Some(at) = may_begin_at {
                tokio::time::sleep_until(at).await;
            }
            receiver.recv_many(&mut waiters, limits::CLIENT_REQUESTS_MAX_COUNT).await
        };
        tokio::select! {
            biased;
            Some(took) = in_flight.next() => spacing = spacing_after(took),
            count = next, if has_slot => {
                if count == 0 {
                    return;
                }
                last_began = Instant::now();
                let (requests, senders) = waiters.drain(..).unzip();
                in_flight.push(answer(round(requests), senders));
            }
        }
    }
}

fn spacing_after(round_trip: Duration) -> Duration {
    (round_trip / ROUNDS_PER_ROUND_TRIP).clamp(SPACING_MIN, SPACING_MAX)
}

/// Awaits `round`, the call for one batch of requests, and sends each waiter its answer or the call's error.
/// Returns how long the call took.
async fn answer<A>(
    round: impl Future<Output = Result<Vec<A>, KvError>>,
    senders: Vec<oneshot::Sender<Result<A, KvError>>>,
) -> Duration {
    let began = Instant::now();
    // Failed sends are ignored, because a waiter may have timed out.
    match round.await {
        Ok(answers) => {
            for (sender, answer) in senders.into_iter().zip(answers) {
                sender.send(Ok(answer)).ok();
            }
        }
        Err(error) => {
            for sender in senders {
                sender.send(Err(error.clone())).ok();
            }
        }
    }
    began.elapsed()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::sync::Semaphore;

    use super::*;

    /// The clock is virtual, so the times are exact.
    #[tokio::test(start_paused = true)]
    async fn a_request_between_sites_does_not_wait_for_an_earlier_round() {
        const ROUND_TRIP: Duration = Duration::from_millis(100);
        let rounds = Rounds::start(&PanicAlarm::default(), |requests: Vec<()>| async move {
            let began = Instant::now();
            tokio::time::sleep(ROUND_TRIP).await;
            Ok(vec![began; requests.len()])
        });
        let ask = async |after_ms| {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            let asked = Instant::now();
            let began = rounds.ask(()).await.unwrap();
            assert!(began >= asked, "the round began before its request");
            assert!(asked.elapsed() <= ROUND_TRIP * 115 / 100, "{:?}", asked.elapsed());
            began
        };
        rounds.ask(()).await.unwrap();
        let mut began = futures::future::join_all((0..1_000).map(ask)).await;
        began.dedup();
        assert!(began.len() <= 110, "{} rounds for 1,000 requests in ten round trips", began.len());
    }

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_round_that_began_after_them_and_no_other() {
        let started = Arc::new(AtomicU64::new(0));
        let gate = Arc::new(Semaphore::new(0));
        let shared = Rounds::start(&PanicAlarm::default(), {
            let (started, gate) = (started.clone(), gate.clone());
            move |requests: Vec<u64>| {
                let number = started.fetch_add(1, Ordering::SeqCst) + 1;
                let gate = gate.clone();
                async move {
                    gate.acquire().await.expect("the gate stays open").forget();
                    Ok(requests.into_iter().map(|request| (request, number)).collect())
                }
            }
        });
        let shared = Arc::new(shared);
        let ask = |request| {
            tokio::spawn({
                let shared = shared.clone();
                async move { shared.ask(request).await }
            })
        };

        let first = ask(0);
        while started.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let later: Vec<_> = (1..=10).map(ask).collect();
        while shared.0.capacity() > limits::CLIENT_REQUESTS_MAX_COUNT - 10 {
            tokio::task::yield_now().await;
        }
        gate.add_permits(2);
        assert_eq!(first.await.unwrap(), Ok((0, 1)));
        for (request, answer) in (1..=10).zip(later) {
            assert_eq!(answer.await.unwrap(), Ok((request, 2)), "ten requests shared the second round");
        }
    }
}
