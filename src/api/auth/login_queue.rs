//! The order in which logins have their passwords checked.
//!
//! Addresses take turns, and all unknown addresses together count as one. So neither a fleet that restarts nor a flood of
//! guesses keeps other clients from logging in. A login whose client has gone leaves the queue, and costs no hash.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tonic::Status;

use super::authenticate::Credentials;
use super::password::HASHINGS_MAX_COUNT;

/// Longest wait for a turn. At 100 ms for a hash, it suffices for 6,000 logins.
pub(crate) const LOGIN_WAIT_MS: u64 = 300_000;

/// Queues to which addresses are assigned by a keyed hash. Two busy addresses rarely share one.
const SOURCE_QUEUES_COUNT: u16 = 4_096;

/// Tokio's locks are fair, so each is a queue whose first login waits in the next one.
pub(crate) struct LoginQueue {
    hasher: RandomState,
    of_source: Box<[Mutex<()>]>,
    of_unknown_sources: Mutex<()>,
    turns: Semaphore,
}

impl LoginQueue {
    pub(crate) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            of_source: (0..SOURCE_QUEUES_COUNT).map(|_| Mutex::default()).collect(),
            of_unknown_sources: Mutex::default(),
            turns: Semaphore::new(HASHINGS_MAX_COUNT),
        }
    }

    /// Waits for a login's turn, which lasts until the permit is dropped.
    pub(crate) async fn turn(&self, sender: &Credentials) -> Result<SemaphorePermit<'_>, Status> {
        let origin = sender.connection.origin.as_ref();
        let queue = self.hasher.hash_one(origin.map(|origin| origin.source)) % u64::from(SOURCE_QUEUES_COUNT);
        let turn = async {
            let _first = self.of_source[usize::try_from(queue).expect("it fits 16 bits")].lock().await;
            let is_known = origin.is_none_or(|origin| origin.is_known());
            let _first_unknown = if is_known { None } else { Some(self.of_unknown_sources.lock().await) };
            self.turns.acquire().await.expect("the semaphore is never closed")
        };
        // The hash needs time too. In a long queue, each turn would otherwise go to a client that is about to give up.
        let wait = sender.timeout.map_or(Duration::MAX, |timeout| timeout * 4 / 5);
        let wait = wait.min(Duration::from_millis(LOGIN_WAIT_MS));
        tokio::time::timeout(wait, turn).await.map_err(|_| {
            Status::resource_exhausted(
                "the login timed out behind other logins: retry, or use a longer timeout",
            )
        })
    }
}
