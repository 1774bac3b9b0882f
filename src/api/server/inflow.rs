//! Counts what a connection receives, so that a body which waits for its turn can be told from one that has stalled.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use tokio::time::Instant;

/// What has arrived on one HTTP/2 connection. The count of received bytes also orders the starts of its bodies.
#[derive(Debug, Default)]
pub(crate) struct Inflow {
    bytes: AtomicU64,
    /// The value that `bytes` had at the start of the newest body that has arrived completely.
    last_complete_start: AtomicU64,
    paused_until: Mutex<Option<Instant>>,
}

impl Inflow {
    /// Makes the connection's reader pause until `end`, once it has passed its current batch of frames to h2.
    pub(crate) fn pause_until(&self, end: Instant) {
        *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner) = Some(end);
    }

    /// Clears the pause that `pause_until` has requested, and returns its end unless that has passed.
    pub(crate) fn take_pause(&self) -> Option<Instant> {
        self.paused_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
            .filter(|end| *end > Instant::now())
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Notes the end of a body that began when the connection had received `start` bytes.
    pub(crate) fn note_complete(&self, start: u64) {
        self.last_complete_start.fetch_max(start, Ordering::Relaxed);
    }

    /// Whether a body that began after `start` has arrived completely.
    pub(crate) fn has_completed_body_after(&self, start: u64) -> bool {
        self.last_complete_start.load(Ordering::Relaxed) > start
    }
}
