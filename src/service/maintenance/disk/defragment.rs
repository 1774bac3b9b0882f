//! Returns this node's unused disk space to the file system on request. Reads and writes go on meanwhile. It
//! frees:
//!
//! - compacted history;
//! - free pages of the state file;
//! - the previous snapshot;
//! - the log entries that a new snapshot covers.
//!
//! # Invariants
//!
//! - A defragmentation succeeds only after the smaller state file has replaced the old one.
//! - A leader keeps the log entries that a member still lacks.
//! - A defragmentation has no overall timeout, but fails once a write to the disk hangs.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::KvError;
use aspen_raft::consensus::observe::{self, Metrics};
use aspen_raft::consensus::snapshot_policy::snapshot_up_to;
use aspen_store::runtime;
use aspen_store::state::disk_health::DISK_WATCH_INTERVAL_MS;
use aspen_store::state::store::DefragError;
use futures::future::BoxFuture;

use crate::maintenance::compactor;
use crate::replica::Replica;
use crate::routing::replicated_state::ReplicatedState;
use crate::{millis, stopping, unreadable};

/// The most attempts to delete the compacted history. Retries are needed because a write that deletes large
/// values can time out and still be applied.
const PURGE_ATTEMPTS_MAX_COUNT: usize = 20;

/// Pause before retrying a defragmentation that could not start because another task was copying the state
/// file.
const BUSY_RETRY_MS: u64 = 1_000;

/// The timeout for making a snapshot of an empty state; a larger state gets more time. A timeout is needed
/// because Raft silently defers a snapshot for which the disk has no space.
const SNAPSHOT_MIN_TIMEOUT_MS: u64 = 60_000;

/// The assumed speed of making a snapshot, in bytes of state per millisecond. It determines how much time a
/// large state adds to `SNAPSHOT_MIN_TIMEOUT_MS`. The value is 1 MB a second, which is slower than any
/// working disk.
const SNAPSHOT_BYTES_PER_MS: u64 = 1_000;

/// How long a defragmentation waits for Raft to purge the log. The wait is limited because Raft defers the
/// purge of entries that it is still sending to a follower.
const LOG_PURGE_WAIT_MS: u64 = 5_000;

/// Why a defragmentation failed, entirely or in part.
#[derive(Debug, thiserror::Error)]
pub enum DefragmentError {
    /// The node is stopping, or its disk hangs.
    #[error(transparent)]
    Node(#[from] KvError),
    /// The compacted history could not be deleted, which needs a quorum.
    #[error("nothing was defragmented, because the compacted history could not be deleted first: {0}")]
    Purge(KvError),
    /// The state's file could not be replaced with a smaller one.
    #[error("state.redb was not defragmented: {0}")]
    Shrink(#[from] DefragError),
    /// The state file was defragmented, but no new snapshot could be made. So the log and the old snapshot
    /// still take their space.
    #[error(
        "state.redb was defragmented, but the log was not shortened, because no snapshot could be made: {0}"
    )]
    Snapshot(io::Error),
}

/// Defragments this node's files.
#[derive(Clone)]
pub struct Defragmenter {
    pub(crate) replica: Arc<Replica>,
    pub(crate) state: Arc<ReplicatedState>,
}

impl Defragmenter {
    /// Returns this node's unused disk space to the file system, by shrinking the state's file, the snapshot
    /// and the log.
    ///
    /// # Errors
    /// [`DefragmentError`], which says how far it got.
    pub fn run(&self) -> BoxFuture<'_, Result<(), DefragmentError>> {
        Box::pin(async move {
            let steps = async {
                self.purge_here().await.map_err(DefragmentError::Purge)?;
                // Purge the log first. That needs no disk space, and frees some for the defragmented copy of
                // the state file.
                self.purge_covered_log().await?;
                self.shrink_state().await?;
                self.renew_snapshot().await.map_err(DefragmentError::Snapshot)?;
                Ok(self.purge_covered_log().await?)
            };
            tokio::select! {
                ended = steps => ended,
                stalled = self.disk_hangs() => Err(stalled.into()),
            }
        })
    }

    async fn disk_hangs(&self) -> KvError {
        loop {
            if let Some(time) = self.replica.disk.hanging(Instant::now()) {
                return KvError::DiskStalled { node_id: self.replica.node_id(), waited_ms: millis(time) };
            }
            tokio::time::sleep(Duration::from_millis(DISK_WATCH_INTERVAL_MS)).await;
        }
    }

    /// Deletes any remaining compacted history, by proposing log entries, and waits until this node has
    /// applied them. It needs no quorum if nothing is left to delete.
    async fn purge_here(&self) -> Result<(), KvError> {
        // Catch up with the leader first, because another member may just have acknowledged a compaction that
        // this node has not applied yet.
        if self.replica.has_leader() {
            self.state.catch_up().await.ok();
        }
        if self.replica.reader().is_purged().await.map_err(unreadable)? {
            return Ok(());
        }
        let mut attempts = 1;
        loop {
            match compactor::purge_history(&self.state).await {
                Ok(()) => return self.state.catch_up().await,
                Err(KvError::OutcomeUnknown { .. }) if attempts < PURGE_ATTEMPTS_MAX_COUNT => attempts += 1,
                Err(error) => return Err(error),
            }
        }
    }

    async fn shrink_state(&self) -> Result<(), DefragError> {
        loop {
            let reader = self.replica.reader().clone();
            match runtime::blocking(move || reader.defragment()).await? {
                // Another task is already copying the state's file. Its copy may have begun before the
                // history was purged, so wait, and then make a new copy.
                Err(DefragError::Busy) => tokio::time::sleep(Duration::from_millis(BUSY_RETRY_MS)).await,
                ended => return ended.map(drop),
            }
        }
    }

    async fn renew_snapshot(&self) -> io::Result<()> {
        let raft = &self.replica.raft;
        let applied = self.replica.reader().applied_index();
        if observe::with_metrics(raft, snapshot_index) >= applied {
            return Ok(());
        }
        self.replica.reader().ensure_space_for_snapshot().await?;
        let timeout_ms =
            SNAPSHOT_MIN_TIMEOUT_MS + self.replica.reader().last_file_bytes() / SNAPSHOT_BYTES_PER_MS;
        match tokio::time::timeout(Duration::from_millis(timeout_ms), snapshot_up_to(raft, applied)).await {
            Ok(made) => made.map(drop).map_err(io::Error::other),
            Err(_) => {
                Err(io::Error::other(format!("it was not done after {timeout_ms} ms; see the node's log")))
            }
        }
    }

    async fn purge_covered_log(&self) -> Result<(), KvError> {
        let raft = &self.replica.raft;
        let Some(up_to) = observe::with_metrics(raft, purgeable_index) else { return Ok(()) };
        raft.trigger().purge_log(up_to).await.map_err(|fatal| stopping(&fatal.to_string()))?;
        let is_purged = |metrics: &Metrics| metrics.purged.as_ref().is_some_and(|last| last.index() >= up_to);
        let wait = raft.wait(Some(Duration::from_millis(LOG_PURGE_WAIT_MS)));
        // A timeout is no failure: Raft keeps the entries that it is still sending to a follower.
        wait.metrics(is_purged, "the log is purged").await.ok();
        Ok(())
    }
}

fn snapshot_index(metrics: &Metrics) -> Option<u64> {
    metrics.snapshot.as_ref().map(|last| last.index())
}

/// Returns the highest log index that may be purged, which is the snapshot's last index. On a leader, the
/// result is also capped at the highest index that all members have replicated.
fn purgeable_index(metrics: &Metrics) -> Option<u64> {
    let matched = metrics.replication.iter().flat_map(|members| members.values());
    matched.map(|last| last.as_ref().map(|last| last.index())).fold(snapshot_index(metrics), Ord::min)
}
