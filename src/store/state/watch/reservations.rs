//! Reserves memory for the events that watches read from the history, in such a way that slow clients do not
//! delay fast ones.
//!
//! Watches that send the same long value share one reservation. Slow clients together get only a part of the
//! memory.
//!
//! # Invariants
//!
//! Besides the shared keys and values, a watch that shares a reservation holds at most
//! `UNCOUNTED_EVENTS_MAX_BYTES` of events. Encoding the events for a client may copy a long value. If it
//! copies more than `UNCOUNTED_EVENTS_MAX_BYTES`, the encoder must charge the copy to a memory budget.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use aspen_model::{Event, ReplyShare};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use tokio::time::Instant;

use super::history::Changed;
use super::{UNCOUNTED_EVENTS_MAX_BYTES, bytes_of};
use crate::memory::fair_queue::{FairQueue, Flow};
use crate::mutex::lock;
use crate::mvcc::encoding::ChangeId;

/// Time after which a watch stops waiting for memory and reads the history again, so that it notices a
/// compaction.
const MEMORY_WAIT_MS: u64 = 30_000;

/// The time that a fast client may take to read a batch of events, in addition to their transfer time at
/// `FAST_BYTES_PER_MS`. A client that takes longer counts as slow.
const FAST_DELAY_MS: u64 = 250;
const FAST_BYTES_PER_MS: u64 = 2_000;

/// A future that waits for memory, and resolves to the reserved share. It resolves to `None` if the wait
/// times out.
type Grant = BoxFuture<'static, Option<ReplyShare>>;

/// A request for memory that several watches can share. It holds a position in the queue while it waits, and
/// the memory once that is granted. Dropping the last clone gives up the position or frees the memory.
pub(super) type Reservation = Shared<Grant>;

/// The client of a watch stream: its identity in the fair queue for memory, and whether it reads slowly.
#[derive(Clone, Copy)]
pub(super) struct Recipient {
    flow: Flow,
    /// Whether the client was slow to read its latest events. Events that are too small to need a reservation
    /// do not count.
    is_slow: bool,
    /// The time by which a fast client would have read the events that are being sent. A client that takes
    /// longer counts as slow.
    due_at: Option<Instant>,
}

impl Recipient {
    pub(super) fn current() -> Self {
        Self { flow: Flow::current(), is_slow: false, due_at: None }
    }

    pub(super) fn begin_sending(&mut self, events: &[Event]) {
        let bytes = bytes_of(events);
        let time = Duration::from_millis(FAST_DELAY_MS + bytes as u64 / FAST_BYTES_PER_MS);
        self.due_at = (bytes > UNCOUNTED_EVENTS_MAX_BYTES).then(|| Instant::now() + time);
    }

    pub(super) fn end_sending(&mut self) {
        self.is_slow = self.due_at.take().map_or(self.is_slow, |due_at| due_at < Instant::now());
    }
}

/// The memory budget for events that were read from the history and are not sent yet.
pub(crate) struct Reservations {
    pub(super) memory: FairQueue,
    /// Limits the part of `memory` that slow clients may hold. A slow client waits in this queue first, and
    /// then in `memory`.
    slow_part: FairQueue,
    /// The existing reservations for long keys and values, which other watches may share. The map's key has
    /// three parts: the change's ID, the size of its long keys and values, and whether the clients are slow.
    /// The size can differ for the same change, because some watches also hold the previous value.
    joinable: Mutex<BTreeMap<(ChangeId, usize, bool), WeakShared<Grant>>>,
}

impl Reservations {
    pub(super) fn new(bytes: usize) -> Self {
        let queue = |bytes| FairQueue::new(bytes, usize::MAX);
        Self { memory: queue(bytes), slow_part: queue(bytes / 4 * 3), joinable: Mutex::default() }
    }

    pub(crate) fn has_waiter(&self) -> bool {
        self.memory.has_waiter_of(|_| true) || self.slow_part.has_waiter_of(|_| true)
    }

    /// Requests memory for these changes, or shares another watch's reservation for the same long key or
    /// value. Returns `None` if the changes are too small to need a reservation.
    pub(super) fn reserve(&self, recipient: Recipient, changes: &[Changed]) -> Option<Reservation> {
        let bytes: usize = changes.iter().map(Changed::bytes).sum();
        let last = changes.last().filter(|_| bytes > UNCOUNTED_EVENTS_MAX_BYTES)?;
        let slow_part = recipient.is_slow.then(|| self.slow_part.clone());
        let own =
            grant(slow_part.into_iter().chain([self.memory.clone()]), recipient.flow, bytes).boxed().shared();
        if bytes - last.shared_bytes() > UNCOUNTED_EVENTS_MAX_BYTES {
            return Some(own);
        }
        let name = (last.at, last.shared_bytes(), recipient.is_slow);
        let mut joinable = lock(&self.joinable);
        joinable.retain(|_, other| other.upgrade().is_some_and(|other| !matches!(other.peek(), Some(None))));
        let reservation = joinable.get(&name).and_then(WeakShared::upgrade).unwrap_or(own);
        joinable.extend(reservation.downgrade().map(|weak| (name, weak)));
        Some(reservation)
    }
}

async fn grant(queues: impl Iterator<Item = FairQueue>, flow: Flow, bytes: usize) -> Option<ReplyShare> {
    let mut permits = Vec::new();
    for queue in queues {
        permits.push(queue.acquire(flow, bytes, Duration::from_millis(MEMORY_WAIT_MS)).await?);
    }
    Some(ReplyShare::new(permits))
}
