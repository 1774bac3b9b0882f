//! Lets only a few large bodies of a connection arrive at once.
//!
//! HTTP/2 clients interleave all bodies that have credit. On a narrow link, those of a burst would all time out together.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Bytes that arrive at once. They take a request's time at 1 Mbit/s, and fill 300 Mbit/s at a round trip of 100 ms.
const ARRIVING_MAX_BYTES: usize = 4 * 1024 * 1024;

/// The turns of one connection.
#[derive(Debug)]
pub(crate) struct Arrivals(Semaphore);

impl Default for Arrivals {
    fn default() -> Self {
        Self(Semaphore::new(ARRIVING_MAX_BYTES))
    }
}

impl Arrivals {
    /// Waits for the earlier bodies, whose timeouts bound this wait. The request slots bound the number of waiters.
    pub(crate) async fn turn(&self, bytes: usize) -> SemaphorePermit<'_> {
        let permits = u32::try_from(bytes.min(ARRIVING_MAX_BYTES)).expect("the limit fits 32 bits");
        self.0.acquire_many(permits).await.expect("the semaphore is never closed")
    }
}
