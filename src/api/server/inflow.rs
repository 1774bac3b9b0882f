//! Counts the bytes that an HTTP/2 connection receives. Several request bodies can share the connection, so
//! one body may get no data while others do. While the count keeps growing, that body may be waiting for its
//! turn rather than stalled.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use aspen_store::mutex::lock_anyway;
use tokio::time::Instant;

/// Tracks how many bytes and which request bodies have arrived on one HTTP/2 connection. The byte count also
/// serves as a clock: a body that began at a higher count began later.
#[derive(Debug, Default)]
pub(crate) struct Inflow {
    bytes: AtomicU64,
    /// The highest value that `bytes` had at the start of any request body that has since arrived completely.
    last_complete_start: AtomicU64,
    paused_until: Mutex<Option<Instant>>,
}

impl Inflow {
    /// Makes the connection's reader pause until `end`, once it has passed its current batch of frames to h2.
    pub(crate) fn pause_until(&self, end: Instant) {
        *lock_anyway(&self.paused_until) = Some(end);
    }

    /// Clears the pause that `pause_until` has requested, and returns its end time. Returns `None` if no
    /// pause was requested or its end has passed.
    pub(crate) fn take_pause(&self) -> Option<Instant> {
        lock_anyway(&self.paused_until).take().filter(|end| *end > Instant::now())
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Records that a request body has arrived completely. `start` is the connection's byte count when that
    /// body began.
    pub(crate) fn note_complete(&self, start: u64) {
        self.last_complete_start.fetch_max(start, Ordering::Relaxed);
    }

    /// Whether some request body both began after the connection's byte count was `start`, and has arrived
    /// completely.
    pub(crate) fn has_completed_body_after(&self, start: u64) -> bool {
        self.last_complete_start.load(Ordering::Relaxed) > start
    }
}
