//! Builds a snapshot when Raft asks for one, when a member needs one, or when the current one is corrupt.
//!
//! Raft asks for a snapshot only so that it can purge the log. In a cluster of three or more voters, Raft
//! gets a checkpoint instead: the state's own file is brought up to date, and nothing is copied.
//!
//! Raft stops with a storage error if a snapshot fails, or is missing after the log was purged. So if a
//! snapshot does not fit onto the disk, the build waits for space instead of failing. Likewise, a corrupt
//! snapshot is kept until a new one replaces it.
//!
//! # Invariants
//! A snapshot is begun only if all of it fits without using the free space that is reserved for votes,
//! checkpoints and a restart. Even if Raft gets only a checkpoint, the log is purged only if a snapshot would
//! fit, because a member may need that snapshot afterwards.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftSnapshotBuilder;
use tracing::{error, info, warn};

use super::Snapshot;
use super::disk_space::{NoSpace, Space};
use super::store::{OpenStore, keeps_snapshot_for_repair};
use crate::copies::snapshot::{SNAPSHOT_MEASURE_MAX_BYTES, SnapshotData, SnapshotError};
use crate::memory::UNSAVED_MAX_BYTES;
use crate::runtime;
use crate::types::{SnapshotMeta, TypeConfig};

/// Pause between two checks whether there is disk space again for a snapshot that did not fit onto the disk.
pub(super) const SNAPSHOT_ROOM_CHECK_INTERVAL_MS: u64 = 5_000;

/// The extra disk space that a snapshot may need for applied changes that are not checkpointed yet. It is
/// three times their maximum size. They can take twice their size in the state's file, and their size once
/// more in the snapshot.
const UNSAVED_ROOM_BYTES: u64 = 3 * UNSAVED_MAX_BYTES as u64;

/// Builds a snapshot of the state as it is when the build starts. The state machine continues to apply
/// entries during the build.
pub struct SnapshotBuilder {
    state: Arc<OpenStore>,
    space: Arc<Space>,
    kind: SnapshotKind,
}

/// Whether Raft's request for a snapshot is answered with a snapshot file, or with a checkpoint, which copies
/// nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SnapshotKind {
    File,
    Checkpoint,
    /// The checkpoint that is already on disk serves as Raft's snapshot, so nothing has to be written. That
    /// checkpoint includes all purged log entries.
    LastCheckpoint,
}

impl SnapshotBuilder {
    pub(super) fn new(state: Arc<OpenStore>, space: Arc<Space>, kind: SnapshotKind) -> Self {
        Self { state, space, kind }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    /// Builds the snapshot. If the disk fills up during the build, waits until there is enough space and
    /// starts again.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        if self.kind != SnapshotKind::File {
            let (meta, snapshot) = match self.kind {
                SnapshotKind::LastCheckpoint => {
                    on_saved_log(&self.state, |state| state.last_checkpoint_as_snapshot()).await?
                }
                _ => on_saved_log(&self.state, |state| state.checkpoint_as_snapshot()).await?,
            };
            return Ok(Snapshot { meta, snapshot });
        }
        loop {
            match build(&self.state).await {
                Ok((meta, snapshot)) => return Ok(Snapshot { meta, snapshot }),
                Err(full) if full.kind() == io::ErrorKind::StorageFull => report_deferred(&full),
                Err(error) => return Err(error),
            }
            loop {
                tokio::time::sleep(Duration::from_millis(SNAPSHOT_ROOM_CHECK_INTERVAL_MS)).await;
                match fits(&self.state, &self.space).await {
                    Ok(()) => break,
                    Err(full) if full.kind() == io::ErrorKind::StorageFull => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }
}

async fn build(state: &Arc<OpenStore>) -> io::Result<(SnapshotMeta, SnapshotData)> {
    on_saved_log(state, |state| state.build_snapshot()).await
}

/// Writes a snapshot file, unless there is a current one.
pub(super) async fn write_if_missing(state: &Arc<OpenStore>, space: &Arc<Space>) -> io::Result<()> {
    let space = space.clone();
    on_saved_log(state, move |state| state.ensure_snapshot(|| fits_on_disk(state, &space))).await
}

/// Chooses what to write before Raft purges the log. A cluster with fewer than three voters gets a snapshot
/// file, from which `repair` can rebuild the state. Any other cluster gets only a checkpoint.
///
/// # Errors
///
/// If a snapshot file would not fit onto the disk, even if only a checkpoint would be written.
pub(super) async fn form_for_purge(state: &Arc<OpenStore>, space: &Arc<Space>) -> io::Result<SnapshotKind> {
    let state = state.clone();
    let space = space.clone();
    runtime::blocking(move || {
        fits_on_disk(&state, &space)?;
        Ok(if keeps_snapshot_for_repair(&state.position()?.1) {
            SnapshotKind::File
        } else {
            SnapshotKind::Checkpoint
        })
    })
    .await?
}

/// Runs `work` on a thread that may block, because `work` may have to wait until the log is flushed up to the
/// applied index.
async fn on_saved_log<T: Send + 'static>(
    state: &Arc<OpenStore>,
    work: impl FnOnce(&OpenStore) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    // The simulation cannot block a thread, so it awaits the log's flush here. It then calls `work` without
    // yielding, so that no other task can apply an unflushed entry in between.
    #[cfg(madsim)]
    {
        state.log_catches_up().await;
        work(state)
    }
    #[cfg(not(madsim))]
    {
        let state = state.clone();
        runtime::blocking(move || work(&state)).await?
    }
}

/// Checks that a snapshot file would fit onto the disk. If not, fails with an error of the kind
/// `StorageFull`.
pub(super) async fn fits(state: &Arc<OpenStore>, space: &Arc<Space>) -> io::Result<()> {
    let state = state.clone();
    let space = space.clone();
    runtime::blocking(move || fits_on_disk(&state, &space)).await?
}

fn fits_on_disk(state: &OpenStore, space: &Space) -> io::Result<()> {
    // First try a generous size estimate, which needs no checkpoint. A checkpoint would make the estimate
    // more exact, but it takes time, and Raft applies no entries while it waits for this function.
    if space.fits_now(state.file_bytes()? + UNSAVED_ROOM_BYTES).is_ok() {
        return Ok(());
    }
    state.checkpoint()?;
    let most = state.file_bytes()?;
    if space.fits_now(most).is_ok() {
        return Ok(());
    }
    // After deletes, the state's file may be mostly empty, and a snapshot much smaller than that file.
    // Measuring the exact size reads all rows, so it is done only if the file is small.
    let bytes = if most <= SNAPSHOT_MEASURE_MAX_BYTES { state.measure_snapshot()? } else { most };
    space.fits_now(bytes).map_err(NoSpace::into_error)
}

/// Tries to replace a corrupt snapshot with a new one, unless it was replaced already. It blocks, and only
/// logs a failure.
pub(crate) fn rebuild_corrupt_snapshot(
    state: &OpenStore,
    space: &Space,
    meta: &SnapshotMeta,
    damaged: &SnapshotData,
    problem: &SnapshotError,
) {
    let snapshots = state.snapshots();
    if !snapshots.is_current(damaged) {
        return;
    }
    let file = snapshots.path_of(meta);
    metrics::counter!("aspen_snapshot_damaged_total").increment(1);
    warn!(file = %file.display(), "rebuilding a corrupt snapshot: {problem}");
    match fits_on_disk(state, space).and_then(|()| state.build_snapshot()) {
        Ok((meta, _)) => info!(file = %snapshots.path_of(&meta).display(), "rebuilt the snapshot"),
        Err(error) => error!(file = %file.display(), %error, "cannot rebuild the snapshot"),
    }
}

pub(super) fn report_deferred(reason: &io::Error) {
    metrics::counter!("aspen_storage_snapshots_put_off_total").increment(1);
    warn!("snapshot deferred: {reason}");
}
