//! Tracks whether this member lags too far for reads to wait for its state, and the highest revision that its
//! clients have seen.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aspen_model::{Revision, limits};
use aspen_raft::consensus::observe;

use crate::replica::Replica;

/// Time that a read waits for this node's state before it goes to the leader. A member that keeps up needs far less, even
/// if a packet is lost between sites. In the simulation it is short, so that many reads go through the leader.
const APPLY_WAIT_MS: u64 = if cfg!(madsim) { 3 } else { 250 };

/// Extra time that a stale read waits for a new leader, once the old leader counts as lost. The read waits so that this node can
/// apply the newest revision that its clients have seen. After this time, it may return an older state.
const ELECTION_WAIT_MS: u64 = 1_000;

/// The longest time for which a stale read keeps waiting for this node to catch up while no leader is heard, whatever the
/// election timeout is. It leaves one second of the request's timeout for the read itself.
const SILENCE_MAX_MS: u64 = limits::REQUEST_TIMEOUT_MS - 1_000;

/// Tracks whether this node applies entries too late for requests to wait, and whether its clients have seen a newer state than it has.
pub(crate) struct Lag {
    replica: Arc<Replica>,
    /// The highest log index for which a request gave up waiting, because this node had not applied it in time, or 0.
    overdue_index: AtomicU64,
    /// The term in which `overdue_index` was set. In any other term `overdue_index` is ignored, because the next leader's log
    /// may never reach that index.
    overdue_term: AtomicU64,
    /// The highest revision that a client got before this node had applied it.
    shown: AtomicU64,
    /// Set if this node started without a log, or has applied all that was committed when it started.
    has_caught_up: AtomicBool,
}

impl Lag {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        let is_new = observe::with_metrics(&replica.raft, |metrics| metrics.last_log_index.is_none());
        Self {
            replica,
            overdue_index: AtomicU64::new(0),
            overdue_term: AtomicU64::new(0),
            shown: AtomicU64::new(0),
            has_caught_up: AtomicBool::new(is_new),
        }
    }

    /// Whether a request gave up waiting for a log entry in this term, and this node has still not applied that entry.
    pub(crate) fn is_behind(&self) -> bool {
        self.replica.reader.applied_index().unwrap_or(0) < self.overdue_index.load(Ordering::Relaxed)
            && self.overdue_term.load(Ordering::Relaxed) == self.replica.term()
    }

    /// Waits briefly for an index that a read needs. Returns whether it is applied.
    pub(crate) async fn applies_soon(&self, index: u64) -> bool {
        self.applies_within(index, Duration::from_millis(APPLY_WAIT_MS)).await
    }

    /// Waits up to `timeout` for this node to apply a log index, and returns whether it has. After a timeout, later calls return
    /// at once, until that index is applied or the term changes.
    pub(crate) async fn applies_within(&self, index: u64, timeout: Duration) -> bool {
        let is_applied = self.replica.reader.applied_index() >= Some(index);
        if is_applied || self.is_behind() {
            return is_applied;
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
    pub(crate) fn note_returned(&self, revision: Revision) {
        self.shown.fetch_max(revision.0, Ordering::AcqRel);
    }

    /// The highest revision that a client got from this node, if this node has not applied it yet.
    pub(crate) fn returned_but_unapplied(&self) -> Option<Revision> {
        Some(Revision(self.shown.load(Ordering::Acquire)))
            .filter(|shown| *shown > self.replica.reader.revision())
    }

    /// Waits until this node has applied `revision`. A node that does not lead gives up once it has heard no leader for as long
    /// as a failover should take, and after `SILENCE_MAX_MS` at most.
    pub(crate) async fn applied_or_cut_off(&self, revision: Revision) {
        let Replica { reader, consensus, timings, started_at, .. } = &*self.replica;
        let applied = async {
            loop {
                let next_index = reader.applied_index().map_or(0, |index| index + 1);
                if reader.revision() >= revision {
                    return;
                }
                reader.applied(next_index).await;
            }
        };
        let silence =
            Duration::from_millis(SILENCE_MAX_MS.min(timings.quorum_lost_after_ms() + ELECTION_WAIT_MS));
        let cut_off = async {
            loop {
                let heard_at = consensus.heard_at();
                tokio::time::sleep(silence.saturating_sub(heard_at.unwrap_or(*started_at).elapsed())).await;
                if self.replica.is_leader() {
                    tokio::time::sleep(Duration::from_millis(timings.heartbeat_interval_ms)).await;
                } else if consensus.heard_at() == heard_at {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = applied => {}
            () = cut_off => {}
        }
    }

    /// Notes that this node has applied all that was committed at some moment after its start.
    pub(crate) fn note_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Release);
    }

    /// Whether this node's state includes every revision that it returned to clients before it restarted. The highest such
    /// revision is not stored on disk. But it was committed before the restart, so catching up with the leader once after the
    /// start is enough.
    pub(crate) fn has_caught_up_since_start(&self) -> bool {
        let Replica { reader, consensus, started_at, .. } = &*self.replica;
        self.has_caught_up.load(Ordering::Acquire)
            || consensus.fresh_at(reader.applied_index()) > Some(*started_at)
    }
}
