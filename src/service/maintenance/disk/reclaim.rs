//! Frees disk space automatically while this node's disk is too full for new data.
//!
//! Two things waste space: free pages that deleted and compacted keys leave in the state file, and log
//! entries that a snapshot already covers. This module frees both, so that writes resume without an operator.
//!
//! # Invariants
//!
//! - Nothing is done while the disk has space for data.
//! - One attempt is made when the disk becomes full, up to two for each later compaction, and one when a
//!   restore begins or ends. The pause after an attempt is `RECLAIM_PAUSE_FACTOR` times as long as the
//!   attempt.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_raft::consensus::snapshot_policy::snapshot_up_to;
use aspen_raft::consensus::{catching_up, observe};
use aspen_store::runtime;
use aspen_store::state::disk_health::DISK_WATCH_INTERVAL_MS;
use aspen_store::state::disk_space::Fullness;
use futures::future::BoxFuture;

use crate::replica::Replica;

/// How long an attempt to free disk space waits for a new snapshot, after which more of the log can be
/// purged. If the snapshot takes longer, the next attempt does that purge.
const RECLAIM_SNAPSHOT_WAIT_MS: u64 = 10_000;

/// Pause after an attempt to free disk space, as a multiple of the time that the attempt took. An attempt
/// reads the entire state, so the pause leaves disk time for other requests.
const RECLAIM_PAUSE_FACTOR: u32 = 4;

/// Frees disk space whenever the disk is full, by purging the log and defragmenting the state. Runs until
/// this future is dropped.
pub fn free_space_when_full(replica: Arc<Replica>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut ticks = aspen_raft::ticks::every(Duration::from_millis(DISK_WATCH_INTERVAL_MS));
        let mut tried = None;
        loop {
            ticks.tick().await;
            if replica.disk.space().last_measurement().is_none_or(|found| found.fullness == Fullness::Ok) {
                tried = None;
                continue;
            }
            // Make another attempt after each compaction, and again when its history has been purged. The
            // compaction frees space only after that purge.
            let compacted =
                (replica.reader.compacted_revision(), replica.reader.is_purged().await.unwrap_or(false));
            // Also make another attempt when the restore in progress changes, because an aborted restore
            // frees the space of its uploaded keys.
            let restore = replica.reader.staged_restore().await.ok().flatten().map(|staged| staged.id);
            if tried == Some((compacted, restore)) {
                continue;
            }
            tried = Some((compacted, restore));
            let began = Instant::now();
            free_space(&replica).await;
            tokio::time::sleep(began.elapsed() * RECLAIM_PAUSE_FACTOR).await;
        }
    })
}

/// Purges the log, defragments the state, and makes a snapshot so that more log can be purged. The first
/// purge needs no free space, and frees some for the other steps.
async fn free_space(replica: &Replica) {
    purge_log(replica).await;
    let reader = replica.reader.clone();
    match runtime::blocking(move || reader.defragment_if_worthwhile()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!("state.redb could not be defragmented to free disk space: {error}"),
        Err(error) => tracing::error!("the defragmentation of state.redb was aborted: {error}"),
    }
    // Make no new snapshot while a member needs the current one to catch up, because the new snapshot would
    // replace it.
    if replica.reader.snapshot_bytes().is_some()
        && observe::with_metrics(&replica.raft, catching_up::awaits_snapshot)
    {
        return;
    }
    // Give up if the disk has no space for a new snapshot. Raft would defer such a snapshot, so waiting for
    // it is pointless.
    if let Err(reason) = replica.reader.ensure_space_for_snapshot().await {
        tracing::debug!("no snapshot is made to shorten the log: {reason}");
        return;
    }
    let made = snapshot_up_to(&replica.raft, replica.reader.applied_index());
    // Ignore a failure or a timeout of the snapshot. If Raft has stopped, the Raft actor reports why.
    if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_millis(RECLAIM_SNAPSHOT_WAIT_MS), made).await {
        purge_log(replica).await;
    }
}

/// Asks Raft to purge the log entries that the current snapshot covers. It does not wait for the purge.
async fn purge_log(replica: &Replica) {
    let covered =
        observe::with_metrics(&replica.raft, |metrics| metrics.snapshot.as_ref().map(|last| last.index()));
    if let Some(covered) = covered {
        replica.raft.trigger().purge_log(covered).await.ok();
    }
}
