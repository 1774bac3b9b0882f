//! Makes room on this node's disk while that has too little for data.
//!
//! What was deleted and compacted leaves free pages in the state's file, and entries that a snapshot covers stay in the
//! log for a while. Both are given back here, so that writes are taken again without anybody's help.
//!
//! # Invariants
//! - Nothing is done while the disk has room for data.
//! - One attempt is made when room gets short, up to two for each compaction since, and one when a restore ends. An attempt
//!   is followed by a pause of `ROOM_PAUSE_FACTOR` times as long.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_store::disk_space::Fullness;
use aspen_store::runtime;
use aspen_store::state::disk_health::DISK_WATCH_INTERVAL_MS;
use futures::future::BoxFuture;

use crate::consensus::snapshot_policy::snapshot_up_to;
use crate::consensus::{catching_up, observe};
use crate::service::replica::Replica;

/// Time for a snapshot that is made so that the log on a full disk can be purged. A snapshot that takes
/// longer serves the next attempt.
const ROOM_SNAPSHOT_WAIT_MS: u64 = 10_000;

/// Pause after an attempt to free space, as a multiple of the time that the attempt took. An attempt reads
/// all of the state, and other requests need the disk.
const ROOM_PAUSE_FACTOR: u32 = 4;

/// Makes room whenever it is short. Runs until it is dropped.
pub fn make(replica: Arc<Replica>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut ticks = crate::ticks::every(Duration::from_millis(DISK_WATCH_INTERVAL_MS));
        let mut tried = None;
        loop {
            ticks.tick().await;
            if replica.disk.space().found().is_none_or(|found| found.fullness == Fullness::Roomy) {
                tried = None;
                continue;
            }
            // A compaction frees its space only once the history is purged.
            let compacted =
                (replica.reader.compacted_revision(), replica.reader.is_purged().await.unwrap_or(false));
            // An aborted restore frees the space of its staged keys.
            let restore = replica.reader.staged_restore().await.ok().flatten().map(|staged| staged.id);
            if tried == Some((compacted, restore)) {
                continue;
            }
            tried = Some((compacted, restore));
            let began = Instant::now();
            give_back(&replica).await;
            tokio::time::sleep(began.elapsed() * ROOM_PAUSE_FACTOR).await;
        }
    })
}

/// Gives back what takes no room first.
async fn give_back(replica: &Replica) {
    purge_log(replica).await;
    let reader = replica.reader.clone();
    match runtime::blocking(move || reader.give_back()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!("state.redb could not be defragmented to free disk space: {error}"),
        Err(error) => tracing::error!("the defragmentation of state.redb was aborted: {error}"),
    }
    // The next one would replace the snapshot that a member is receiving.
    if replica.reader.snapshot_bytes().is_some() && observe::look(&replica.raft, catching_up::awaits_snapshot)
    {
        return;
    }
    // One that has no room would be put off, and waited for in vain.
    if let Err(reason) = replica.reader.ensure_room_for_snapshot().await {
        tracing::debug!("no snapshot is made to shorten the log: {reason}");
        return;
    }
    let made = snapshot_up_to(&replica.raft, replica.reader.applied_index());
    // If Raft has ended, its actor says why.
    if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_millis(ROOM_SNAPSHOT_WAIT_MS), made).await {
        purge_log(replica).await;
    }
}

/// Removes all entries from the log that the current snapshot covers.
async fn purge_log(replica: &Replica) {
    let covered = observe::look(&replica.raft, |metrics| metrics.snapshot.as_ref().map(|last| last.index()));
    if let Some(covered) = covered {
        replica.raft.trigger().purge_log(covered).await.ok();
    }
}
