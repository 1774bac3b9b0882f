//! A pool of client sessions, which make writes safe to retry.
//!
//! Each write carries a session ID and a sequence number. The cluster applies each such pair only once,
//! provided that a session has at most one write in flight. So every write in flight takes a slot with a
//! session of its own. Once the write's outcome is known, the session is reused for another write, with the
//! next sequence number. If the outcome is unknown, or the call was cancelled, the session is discarded,
//! because the write may still arrive.
//!
//! # Invariants
//!
//! At most `SESSION_SLOTS_MAX_COUNT` slots are taken at a time. Further writes wait for a free slot.

use std::sync::Mutex;

use aspen_model::{Revision, limits};
use tokio::sync::{Semaphore, SemaphorePermit};
use uuid::Uuid;

use crate::mutex::lock;

/// The most writes that one client has in flight. Each needs a session of its own in the cluster.
pub(super) const SESSION_SLOTS_MAX_COUNT: usize = 256;

const _: () = assert!((SESSION_SLOTS_MAX_COUNT as u64) * 8 < limits::SESSIONS_MAX_COUNT);

#[derive(Debug)]
pub(super) struct SessionPool {
    idle: Mutex<Vec<Session>>,
    permits: Semaphore,
}

#[derive(Debug)]
struct Session {
    id: Uuid,
    last_sequence: u64,
}

/// A permit for one write in flight, with its session. Dropping the slot discards the session.
#[derive(Debug)]
pub(super) struct SessionSlot<'a> {
    session: Session,
    _permit: SemaphorePermit<'a>,
}

impl SessionPool {
    pub(super) fn new() -> Self {
        Self { idle: Mutex::default(), permits: Semaphore::new(SESSION_SLOTS_MAX_COUNT) }
    }

    /// Waits for a free slot, and returns it with the next sequence number of its session.
    pub(super) async fn take(&self) -> SessionSlot<'_> {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let session =
            lock(&self.idle).pop().unwrap_or_else(|| Session { id: Uuid::new_v4(), last_sequence: 0 });
        let last_sequence = session.last_sequence.checked_add(1).expect("a session never has 2^64 writes");
        SessionSlot { session: Session { last_sequence, ..session }, _permit: permit }
    }

    /// Returns the slot's session to the pool, for another write. Call it only if the outcome of the slot's
    /// write is known.
    pub(super) fn settle(&self, slot: SessionSlot<'_>) {
        let mut idle = lock(&self.idle);
        assert!(idle.len() < SESSION_SLOTS_MAX_COUNT, "there are no more sessions than slots");
        idle.push(slot.session);
    }
}

impl SessionSlot<'_> {
    /// Returns the session ID and sequence number to send with this slot's write, which make the write safe
    /// to retry. The result also carries `since`, a revision that the client has seen. The cluster needs that
    /// revision in case it has forgotten the session.
    pub(super) fn session(&self, since: Revision) -> aspen_model::Session {
        aspen_model::Session::of(self.session.id, self.session.last_sequence, since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn settled_session_is_reused_and_an_abandoned_one_is_not() {
        let pool = SessionPool::new();
        let first = pool.take().await;
        let first_tag = first.session(Revision(0));
        assert_eq!(first_tag.sequence, 1);
        let parallel = pool.take().await;
        assert_ne!(parallel.session(Revision(0)).id, first_tag.id);
        pool.settle(first);
        let next = pool.take().await;
        assert_eq!(
            (next.session(Revision(0)).id, next.session(Revision(0)).sequence),
            (first_tag.id.clone(), 2)
        );
        drop(next);
        assert_ne!(pool.take().await.session(Revision(0)).id, first_tag.id);
    }
}
