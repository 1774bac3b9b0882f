//! The order in which requests are served, and what cancelled ones leave behind.

use futures::future::join_all;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Queues requests, each a flow and an amount, and returns the flows in the order in which they are served.
async fn served(waiting_max_count: usize, requests: &[(u64, usize)]) -> Vec<u64> {
    let (queue, order) = (&FairQueue::new(1, waiting_max_count), &Mutex::new(Vec::new()));
    let held = queue.try_acquire(1);
    let mut all = join_all(requests.iter().map(|&(flow, amount)| async move {
        if let Some(_permit) = queue.acquire(Flow(flow), amount, TIMEOUT).await {
            order.lock().unwrap().push(flow);
        }
    }));
    assert!(futures::poll!(&mut all).is_pending());
    drop(held);
    all.await;
    order.lock().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn connections_take_turns_by_amounts() {
    let requests = [(1, 10), (1, 10), (1, 10), (2, 4), (2, 4), (2, 4), (2, 4)];
    assert_eq!(served(10, &requests).await, [2, 2, 1, 2, 2, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn full_queue_refuses_the_longest_backlog() {
    assert_eq!(served(3, &[(1, 5), (1, 5), (1, 5), (2, 5)]).await, [1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn request_that_gives_up_before_or_after_its_grant_holds_nothing() {
    let queue = FairQueue::new(10, 10);
    let held = queue.try_acquire(10);
    assert!(queue.acquire(Flow(1), 5, TIMEOUT).await.is_none());
    let mut granted = Box::pin(queue.acquire(Flow(1), 5, TIMEOUT));
    assert!(futures::poll!(&mut granted).is_pending());
    drop(held);
    drop(granted);
    assert!(queue.try_acquire(10).is_some());
    assert!(lock(&queue.0).backlogs.is_empty());
}
