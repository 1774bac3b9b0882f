//! The inbox of a watch stream: a queue of deliveries that wait to be sent to the client. A typical delivery
//! holds one watch's events at one revision.
//!
//! # Invariants
//!
//! - All inboxes together stay within the memory limit of [`Inboxes`], apart from a few kilobytes each. A
//!   delivery that is being sent still counts toward that limit, until its stream asks for the next delivery.
//! - An inbox holds at most `INBOX_MAX_BYTES` of events, plus one delivery. Keys and values are shared with
//!   other inboxes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use aspen_model::{Event, Revision};
use tokio::sync::Notify;

use super::large::LargeRevision;
use super::{UNCOUNTED_EVENTS_MAX_BYTES, bytes_of};
use crate::mutex::lock;

/// The most deliveries that may wait in one stream's inbox. The limit is raised by one for each watch on the
/// stream.
///
/// No events are lost at this limit. If a delivery does not fit, its watch reads the events from the history
/// once the client resumes reading.
const INBOX_MAX_COUNT: usize = 512;

/// A stream's inbox accepts no more events once its events take this much memory.
const INBOX_MAX_BYTES: usize = 4 * 1024 * 1024;

/// A notification for one watch, which waits in its stream's queue.
pub(super) enum Delivery {
    /// The watch's events at one revision.
    Changes { events: Vec<Event>, revision: Revision },
    /// The watch's part of a revision that is too large for memory. The watch reads it in chunks.
    Large(LargeRevision),
    /// The watch gets no more live deliveries, and must read the history from this revision on.
    Behind { from: Revision },
}

impl Delivery {
    fn revision(&self) -> Revision {
        match self {
            Self::Changes { revision, .. } | Self::Behind { from: revision } => *revision,
            Self::Large(large) => large.revision(),
        }
    }

    fn bytes(&self) -> usize {
        if let Self::Changes { events, .. } = self { bytes_of(events) } else { 0 }
    }
}

/// Counts and limits the memory of all inboxes of a node. Each inbox holds one `Arc` of this value, so the
/// reference count approximates the number of inboxes.
pub(super) struct Inboxes {
    bytes: AtomicUsize,
    pub(super) max_bytes: usize,
}

impl Inboxes {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { bytes: AtomicUsize::new(0), max_bytes }
    }

    /// Whether an inbox that holds `inbox_bytes` may grow by `added_bytes`.
    ///
    /// Any inbox may grow while all inboxes together use at most half of `max_bytes`. Beyond that, an inbox
    /// is limited to an equal share of the other half, so that clients which have stopped reading leave
    /// memory to others. A few kilobytes are always allowed.
    fn have_capacity(self: &Arc<Self>, inbox_bytes: usize, added_bytes: usize) -> bool {
        let bytes = self.bytes.load(Ordering::Relaxed) + added_bytes;
        let half = self.max_bytes / 2;
        let inbox_bytes = inbox_bytes + added_bytes;
        bytes <= half
            || inbox_bytes <= UNCOUNTED_EVENTS_MAX_BYTES
            || (bytes <= self.max_bytes && inbox_bytes <= half / Arc::strong_count(self))
    }
}

pub(super) struct Inbox {
    queue: Mutex<Queue>,
    /// Wakes the inbox's stream after a delivery was put into the empty queue.
    pub(super) filled: Notify,
}

pub(super) struct Queue {
    all: Arc<Inboxes>,
    /// Deliveries with the ids of their watches.
    waiting: VecDeque<(i64, Delivery)>,
    bytes: usize,
    /// The size of the delivery that was taken last and may still be being sent. It stays included in `bytes`
    /// until the next call of `take`.
    taken_bytes: usize,
    /// The number of watches on the stream. The queue has an extra slot for each, because one revision can
    /// cause a delivery for every watch.
    pub(super) watch_count: usize,
}

impl Inbox {
    pub(super) fn new(all: Arc<Inboxes>) -> Self {
        Self {
            queue: Mutex::new(Queue {
                all,
                waiting: VecDeque::new(),
                bytes: 0,
                taken_bytes: 0,
                watch_count: 0,
            }),
            filled: Notify::new(),
        }
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, Queue> {
        lock(&self.queue)
    }
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The ids of the watches that have deliveries in this queue.
    pub(super) fn ids(&self) -> BTreeSet<i64> {
        self.waiting.iter().map(|(id, _)| *id).collect()
    }

    /// Queues a delivery for the watch `id`, and returns whether it fitted. If the queue is full, it queues
    /// [`Delivery::Behind`] instead, which makes the watch read its events from the history.
    pub(super) fn put(&mut self, id: i64, delivery: Delivery) -> bool {
        let fits = self.waiting.len() < INBOX_MAX_COUNT + self.watch_count
            && self.bytes < INBOX_MAX_BYTES
            && self.all.have_capacity(self.bytes, delivery.bytes());
        let delivery = if fits { delivery } else { Delivery::Behind { from: delivery.revision() } };
        let bytes = delivery.bytes();
        self.bytes += bytes;
        self.all.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.waiting.push_back((id, delivery));
        fits
    }

    pub(super) fn take(&mut self) -> Option<(i64, Delivery)> {
        self.release(self.taken_bytes);
        let taken = self.waiting.pop_front();
        self.taken_bytes = taken.as_ref().map_or(0, |(_, delivery)| delivery.bytes());
        taken
    }

    /// Drops the deliveries of watches that have ended, because their ids may be reused for other ranges.
    pub(super) fn forget(&mut self, has_ended: impl Fn(i64) -> bool) {
        let ended = self.waiting.iter().filter(|(id, _)| has_ended(*id));
        self.release(ended.map(|(_, delivery)| delivery.bytes()).sum());
        self.waiting.retain(|(id, _)| !has_ended(*id));
    }

    fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.all.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paused_streams_stay_within_the_total_and_leave_memory_for_each_other() {
        let all = Arc::new(Inboxes::new(1_000 * size_of::<Event>()));
        let inboxes = [(); 20].map(|()| Inbox::new(all.clone()));
        let delivery = || Delivery::Changes { events: vec![Event::default()], revision: Revision(1) };
        let counts = inboxes
            .each_ref()
            .map(|inbox| (0..1_000).take_while(|_| inbox.queue().put(0, delivery())).count());
        assert!(
            counts.iter().sum::<usize>() <= 1_000 && counts.iter().all(|count| *count >= 20),
            "{counts:?}"
        );
        inboxes[0].queue().take();
        inboxes[1].queue().forget(|_| true);
        drop(inboxes);
        assert_eq!(all.bytes.load(Ordering::Relaxed), 0);
    }
}
