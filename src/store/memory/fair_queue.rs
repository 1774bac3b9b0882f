//! A semaphore that is shared fairly among connections, weighted by the amounts that they ask for
//! (self-clocked fair queueing).
//!
//! Each waiting request gets a virtual finish time: a start time plus the amount that it asks for. The start
//! time is the later of two finish times, that of the connection's previous request and that of the last
//! request served. The earliest finish time is served first, so a connection with many waiting requests
//! mostly delays itself.
//!
//! # Invariants
//!
//! - The sum of all permits stays within the capacity. As an exception, a permit larger than the capacity is
//!   granted if no other is held.
//! - A full queue refuses the request that it would serve last, so one connection cannot lock others out.
//! - A wait times out only if no permit is released and no holder reports progress for the whole timeout.
//!   Later arrivals cannot overtake a request forever.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::ReplyShare;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::mutex::lock;

/// Identifies a party that takes turns with others in a fair queue. It is usually a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Flow(pub u64);

tokio::task_local! {
    static CURRENT_FLOW: Flow;
}

impl Flow {
    /// Returns the flow (usually a client's connection) that the enclosing call of `enter` has set. Outside
    /// such a call it returns `Flow(0)`, which all other work shares.
    pub fn current() -> Self {
        CURRENT_FLOW.try_with(|flow| *flow).unwrap_or(Self(0))
    }

    /// Makes this the current flow while `poll` runs. Code in lower layers can then queue requests by
    /// connection without being passed the connection.
    pub fn enter<T>(self, poll: impl FnOnce() -> T) -> T {
        CURRENT_FLOW.sync_scope(self, poll)
    }

    /// Returns a flow that identifies `connection` by its address in memory.
    pub fn of<C>(connection: &Arc<C>) -> Self {
        Self(Arc::as_ptr(connection).addr() as u64)
    }
}

/// A semaphore at which connections take turns, weighted by the amounts that they ask for. Clones share the
/// queue.
#[derive(Clone)]
pub struct FairQueue(Arc<Mutex<State>>);

/// A granted amount of a `FairQueue`'s capacity. Dropping the permit returns that amount to the queue.
pub struct Permit {
    queue: FairQueue,
    amount: usize,
}

/// How much of a queue is in use.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    pub capacity: usize,
    /// The sum of all permits.
    pub amount: usize,
    pub permit_count: usize,
}

#[derive(Default)]
struct State {
    usage: Usage,
    waiting: BTreeMap<Position, Waiter>,
    waiting_max_count: usize,
    backlogs: HashMap<Flow, Backlog>,
    /// The virtual finish time of the last waiting request that got a permit. Virtual time advances by the
    /// amounts that requests ask for, not by a clock.
    virtual_time: u64,
    arrival_count: u64,
    /// When a permit was last released while requests were waiting, or `note_progress` was last called. The
    /// timeouts of waiting requests restart from this time.
    moved_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    finish_time: u64,
    arrival: u64,
}

struct Waiter {
    flow: Flow,
    amount: usize,
    grant: oneshot::Sender<Permit>,
}

/// The number of requests that one connection has waiting, and the virtual finish time of the last of them.
#[derive(Default)]
struct Backlog {
    count: usize,
    finish_time: u64,
}

/// Takes a request out of the queue if its caller stops waiting.
struct Queued<'a>(&'a FairQueue, Position);

impl FairQueue {
    /// Creates a queue whose permits may add up to `capacity`, and in which at most `waiting_max_count`
    /// requests may wait.
    pub fn new(capacity: usize, waiting_max_count: usize) -> Self {
        let usage = Usage { capacity, ..Usage::default() };
        Self(Arc::new(Mutex::new(State { usage, waiting_max_count, ..State::default() })))
    }

    /// Returns a permit for `amount` if it fits now and no other request is waiting.
    pub fn try_acquire(&self, amount: usize) -> Option<Permit> {
        let mut state = lock(&self.0);
        (state.waiting.is_empty() && state.usage.take(amount)).then(|| Permit { queue: self.clone(), amount })
    }

    /// Waits for a permit for `amount`, taking turns with other flows. Returns `None` if the queue is full
    /// and refuses this request, or if the wait times out. The `timeout` restarts whenever any permit is
    /// released or a holder reports progress.
    pub async fn acquire(&self, flow: Flow, amount: usize, timeout: Duration) -> Option<Permit> {
        if let Some(permit) = self.try_acquire(amount) {
            return Some(permit);
        }
        Box::pin(self.wait(flow, amount, timeout)).await
    }

    async fn wait(&self, flow: Flow, amount: usize, timeout: Duration) -> Option<Permit> {
        let (grant, mut granted) = oneshot::channel();
        let mut since = Instant::now();
        let _queued = Queued(self, self.change(|state| state.enqueue(Waiter { flow, amount, grant })));
        loop {
            match tokio::time::timeout(timeout.saturating_sub(since.elapsed()), &mut granted).await {
                Ok(permit) => return permit.ok(),
                Err(_) => since = lock(&self.0).moved_at.filter(|at| *at > since)?,
            }
        }
    }

    pub fn usage(&self) -> Usage {
        lock(&self.0).usage
    }

    pub fn has_waiter_of(&self, is_meant: impl Fn(Flow) -> bool) -> bool {
        lock(&self.0).backlogs.keys().copied().any(is_meant)
    }

    /// Restarts the timeouts of all waiters, because the holder of a permit has made progress with its work.
    pub fn note_progress(&self) {
        lock(&self.0).moved_at = Some(Instant::now());
    }

    /// Changes the capacity. Permits that were already granted stay valid, even if they exceed it.
    pub fn resize(&self, capacity: usize) {
        self.change(|state| state.usage.capacity = capacity);
    }

    /// Runs `change` on the queue's state, and then grants permits to the waiting requests that now fit.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.0);
        let result = change(&mut state);
        let served: Vec<_> = std::iter::from_fn(|| state.serve_next()).collect();
        // Release the lock before passing the permits on. If a waiter has gone, its permit is dropped below,
        // and dropping a permit takes the lock again.
        drop(state);
        for Waiter { amount, grant, .. } in served {
            grant.send(Permit { queue: self.clone(), amount }).ok();
        }
        result
    }
}

impl Usage {
    /// Records a permit of `amount` as granted if it fits, and returns whether it did. Any amount fits while
    /// nothing is in use.
    fn take(&mut self, amount: usize) -> bool {
        let fits = self.amount + amount.min(self.capacity) <= self.capacity;
        if fits {
            self.amount += amount;
            self.permit_count += 1;
        }
        fits
    }
}

impl State {
    fn enqueue(&mut self, waiter: Waiter) -> Position {
        let backlog = self.backlogs.entry(waiter.flow).or_default();
        backlog.count += 1;
        backlog.finish_time = backlog.finish_time.max(self.virtual_time) + waiter.amount as u64;
        self.arrival_count += 1;
        let position = Position { finish_time: backlog.finish_time, arrival: self.arrival_count };
        self.waiting.insert(position, waiter);
        if self.waiting.len() > self.waiting_max_count
            && let Some((&last, _)) = self.waiting.last_key_value()
        {
            self.cancel(last);
        }
        position
    }

    fn serve_next(&mut self) -> Option<Waiter> {
        let (&position, waiter) = self.waiting.first_key_value()?;
        if !self.usage.take(waiter.amount) {
            return None;
        }
        self.virtual_time = position.finish_time;
        self.remove(position)
    }

    /// Removes a request from the queue without serving it. Its amount is subtracted from its connection's
    /// virtual finish time, so that the connection is not charged for it.
    fn cancel(&mut self, position: Position) {
        if let Some(waiter) = self.remove(position)
            && let Some(backlog) = self.backlogs.get_mut(&waiter.flow)
        {
            backlog.finish_time -= waiter.amount as u64;
        }
    }

    fn remove(&mut self, position: Position) -> Option<Waiter> {
        let waiter = self.waiting.remove(&position)?;
        let backlog = self.backlogs.get_mut(&waiter.flow).expect("a waiting request is in a backlog");
        backlog.count -= 1;
        if backlog.count == 0 {
            self.backlogs.remove(&waiter.flow);
        }
        Some(waiter)
    }
}

impl Permit {
    /// Shrinks the permit to `amount`, and turns it into a guard that a reply holds until it is sent.
    pub fn into_share(mut self, amount: usize) -> ReplyShare {
        self.keep(amount);
        ReplyShare::new(self)
    }

    /// Shrinks the permit to `amount`, and returns the rest to the queue.
    pub fn keep(&mut self, amount: usize) {
        if amount < self.amount {
            self.queue.change(|state| state.usage.amount -= self.amount - amount);
            self.amount = amount;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.queue.change(|state| {
            state.usage.amount -= self.amount;
            state.usage.permit_count -= 1;
            if !state.waiting.is_empty() {
                state.moved_at = Some(Instant::now());
            }
        });
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.change(|state| state.cancel(self.1));
    }
}
