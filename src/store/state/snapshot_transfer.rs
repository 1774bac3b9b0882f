//! The `StateReader` methods for transferring snapshots between nodes: writing, verifying and streaming a
//! snapshot on the sender, and building its database on the receiver.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};

use super::store::Preparation;
use super::{Snapshot, StateReader, snapshot_builder};
use crate::copies::snapshot::{IncomingSnapshot, Receiving, SnapshotData, SnapshotError};
use crate::files::format::blocks::BlockError;
use crate::runtime;

impl StateReader {
    /// Verifies every byte of one of this node's finished snapshots. If the verification fails, tries to
    /// write a new snapshot to replace it. The verification error is returned even if the replacement
    /// succeeds.
    ///
    /// # Errors
    ///
    /// [`SnapshotError`], if the snapshot is corrupt or cannot be read.
    pub async fn check_snapshot(&self, snapshot: &Snapshot) -> Result<(), SnapshotError> {
        let Err(problem) = snapshot.snapshot.verify(&snapshot.meta).await else { return Ok(()) };
        let (state, space, Snapshot { meta, snapshot }) =
            (self.state.clone(), self.space.clone(), snapshot.clone());
        runtime::blocking(move || {
            snapshot_builder::rebuild_corrupt_snapshot(&state, &space, &meta, &snapshot, &problem);
            Err(problem)
        })
        .await
        .map_err(BlockError::Io)?
    }

    /// Whether `snapshot` is still this node's current snapshot, rather than replaced by a newer one.
    pub fn is_current_snapshot(&self, snapshot: &SnapshotData) -> bool {
        self.state.snapshots().is_current(snapshot)
    }

    /// The snapshot that this node is receiving or installing.
    pub fn receiving_snapshot(&self) -> Option<Receiving> {
        self.state.snapshots().receiving()
    }

    /// The length of the current snapshot file, or `None` if there is none. There is none before the first
    /// snapshot, or while a checkpoint serves as Raft's snapshot instead of a file.
    pub fn snapshot_bytes(&self) -> Option<u64> {
        self.state.snapshots().current().map(|(_, data)| data.len())
    }

    /// Writes a snapshot file, unless there is a current one.
    ///
    /// # Errors
    /// If the snapshot does not fit onto the disk, or cannot be written.
    pub async fn write_snapshot_if_missing(&self) -> io::Result<()> {
        snapshot_builder::write_if_missing(&self.state, &self.space).await
    }

    /// Checks that a snapshot fits onto the disk.
    ///
    /// # Errors
    /// If the snapshot does not fit, or its size cannot be determined.
    pub async fn ensure_space_for_snapshot(&self) -> io::Result<()> {
        snapshot_builder::fits(&self.state, &self.space).await
    }

    /// Waits until this node has started to write a snapshot file. Sending can then begin, although the file
    /// is unfinished. The caller must set a timeout.
    pub async fn snapshot_begun(&self) {
        self.state.snapshots().until_growing().await;
    }

    /// Streams a snapshot from `offset` on. It pauses from time to time, so that reading the snapshot does
    /// not delay the syncs of this node's log. The pauses also throttle the receiver, which may share this
    /// node's disk.
    pub fn throttled_chunks(
        &self,
        snapshot: SnapshotData,
        offset: u64,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        let begin = (snapshot.chunks_from(offset).boxed(), self.state.throttle());
        let throttled = futures::stream::try_unfold(begin, |(mut chunks, mut throttle)| async move {
            let Some(chunk) = chunks.try_next().await? else { return Ok(None) };
            if throttle.count(chunk.len()) {
                throttle.end_step_in_task().await;
            }
            Ok(Some((chunk, (chunks, throttle))))
        });
        throttled.boxed()
    }

    /// Returns a `Preparation`, which verifies an arriving snapshot and builds its database as the caller
    /// calls `step`.
    pub fn prepare_install(&self, incoming: &IncomingSnapshot) -> Preparation {
        Preparation::new(self.state.clone(), incoming)
    }
}
