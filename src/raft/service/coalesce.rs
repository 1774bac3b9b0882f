//! Batches requests to the leader: all that wait share one round.
//!
//! A request may use a round only if the round began after the request did. So requests that arrive while a
//! round is under way share the next one.

use aspen_model::{KvError, limits};
use tokio::sync::{mpsc, oneshot};

/// Someone who waits for the next round.
type Waiter<Q, A> = (Q, oneshot::Sender<Result<A, KvError>>);

/// Shares rounds among requests.
pub(super) struct Rounds<Q, A>(mpsc::Sender<Waiter<Q, A>>);

impl<Q: Send + 'static, A: Send + 'static> Rounds<Q, A> {
    /// Starts the task that runs the rounds. A round gives an answer to each of its requests, in their order. The task ends
    /// when this is dropped.
    pub(super) fn start<F, R>(round: F) -> Self
    where
        F: Fn(Vec<Q>) -> R + Send + 'static,
        R: Future<Output = Result<Vec<A>, KvError>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(limits::CLIENT_REQUESTS_MAX_COUNT);
        tokio::spawn(run(receiver, round));
        Self(sender)
    }

    /// The answer of the next round.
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
    while receiver.recv_many(&mut waiters, limits::CLIENT_REQUESTS_MAX_COUNT).await > 0 {
        let (requests, senders): (Vec<Q>, Vec<_>) = waiters.drain(..).unzip();
        // A waiter may have timed out.
        match round(requests).await {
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
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn requests_share_a_round_that_began_after_them_and_no_other() {
        let started = Arc::new(AtomicU64::new(0));
        let gate = Arc::new(Semaphore::new(0));
        let shared = Rounds::start({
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
