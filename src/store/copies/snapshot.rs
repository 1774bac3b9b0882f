//! Snapshots, which are files that hold a complete copy of the state. They are built locally or received from
//! a peer.
//!
//! A sender streams a snapshot from its file, and may start before the file is completely written. A received
//! snapshot stays in a temporary file until it is fully verified and the state machine has accepted it. If a
//! transfer is interrupted, that file is kept, and the next transfer of the same snapshot resumes it.
//!
//! # Invariants
//!
//! A chunk that is sent has at least one byte and at most `SNAPSHOT_PIECE_BYTES`.

use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryFutureExt};

use crate::files::disk::{Disk, DiskFile};
use crate::files::format::blocks::{BLOCK_HEAD_BYTES, BlockError};
use crate::runtime;
use crate::types::SnapshotMeta;

pub(crate) mod files;
pub(crate) mod format;
pub(crate) mod growing;
mod partial;
#[cfg(test)]
mod tests;

pub use crate::files::format::blocks::Part;
use files::{SnapshotDir, TemporaryFile};
pub use format::SnapshotError;
use growing::GrowingFile;
pub use growing::SNAPSHOT_PIECE_BYTES;
pub use partial::Receiving;

/// The check for enough disk space needs the size of a snapshot or backup. If the state's database file has
/// at most this many bytes, that size is measured exactly by reading all rows. Otherwise the database file's
/// size serves as the estimate, because measuring is slow. Measuring a snapshot keeps log entries from being
/// applied for a second or two.
pub const SNAPSHOT_MEASURE_MAX_BYTES: u64 = 1024 * 1024 * 1024;

/// An incoming snapshot is written back to the disk each time this many bytes have arrived. Writing back much
/// more at once would delay the log syncs of any member on the same disk.
const RECEIVE_STEP_BYTES: u64 = 2 * 1024 * 1024;

/// A handle to a snapshot's file, which stays readable after it is unlinked. Clones share the file.
///
/// The handle may have no file, because Raft's snapshot can be just a checkpoint: the state database as last
/// synced to disk. Reads then fail.
#[derive(Clone, Debug)]
pub struct SnapshotData(Option<Arc<SnapshotFile>>);

#[derive(Debug)]
struct SnapshotFile {
    content: GrowingFile,
    /// Deletes the file when it is dropped, unless the file has become the current snapshot.
    temporary: Option<TemporaryFile>,
}

impl SnapshotData {
    fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        Self::complete(disk.open(path)?, None)
    }

    fn complete(file: Arc<dyn DiskFile>, temporary: Option<TemporaryFile>) -> io::Result<Self> {
        Ok(Self(Some(Arc::new(SnapshotFile { content: GrowingFile::complete(file)?, temporary }))))
    }

    fn growing(content: GrowingFile) -> Self {
        Self(Some(Arc::new(SnapshotFile { content, temporary: None })))
    }

    fn unwritten() -> Self {
        Self(None)
    }

    /// Whether the snapshot has a file, which may still grow.
    pub fn has_file(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the snapshot has a file that is completely written.
    pub fn is_complete(&self) -> bool {
        self.content().is_ok_and(GrowingFile::is_complete)
    }

    /// Waits until the file is completely written. There is no timeout, so the caller must apply one.
    ///
    /// # Errors
    ///
    /// If the snapshot has no file, or writing the file has failed.
    pub async fn completed(&self) -> io::Result<()> {
        self.content()?.clone().bytes_after(u64::MAX).await.map(drop)
    }

    fn content(&self) -> io::Result<&GrowingFile> {
        self.0.as_ref().map(|file| &file.content).ok_or_else(not_written)
    }

    fn file(&self) -> Option<Arc<dyn DiskFile>> {
        self.0.as_ref().map(|file| file.content.file.clone())
    }

    /// The number of bytes written to the snapshot's file so far, or 0 if there is no file.
    pub fn len(&self) -> u64 {
        self.content().map_or(0, GrowingFile::len)
    }

    /// Whether the snapshot has no bytes so far.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Streams the snapshot's bytes in order, waiting for more while the file is still being written. Each
    /// chunk is read on demand, on a blocking thread.
    pub fn chunks(self) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        self.chunks_from(0)
    }

    /// Like [`Self::chunks`], but starts at `offset`.
    pub(crate) fn chunks_from(self, offset: u64) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        let chunks = self.content().cloned().map(|content| content.chunks_from(offset));
        std::future::ready(chunks).try_flatten_stream()
    }

    /// Reads the whole snapshot on a blocking thread. It verifies every chunk's checksum, and that the
    /// metadata equals `announced`.
    ///
    /// # Errors
    /// [`SnapshotError`], if the snapshot is corrupt, unreadable, or not the announced one.
    pub async fn verify(&self, announced: &SnapshotMeta) -> Result<(), SnapshotError> {
        let reader = BufReader::new(self.reader());
        let announced = announced.clone();
        let verified = runtime::blocking(move || {
            let found = format::read(reader, |_, _, _| Ok(()))?;
            format::ensure_same(found, &announced)
        });
        verified.await.map_err(BlockError::Io)?
    }

    /// The checksum of all chunks, read from the snapshot's trailer.
    ///
    /// # Errors
    /// If the trailer is corrupt or cannot be read.
    pub async fn checksum(&self) -> Result<u32, SnapshotError> {
        let data = self.clone();
        runtime::blocking(move || data.read_checksum()).await.map_err(BlockError::Io)?
    }

    fn read_checksum(&self) -> Result<u32, SnapshotError> {
        let trailer_at = self.len().checked_sub(format::TRAILER_BYTES as u64).ok_or(BlockError::Truncated)?;
        let mut trailer = [0; format::TRAILER_BYTES];
        let file = self.file().ok_or_else(not_written);
        file.and_then(|file| file.read_exact_at(trailer_at, &mut trailer)).map_err(BlockError::Io)?;
        format::checksum_in(&trailer)
    }

    /// An independent reader at the start of the snapshot.
    pub(crate) fn reader(&self) -> SnapshotBytes {
        SnapshotBytes { file: self.file(), offset: 0 }
    }

    /// Evicts the file from the page cache, so that the next read comes from the disk.
    pub(crate) fn evict_cached(&self) {
        if let Some(file) = self.file() {
            file.evict_cached(0, self.len());
        }
    }

    fn is_same_as(&self, other: &Self) -> bool {
        self.reader().has_file_of(&other.reader())
    }
}

fn not_written() -> io::Error {
    io::Error::other("the snapshot is not written yet")
}

/// A sequential reader of a snapshot's file, with its own offset.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotBytes {
    file: Option<Arc<dyn DiskFile>>,
    offset: u64,
}

impl SnapshotBytes {
    /// A reader that starts at `offset`. The file may be any file of checksummed blocks, not only a snapshot.
    pub(crate) fn at(file: Option<Arc<dyn DiskFile>>, offset: u64) -> Self {
        Self { file, offset }
    }

    pub(crate) fn has_file_of(&self, other: &Self) -> bool {
        self.file.as_ref().zip(other.file.as_ref()).is_some_and(|(one, other)| Arc::ptr_eq(one, other))
    }

    /// The offset of the next read.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Whether the next block is a chunk (not the trailer) that ends within the first `bytes` of the file.
    /// This trusts the chunk's length field, which is verified only when the chunk is read.
    pub(crate) fn has_chunk_within(&self, bytes: u64) -> io::Result<bool> {
        let Some(left) = bytes.checked_sub(self.offset + BLOCK_HEAD_BYTES as u64) else { return Ok(false) };
        let mut length = [0; size_of::<u32>()];
        self.clone().read_exact(&mut length)?;
        Ok((1..=left).contains(&u64::from(u32::from_le_bytes(length))))
    }
}

impl Read for SnapshotBytes {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let file = self.file.as_deref().ok_or_else(not_written)?;
        let read = file.read_at(self.offset, buf)?;
        growing::evict_behind(file, self.offset, read as u64);
        self.offset += read as u64;
        Ok(read)
    }
}

/// Receives snapshots from peers into the snapshot directory.
#[derive(Clone, Debug)]
pub struct SnapshotInbox(Arc<SnapshotDir>);

impl SnapshotInbox {
    pub(crate) fn new(dir: Arc<SnapshotDir>) -> Self {
        Self(dir)
    }

    /// Begins to receive a snapshot into a new temporary file.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub async fn begin(&self) -> io::Result<IncomingSnapshot> {
        let dir = self.0.clone();
        let file = runtime::blocking(move || dir.create_temporary()).await??;
        Ok(IncomingSnapshot { file, len: 0, step_began_at: 0 })
    }

    /// Begins to receive a snapshot. If an earlier transfer of the same snapshot was interrupted, this one
    /// continues after the intact chunks that were already received. Partial files of other snapshots are
    /// removed.
    ///
    /// The call first waits until the previous transfer has ended and its snapshot is installed, so the
    /// caller must apply a timeout. If the sender is still writing the snapshot, `checksum` is `None` and
    /// `len` is an upper limit.
    ///
    /// # Errors
    ///
    /// If the file cannot be created or opened.
    pub async fn resume(&self, meta: SnapshotMeta, len: u64, checksum: Option<u32>) -> io::Result<Resumed> {
        let dir = self.0.clone();
        let turn = self.0.turn().await;
        runtime::blocking(move || {
            let is_same = |(own, data): &(SnapshotMeta, SnapshotData)| {
                *own == meta
                    && data.len() == len
                    && data.read_checksum().is_ok_and(|own| Some(own) == checksum)
            };
            turn.begin(len);
            if let Some((_, data)) = dir.current().filter(is_same) {
                return Ok(Resumed::Complete(data));
            }
            let file = dir.open_partial(partial::SnapshotId::of(&meta), turn)?;
            let len = format::intact_bytes(SnapshotBytes { file: Some(file.reader()), offset: 0 }).min(len);
            file.report_received(len);
            Ok(Resumed::Partial(IncomingSnapshot { file, len, step_began_at: len }))
        })
        .await?
    }
}

/// How much of an offered snapshot this node already has.
#[derive(Debug)]
pub enum Resumed {
    /// The node has a prefix of the snapshot, which may be empty.
    Partial(IncomingSnapshot),
    /// The offered snapshot is already the node's current one.
    Complete(SnapshotData),
}

/// A snapshot that is being received. If this is dropped before the transfer ends, the file is deleted,
/// unless a later transfer can resume it.
#[derive(Debug)]
pub struct IncomingSnapshot {
    file: TemporaryFile,
    len: u64,
    /// The received length when writeback to the disk was last started, or when this transfer began.
    step_began_at: u64,
}

impl IncomingSnapshot {
    /// The number of bytes received, which is the offset of the next chunk.
    pub fn received_bytes(&self) -> u64 {
        self.len
    }

    /// Whether the last chunk started a writeback to the disk, which happens after every
    /// `RECEIVE_STEP_BYTES`. It is also true before the first chunk.
    pub fn has_ended_step(&self) -> bool {
        self.step_began_at == self.len
    }

    pub(crate) fn reader(&self) -> SnapshotBytes {
        SnapshotBytes { file: Some(self.file.reader()), offset: 0 }
    }

    /// Makes dropping this value delete the partial file, so that no later transfer resumes it.
    pub fn discard(&mut self) {
        self.file.outlives_drop = false;
    }

    /// Appends a received chunk to the file.
    ///
    /// # Errors
    /// If the write fails. The partial file is then discarded.
    pub async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let file = self.file.file.clone();
        let offset = self.len;
        self.len += chunk.len() as u64;
        let ends_step = self.len - self.step_began_at >= RECEIVE_STEP_BYTES;
        if ends_step {
            self.step_began_at = self.len;
        }
        let (disk, path) = (self.file.disk.clone(), self.file.path.clone());
        let write = move || {
            file.write_all_at(offset, &chunk)?;
            // If the writeback fails, delete the file here instead of leaving that to the caller. The caller
            // may have been cancelled and never see the error, and the kernel reports a lost write only once.
            if ends_step { file.write_behind().inspect_err(|_| drop(disk.remove(&path))) } else { Ok(()) }
        };
        let written = runtime::blocking(write).await?;
        self.file.outlives_drop &= written.is_ok();
        self.file.report_received(self.len);
        written
    }

    /// Syncs the received file to disk and returns a handle to it. The content is not verified.
    ///
    /// # Errors
    ///
    /// If the sync fails, or the file is longer than the received snapshot because an earlier transfer left
    /// extra bytes. The file is then deleted.
    pub async fn finish(self) -> io::Result<SnapshotData> {
        let Self { file, len, .. } = self;
        let data = runtime::blocking(move || file.finish()).await??;
        if data.len() != len {
            return Err(io::Error::other(
                "an earlier transfer has left a longer file, so the next one starts from the beginning",
            ));
        }
        Ok(data)
    }
}
