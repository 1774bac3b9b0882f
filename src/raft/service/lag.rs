//! What a member knows of its own lag: whether it is worth waiting for, and which revision its clients have seen.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aspen_model::Revision;

use super::replica::Replica;

/// Time that a read waits for this node's state before it goes to the leader. A member that keeps up needs far less, even
/// if a packet is lost between sites. In the simulation it is short, so that many reads go through the leader.
const APPLY_WAIT_MS: u64 = if cfg!(madsim) { 3 } else { 250 };

/// How far this node is behind what it has learned from the leader.
pub(super) struct Lag {
    replica: Arc<Replica>,
    /// The highest log index that was not applied in time, or 0.
    overdue_index: AtomicU64,
    /// The term in which it was overdue. The next leader's log may never get that far.
    overdue_term: AtomicU64,
    /// The highest revision that a client got before this node had applied it.
    shown: AtomicU64,
}

impl Lag {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self {
            replica,
            overdue_index: AtomicU64::new(0),
            overdue_term: AtomicU64::new(0),
            shown: AtomicU64::new(0),
        }
    }

    /// Whether an entry that was not applied in time is still not applied.
    pub(super) fn is_behind(&self) -> bool {
        self.replica.reader.applied_index().unwrap_or(0) < self.overdue_index.load(Ordering::Relaxed)
            && self.overdue_term.load(Ordering::Relaxed) == self.replica.term()
    }

    /// Waits briefly for an index that a read needs. Returns whether it is applied.
    pub(super) async fn applies_soon(&self, index: u64) -> bool {
        self.applies_within(index, Duration::from_millis(APPLY_WAIT_MS)).await
    }

    /// Waits for an index, unless this node is known to be behind. Returns whether it is applied.
    pub(super) async fn applies_within(&self, index: u64, timeout: Duration) -> bool {
        if self.is_behind() {
            return self.replica.reader.applied_index() >= Some(index);
        }
        let term = self.replica.term();
        let is_applied = tokio::time::timeout(timeout, self.replica.reader.applied(index)).await.is_ok();
        if !is_applied {
            if self.overdue_term.swap(term, Ordering::Relaxed) == term {
                self.overdue_index.fetch_max(index, Ordering::Relaxed);
            } else {
                self.overdue_index.store(index, Ordering::Relaxed);
            }
        }
        is_applied
    }

    /// Notes a revision that a client is about to get from the leader.
    pub(super) fn show(&self, revision: Revision) {
        self.shown.fetch_max(revision.0, Ordering::AcqRel);
    }

    /// The highest revision that a client got from this node, if this node has not applied it yet.
    pub(super) fn shown_ahead(&self) -> Option<Revision> {
        Some(Revision(self.shown.load(Ordering::Acquire)))
            .filter(|shown| *shown > self.replica.reader.revision())
    }
}
