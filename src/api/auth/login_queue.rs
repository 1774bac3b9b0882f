//! Decides the order in which logins have their passwords checked.
//!
//! Client addresses take turns, and all addresses that have not authenticated recently share a single turn.
//! So neither a fleet of restarting clients nor a flood of password guesses keeps other clients from logging
//! in. If a client gives up, its login leaves the queue without being hashed.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use aspen_access::open_files::HTTP_CONNECTIONS_MAX_COUNT;
use aspen_store::memory::MemorySizes;
use tonic::Status;

use super::authenticate::Credentials;
use super::password::HASHINGS_MAX_COUNT;
use crate::LOGINS_MAX_COUNT;
use aspen_store::memory::fair_queue::{FairQueue, Flow, Permit};

/// Longest time that a login waits in the queue to have its password checked. It keeps an unauthenticated
/// connection open meanwhile. At 100 ms per hash and two hashes at a time, this is enough for a queue of
/// 6,000 logins.
const LOGIN_WAIT_MS: u64 = 300_000;

/// Logins from addresses that have not authenticated recently wait in a slower queue. At this interval, each
/// checks whether a client has since authenticated from its address, and if so leaves that queue. The
/// interval is long because thousands of logins may be waiting.
const KNOWN_CHECK_INTERVAL_MS: u64 = 500;

const UNKNOWN_SOURCES: Flow = Flow(0);

pub(crate) struct LoginQueue {
    hasher: RandomState,
    /// Logins from addresses that have not authenticated recently wait here first, so that only one of them
    /// at a time waits in `turns`.
    of_unknown_sources: FairQueue,
    turns: FairQueue,
}

impl LoginQueue {
    pub(crate) fn new(memory: &MemorySizes) -> Self {
        let queue = |capacity| FairQueue::new(capacity, HTTP_CONNECTIONS_MAX_COUNT + LOGINS_MAX_COUNT);
        let turns = queue(if memory.is_scarce { 1 } else { HASHINGS_MAX_COUNT });
        Self { hasher: RandomState::new(), of_unknown_sources: queue(1), turns }
    }

    /// Waits until this login may have its password checked. Hold the returned permit during the check. Fails
    /// if the wait times out.
    pub(crate) async fn turn(&self, sender: &Credentials) -> Result<Permit, Status> {
        let origin = sender.connection.origin.as_ref();
        let source = Flow(self.hasher.hash_one(origin.map(|origin| origin.source)));
        // Wait for at most four fifths of the client's timeout, which leaves time for hashing. Otherwise a
        // long queue would serve only clients that are about to give up.
        let wait = sender.timeout.map_or(Duration::MAX, |timeout| timeout * 4 / 5);
        let wait = wait.min(Duration::from_millis(LOGIN_WAIT_MS));
        let turn = self.turn_of(source, || origin.is_none_or(|origin| origin.is_known()), wait);
        let turn = sender.deadline().suspend_for(Box::pin(tokio::time::timeout(wait, turn))).await;
        turn.ok().flatten().ok_or_else(|| {
            Status::resource_exhausted(
                "the login timed out behind other logins: retry, or use a longer timeout",
            )
        })
    }

    async fn turn_of(&self, source: Flow, is_known: impl Fn() -> bool, wait: Duration) -> Option<Permit> {
        // Once one login from an address succeeds, its other logins leave the queue of unknown addresses,
        // which may be flooded.
        let known = async {
            while !is_known() {
                tokio::time::sleep(Duration::from_millis(KNOWN_CHECK_INTERVAL_MS)).await;
            }
        };
        let (flow, _first_unknown) = tokio::select! {
            biased;
            () = known => (source, None),
            first = self.of_unknown_sources.acquire(source, 1, wait) => (UNKNOWN_SOURCES, Some(first?)),
        };
        self.turns.acquire(flow, 1, wait).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fleet_passes_a_flood_from_many_addresses_after_its_first_login() {
        const FLEET: u64 = 99;
        let (queue, served) = (&LoginQueue::new(&MemorySizes::LARGEST), &RefCell::new(Vec::new()));
        let flood = (1..=10).cycle().take(200);
        let logins = flood.chain([FLEET; 20]).map(|source| async move {
            let is_known = || source == FLEET && served.borrow().contains(&FLEET);
            let _turn = queue.turn_of(Flow(source), is_known, Duration::from_secs(60)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100 + source)).await;
            served.borrow_mut().push(source);
        });
        futures::future::join_all(logins).await;
        let last = served.borrow().iter().rposition(|source| *source == FLEET).unwrap();
        assert!(last < 80, "{served:?}");
    }
}
