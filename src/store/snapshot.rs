//! Complete states as files: made here, sent to a peer, received from one.
//!
//! A snapshot is read from the file while it is sent, never held in memory as a whole. A received one
//! is a temporary file until every byte of it was verified and the state machine has taken it. If its transfer is cut,
//! the file stays, and the next transfer of the same snapshot continues it.
//!
//! # Invariants
//! A piece has `SNAPSHOT_PIECE_BYTES`, the last one at least one byte and at most that.

use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::Stream;

use super::disk::{Disk, DiskFile};
use crate::format::blocks::BlockError;
use crate::runtime;
use crate::types::SnapshotMeta;

pub(crate) mod files;
pub(crate) mod format;
mod partial;
#[cfg(test)]
mod tests;

pub use crate::format::blocks::Part;
use files::{SnapshotDir, TemporaryFile};
pub use format::SnapshotError;
pub use partial::{Receiving, SnapshotId};

/// Bytes of a state that are read only to learn whether a snapshot of them fits onto the disk. Applying waits
/// for that, a second or two.
pub const SNAPSHOT_MEASURE_MAX_BYTES: u64 = 1024 * 1024 * 1024;

/// Bytes of a snapshot or backup that are read and sent at a time.
pub const SNAPSHOT_PIECE_BYTES: usize = 256 * 1024;

/// A complete snapshot: a file, open as long as this lives even if the file's name goes away. A clone shares it. A
/// checkpoint that stands for a snapshot has no file, and reading it fails.
#[derive(Clone, Debug)]
pub struct SnapshotData(Option<Arc<SnapshotFile>>);

#[derive(Debug)]
struct SnapshotFile {
    file: Arc<dyn DiskFile>,
    len: u64,
    /// Removes the file's name, if it is not kept.
    temporary: Option<TemporaryFile>,
}

impl SnapshotData {
    fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        Self::new(disk.open(path)?, None)
    }

    fn temporary(temporary: TemporaryFile) -> io::Result<Self> {
        Self::new(temporary.file.clone(), Some(temporary))
    }

    fn new(file: Arc<dyn DiskFile>, temporary: Option<TemporaryFile>) -> io::Result<Self> {
        Ok(Self(Some(Arc::new(SnapshotFile { len: file.len()?, file, temporary }))))
    }

    fn unwritten() -> Self {
        Self(None)
    }

    /// Whether it has a file.
    pub fn is_written(&self) -> bool {
        self.0.is_some()
    }

    fn file(&self) -> Option<Arc<dyn DiskFile>> {
        self.0.as_ref().map(|written| written.file.clone())
    }

    /// Its length in bytes.
    pub fn len(&self) -> u64 {
        self.0.as_ref().map_or(0, |written| written.len)
    }

    /// Whether it has no bytes, and so is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Its bytes, in order. Each piece is read when it is asked for, off the async threads.
    pub fn pieces(self) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        self.pieces_from(0)
    }

    /// The same from an offset, which must not be past its end.
    pub fn pieces_from(self, offset: u64) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        futures::stream::try_unfold((self, offset), |(data, offset)| async move {
            let piece = data.piece(offset).await?;
            let next = offset + piece.len() as u64;
            Ok((!piece.is_empty()).then_some((piece, (data, next))))
        })
    }

    async fn piece(&self, offset: u64) -> io::Result<Bytes> {
        let left = self.len() - offset;
        let length = left.min(SNAPSHOT_PIECE_BYTES as u64);
        let length = usize::try_from(length).expect("a piece fits into memory");
        let file = self.file().ok_or_else(not_written)?;
        runtime::blocking(move || {
            let mut piece = BytesMut::zeroed(length);
            file.read_exact_at(offset, &mut piece)?;
            Ok(piece.freeze())
        })
        .await?
    }

    /// Reads it to its end, off the async threads, and looks at every checksum and at the state that it is of.
    ///
    /// # Errors
    /// [`SnapshotError`]: it is damaged, is of another state than was announced, or cannot be read.
    pub async fn verify(&self, announced: &SnapshotMeta) -> Result<(), SnapshotError> {
        let (reader, announced) = (BufReader::new(self.reader()), announced.clone());
        let verified = runtime::blocking(move || {
            let found = format::read(reader, |_, _, _| Ok(()))?;
            format::ensure_same(found, &announced)
        });
        verified.await.map_err(BlockError::Io)?
    }

    /// The checksum of all of its chunks, as its trailer has it.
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

    /// Reads it from the start, leaving other readers alone.
    pub(crate) fn reader(&self) -> SnapshotBytes {
        SnapshotBytes { file: self.file(), offset: 0 }
    }

    /// Has the system read the file from the disk rather than from its memory.
    pub(crate) fn forget_cached(&self) {
        if let Some(file) = self.file() {
            file.forget_cached(0, self.len());
        }
    }

    fn is_same_as(&self, other: &Self) -> bool {
        self.0.as_ref().zip(other.0.as_ref()).is_some_and(|(one, other)| Arc::ptr_eq(one, other))
    }

    fn temporary_path(&self) -> Option<&Path> {
        self.0.as_ref()?.temporary.as_ref().map(|temporary| &*temporary.path)
    }
}

fn not_written() -> io::Error {
    io::Error::other("the snapshot is not written yet")
}

/// The bytes of a snapshot, from its start.
#[derive(Debug)]
pub(crate) struct SnapshotBytes {
    file: Option<Arc<dyn DiskFile>>,
    offset: u64,
}

impl Read for SnapshotBytes {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.file.as_ref().ok_or_else(not_written)?.read_at(self.offset, buf)?;
        self.offset += read as u64;
        Ok(read)
    }
}

/// Where snapshots from peers are received.
#[derive(Clone, Debug)]
pub struct SnapshotInbox(Arc<SnapshotDir>);

impl SnapshotInbox {
    pub(crate) fn new(dir: Arc<SnapshotDir>) -> Self {
        Self(dir)
    }

    /// Begins to receive one.
    ///
    /// # Errors
    /// Where no file can be made for it.
    pub async fn begin(&self) -> io::Result<IncomingSnapshot> {
        let dir = self.0.clone();
        let file = runtime::blocking(move || dir.create_temporary()).await??;
        Ok(IncomingSnapshot { file, len: 0 })
    }

    /// Begins to receive a snapshot, or continues after the intact chunks that an earlier transfer of it has left. What is
    /// left of other snapshots is removed. It waits until the last transfer has ended and its snapshot is installed, so the
    /// caller limits the time.
    ///
    /// # Errors
    /// If no file can be made for it.
    pub async fn resume(&self, id: SnapshotId) -> io::Result<Resumed> {
        let (dir, turn) = (self.0.clone(), self.0.turn().await);
        runtime::blocking(move || {
            let is_same = |(meta, data): &(SnapshotMeta, SnapshotData)| {
                data.read_checksum().is_ok_and(|checksum| SnapshotId::new(meta, data.len(), checksum) == id)
            };
            if let Some((_, data)) = dir.current().filter(is_same) {
                return Ok(Resumed::Complete(data));
            }
            let file = dir.open_partial(id, turn)?;
            let len =
                format::intact_bytes(SnapshotBytes { file: Some(file.reader()), offset: 0 }).min(id.len);
            file.report_received(len);
            Ok(Resumed::Partial(IncomingSnapshot { file, len }))
        })
        .await?
    }
}

/// What a node has of a snapshot that it is offered.
#[derive(Debug)]
pub enum Resumed {
    /// Its start, which may be empty.
    Partial(IncomingSnapshot),
    /// All of it: it is the node's current snapshot.
    Complete(SnapshotData),
}

/// A snapshot that is being received. Dropping it before the end removes it, unless it can be resumed.
#[derive(Debug)]
pub struct IncomingSnapshot {
    file: TemporaryFile,
    len: u64,
}

impl IncomingSnapshot {
    /// The bytes that it has, and so the offset of the next piece.
    pub fn received_bytes(&self) -> u64 {
        self.len
    }

    /// Removes what was received, so that no transfer continues it.
    pub fn discard(mut self) {
        self.file.outlives_drop = false;
    }

    /// Appends a piece.
    ///
    /// # Errors
    /// Where it cannot be written. What was received is then of no use.
    pub async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        let (file, offset) = (self.file.file.clone(), self.len);
        self.len += piece.len() as u64;
        let written = runtime::blocking(move || file.write_all_at(offset, &piece)).await?;
        self.file.outlives_drop &= written.is_ok();
        self.file.report_received(self.len);
        written
    }

    /// Makes what was received durable. Whether it is whole is for [`SnapshotData::verify`] to find out.
    ///
    /// # Errors
    /// Where it cannot be made durable.
    pub async fn finish(self) -> io::Result<SnapshotData> {
        runtime::blocking(move || self.file.finish()).await?
    }
}
