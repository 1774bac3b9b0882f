//! The snapshot directory, which holds temporary files and at most one current snapshot.
//!
//! A snapshot is written under a temporary name, synced, and renamed. It must never have its final name
//! before it is complete. After the rename, older snapshots are unlinked, but one that is being sent stays
//! readable through its open file.
//!
//! At most one partly received snapshot file is kept. It is removed when a transfer of another snapshot
//! begins, or when a snapshot exists that covers at least as many log entries.
//!
//! A durable checkpoint (the state database as last synced to disk) can serve as Raft's snapshot, without any
//! file here. Raft still purges the log up to that checkpoint. A snapshot file is then written only when
//! another member needs one, and is sent while it is still being written.

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use tracing::warn;

use super::SnapshotData;
use super::format::{self, SnapshotError};
use super::growing::GrowingFile;
use super::partial::{self, PARTIAL, Receiving, SnapshotId, Turn, Turns};
use crate::StorageError;
use crate::files::disk::{Appender, Disk, DiskFile};
use crate::files::format::blocks::BlockError;
use crate::mutex::{lock, lock_anyway};
use crate::mvcc::tables::SpillArea;
use crate::types::SnapshotMeta;

pub(crate) const FINISHED: &str = "snapshot";
pub(crate) const TEMPORARY: &str = "tmp";

/// A directory of snapshots.
#[derive(Debug)]
pub(crate) struct SnapshotDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The current snapshot. The lock is never held during I/O, because async tasks take it.
    current: Mutex<Option<(SnapshotMeta, SnapshotData)>>,
    /// The metadata of the last durable checkpoint of the state that served as Raft's snapshot in place of a
    /// snapshot file. Any snapshot in `current` is at least as new as this checkpoint.
    checkpoint: Mutex<Option<SnapshotMeta>>,
    /// The snapshot whose file is being written, if any. It is a copy of a durable checkpoint of the state
    /// database, and can already be sent to peers.
    growing: watch::Sender<Option<(SnapshotMeta, SnapshotData)>>,
    /// Held while the current snapshot is replaced.
    keeping: Mutex<()>,
    transfers: Turns,
}

impl SnapshotDir {
    /// Opens the snapshot directory, creating it if necessary. Removes leftover temporary files, and makes
    /// the newest readable snapshot the current one.
    pub(crate) fn open(disk: Arc<dyn Disk>, path: PathBuf) -> Result<Self, StorageError> {
        let io = |action| StorageError::io(action, &path);
        disk.create_dir_all(&path).map_err(io("create the snapshot directory"))?;
        // Sync the directory before listing it. Otherwise a snapshot whose rename is not durable yet could be
        // found now, and be gone after a power cut.
        disk.sync_dir(&path).map_err(io("sync the snapshot directory"))?;
        let mut finished = Vec::new();
        for file in disk.list(&path).map_err(io("list the snapshot directory"))? {
            match file.extension().and_then(|extension| extension.to_str()) {
                Some(TEMPORARY) => {
                    disk.remove(&file).map_err(StorageError::io("remove the leftover file", &file))?;
                }
                Some(FINISHED) => finished.push(file),
                _ => {}
            }
        }
        // Sorting the names sorts the snapshots by their log position.
        finished.sort_unstable();
        let mut current = None;
        while let Some(file) = finished.pop() {
            match open_finished(&*disk, &file) {
                Ok(snapshot) => {
                    current = Some(snapshot);
                    break;
                }
                // A corrupt snapshot does not prevent the start. The log and the state do not need it, and
                // the next snapshot replaces it.
                Err(error) => warn!(file = %file.display(), %error, "ignoring a corrupt snapshot"),
            }
        }
        Ok(Self {
            disk,
            path,
            current: Mutex::new(current),
            checkpoint: Mutex::default(),
            growing: watch::Sender::new(None),
            keeping: Mutex::default(),
            transfers: Turns::default(),
        })
    }

    /// The newest snapshot.
    pub(crate) fn current(&self) -> Option<(SnapshotMeta, SnapshotData)> {
        lock(&self.current).clone()
    }

    /// Returns the snapshot that Raft should use. That may be a checkpoint of the state database, which
    /// `keep_checkpoint` records in place of a file. In order of preference, it returns:
    ///
    /// - the current snapshot file;
    /// - the snapshot file that is being written, if it is at least as new as the recorded checkpoint;
    /// - that checkpoint's metadata, without a file.
    pub(crate) fn current_or_checkpoint(&self) -> Option<(SnapshotMeta, SnapshotData)> {
        let growing = self.growing.borrow().clone();
        self.current().or_else(|| {
            let checkpoint = lock(&self.checkpoint).clone()?;
            let growing = growing.filter(|(meta, _)| meta.last_log_id >= checkpoint.last_log_id);
            Some(growing.unwrap_or((checkpoint, SnapshotData::unwritten())))
        })
    }

    /// Runs `write`, which finishes writing the snapshot in `file`. While it runs, the incomplete snapshot is
    /// available for sending to peers. `write` must not panic.
    pub(crate) fn while_growing<T>(
        &self,
        meta: SnapshotMeta,
        file: GrowingFile,
        write: impl FnOnce() -> T,
    ) -> T {
        self.growing.send_replace(Some((meta, SnapshotData::growing(file))));
        let written = write();
        self.growing.send_replace(None);
        written
    }

    /// Waits until a snapshot is being written.
    pub(crate) async fn until_growing(&self) {
        self.growing.subscribe().wait_for(Option::is_some).await.expect("this directory holds the sender");
    }

    /// Records a durable checkpoint of the state as Raft's snapshot, and removes the current snapshot file.
    /// Does nothing if that file is at least as new as the checkpoint. Returns Raft's snapshot after the
    /// call, which is either the checkpoint or the file.
    pub(crate) fn keep_checkpoint(&self, meta: SnapshotMeta) -> (SnapshotMeta, SnapshotData) {
        let _keeping = lock_anyway(&self.keeping);
        if let Some(kept) = self.current().filter(|(kept, _)| kept.last_log_id >= meta.last_log_id) {
            return kept;
        }
        *lock(&self.checkpoint) = Some(meta.clone());
        let older = lock(&self.current).take();
        self.remove_all_but(None, &meta);
        self.close_removed(older);
        (meta, SnapshotData::unwritten())
    }

    /// Whether this is the newest snapshot.
    pub(crate) fn is_current(&self, data: &SnapshotData) -> bool {
        lock(&self.current).as_ref().is_some_and(|(_, current)| current.is_same_as(data))
    }

    /// The path of a snapshot's file.
    pub(crate) fn path_of(&self, meta: &SnapshotMeta) -> PathBuf {
        self.path.join(file_name(meta))
    }

    /// Returns an unused path for a temporary file. Any file left at that path is removed when the node next
    /// starts.
    fn temporary_path(&self) -> PathBuf {
        // The padding makes the names sort by age.
        self.path.join(format!("{:020}.{TEMPORARY}", unique_number()))
    }

    /// Returns a `SpillArea` in this directory. A large write uses it to move its changes from memory to a
    /// temporary file once they exceed `threshold_bytes`.
    pub(crate) fn spill_area(self: &Arc<Self>, threshold_bytes: usize) -> SpillArea {
        let dir = self.clone();
        SpillArea {
            threshold_bytes,
            disk: self.disk.clone(),
            new_path: Box::new(move || dir.temporary_path()),
        }
    }

    /// Creates an empty temporary file. Dropping it deletes the file, unless that has become the current
    /// snapshot.
    pub(crate) fn create_temporary(&self) -> io::Result<TemporaryFile> {
        let path = self.temporary_path();
        let file = self.disk.create(&path)?;
        Ok(TemporaryFile { disk: self.disk.clone(), file, path, outlives_drop: false, turn: None })
    }

    /// Waits until no other incoming snapshot transfer is in progress. The returned guard allows its holder
    /// to change the files of partly received snapshots.
    pub(super) async fn turn(&self) -> Turn {
        self.transfers.take().await
    }

    /// Returns the progress of the incoming snapshot transfer, if one is running.
    pub(crate) fn receiving(&self) -> Option<Receiving> {
        self.transfers.receiving()
    }

    /// Opens the partly received file of the snapshot `id`, or creates an empty one. Partial files of other
    /// snapshots are removed.
    pub(super) fn open_partial(&self, id: SnapshotId, turn: Turn) -> io::Result<TemporaryFile> {
        let path = self.path.join(id.file_name(unique_number()));
        let mut is_there = false;
        let mut found = self.disk.list(&self.path)?;
        found.retain(|file| has_extension(file, PARTIAL));
        for file in found {
            // A partial file of the same snapshot is renamed before it is reused, because a background
            // removal of its old name may still be pending.
            if id.names(&file) && (file == path || self.disk.rename(&file, &path).is_ok()) {
                is_there = true;
            } else {
                self.disk.discard(&file);
            }
        }
        let file = if is_there { self.disk.open_to_write(&path)? } else { self.disk.create(&path)? };
        Ok(TemporaryFile { disk: self.disk.clone(), file, path, outlives_drop: true, turn: Some(turn) })
    }

    /// Makes `data` the current snapshot and removes older ones, unless the current snapshot is newer.
    /// Returns the snapshot that is current afterwards. `data` must be complete and durable.
    pub(crate) fn make_current(
        &self,
        meta: SnapshotMeta,
        data: &SnapshotData,
    ) -> io::Result<(SnapshotMeta, SnapshotData)> {
        let _keeping = lock_anyway(&self.keeping);
        if let Some(kept) = self.current()
            && (kept.0.last_log_id > meta.last_log_id || kept.1.is_same_as(data))
        {
            return Ok(kept);
        }
        let path = self.path.join(file_name(&meta));
        // Reuse the open descriptor instead of reopening the file, so that all senders share one descriptor.
        // Aspen truncates an unlinked snapshot when it closes a descriptor of it, which would break a sender
        // that reads through another descriptor.
        let file = match data.0.as_ref().and_then(|data| data.temporary.as_ref()) {
            Some(temporary) if temporary.path.parent() == Some(&*self.path) => {
                self.disk.rename(&temporary.path, &path)?;
                temporary.reader()
            }
            // The snapshot is not a temporary file in this directory, so it is copied.
            _ => {
                let copy = self.create_temporary()?;
                io::copy(&mut data.reader(), &mut copy.writer())?;
                copy.file.sync()?;
                self.disk.rename(&copy.path, &path)?;
                copy.reader()
            }
        };
        self.disk.sync_dir(&self.path)?;
        let kept = SnapshotData::complete(file, None)?;
        let older = lock(&self.current).replace((meta.clone(), kept.clone()));
        self.remove_all_but(Some(&path), &meta);
        self.close_removed(older);
        Ok((meta, kept))
    }

    /// Syncs the directory, and then drops the handle of a snapshot that was unlinked. Closing the handle
    /// truncates the file, and without the sync a power cut could bring the truncated file back.
    fn close_removed(&self, snapshot: Option<(SnapshotMeta, SnapshotData)>) {
        if snapshot.is_some()
            && let Err(error) = self.disk.sync_dir(&self.path)
        {
            warn!(dir = %self.path.display(), %error, "cannot sync the removal of an old snapshot");
        }
    }

    fn remove_all_but(&self, kept: Option<&Path>, meta: &SnapshotMeta) {
        let turn = self.transfers.try_take();
        let Ok(files) = self.disk.list(&self.path) else {
            return;
        };
        for file in files {
            let is_abandoned =
                turn.is_some() && has_extension(&file, PARTIAL) && partial::is_covered(&file, meta);
            if (is_abandoned || has_extension(&file, FINISHED))
                && Some(&*file) != kept
                && let Err(error) = self.disk.remove(&file)
            {
                warn!(file = %file.display(), %error, "cannot remove an old snapshot");
            }
        }
    }
}

/// A file that is deleted when this value is dropped. If the file was renamed meanwhile, nothing is deleted,
/// because temporary names are never reused.
#[derive(Debug)]
pub(crate) struct TemporaryFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    /// Whether the file is kept when this value is dropped, so that a later transfer can resume it.
    pub(super) outlives_drop: bool,
    /// If this file is a partly received snapshot, the guard that keeps other incoming transfers from
    /// running.
    turn: Option<Turn>,
}

impl TemporaryFile {
    /// A writer at the start of the file.
    pub(crate) fn writer(&self) -> Appender {
        Appender::new(self.file.clone())
    }

    /// A handle for reading what has been written so far.
    pub(crate) fn reader(&self) -> Arc<dyn DiskFile> {
        self.file.clone()
    }

    pub(super) fn report_received(&self, bytes: u64) {
        if let Some(turn) = &self.turn {
            turn.report_received(bytes);
        }
    }

    /// Syncs the file and returns it as a complete snapshot. Dropping that snapshot deletes the file, unless
    /// the file has been renamed.
    pub(crate) fn finish(mut self) -> io::Result<SnapshotData> {
        self.outlives_drop = false;
        self.file.sync()?;
        SnapshotData::complete(self.reader(), Some(self))
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.outlives_drop {
            self.disk.discard_open(&self.path, self.reader());
        }
    }
}

/// A number that is unique within this process. That suffices for file names, because no other process uses
/// the data directory.
fn unique_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|found| found == extension)
}

fn file_name(meta: &SnapshotMeta) -> String {
    format!("{:020}.{FINISHED}", partial::entries_of(meta))
}

/// Opens a snapshot, and verifies its header and trailer. The chunks are verified when they are used.
pub(crate) fn open_finished(
    disk: &dyn Disk,
    path: &Path,
) -> Result<(SnapshotMeta, SnapshotData), SnapshotError> {
    let data = SnapshotData::open(disk, path).map_err(BlockError::Io)?;
    data.read_checksum()?;
    let meta = format::read_meta(&mut BufReader::new(data.reader()))?;
    Ok((meta, data))
}
