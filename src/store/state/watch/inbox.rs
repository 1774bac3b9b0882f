//! The deliveries that wait for the client of one stream.
//!
//! # Invariants
//! An inbox holds at most `INBOX_MAX_BYTES` of events and one delivery more. Keys and values are shared with other inboxes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard};

use aspen_model::{Event, Revision};
use tokio::sync::Notify;

use super::bytes_of;
use super::large::LargeRevision;

/// Deliveries that wait on one stream, beside one for each of its watches. The watch whose delivery finds no room reads the
/// history once its client takes events again, so this limit loses nothing.
const INBOX_MAX_COUNT: usize = 512;

/// Memory of the events that wait on one stream.
const INBOX_MAX_BYTES: usize = 4 * 1024 * 1024;

/// What waits for one watch.
pub(super) enum Delivery {
    /// Its events at a revision.
    Changes { events: Vec<Event>, revision: Revision },
    /// Its part of a large revision, which it reads by itself.
    Large(LargeRevision),
    /// The watch has left the registry, and reads the history from this revision on.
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

#[derive(Default)]
pub(super) struct Inbox {
    queue: Mutex<Queue>,
    /// Wakes the stream.
    pub(super) filled: Notify,
}

#[derive(Default)]
pub(super) struct Queue {
    /// Deliveries with the ids of their watches.
    waiting: VecDeque<(i64, Delivery)>,
    bytes: usize,
    /// The number of watches on the stream. One revision can concern all of them.
    pub(super) watch_count: usize,
}

impl Inbox {
    pub(super) fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no code panics while it holds this lock")
    }
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The watches for which something waits.
    pub(super) fn ids(&self) -> BTreeSet<i64> {
        self.waiting.iter().map(|(id, _)| *id).collect()
    }

    /// Adds a delivery, or sends its watch to the history if there is no room. Returns whether there was room.
    pub(super) fn put(&mut self, id: i64, delivery: Delivery) -> bool {
        let has_room =
            self.waiting.len() < INBOX_MAX_COUNT + self.watch_count && self.bytes < INBOX_MAX_BYTES;
        let delivery = if has_room { delivery } else { Delivery::Behind { from: delivery.revision() } };
        self.bytes += delivery.bytes();
        self.waiting.push_back((id, delivery));
        has_room
    }

    pub(super) fn take(&mut self) -> Option<(i64, Delivery)> {
        let (id, delivery) = self.waiting.pop_front()?;
        self.bytes -= delivery.bytes();
        Some((id, delivery))
    }

    /// Drops what waits for watches that have ended. Their ids may be used again for other ranges.
    pub(super) fn forget(&mut self, has_ended: impl Fn(i64) -> bool) {
        self.waiting.retain(|(id, delivery)| {
            if has_ended(*id) {
                self.bytes -= delivery.bytes();
            }
            !has_ended(*id)
        });
    }
}
