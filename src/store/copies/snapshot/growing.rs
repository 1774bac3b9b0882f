//! A file for a snapshot or backup that is sent while it is still being written. The file lets writing and
//! sending go at different speeds.
//!
//! The writer keeps a read view of the state open until it finishes, so it must never wait for a slow
//! receiver. Each reader goes at the speed of the receiver that it sends to, and waits when it has caught up
//! with the writer. If the writer fails, the readers get an error. If no reader is left, writing stops.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::Stream;
use tokio::sync::watch;

use crate::files::background::throttle::STEP_MAX_BYTES;
use crate::files::disk::DiskFile;
use crate::runtime;

/// Bytes of a snapshot or backup that are read and sent at a time.
pub const SNAPSHOT_PIECE_BYTES: usize = 256 * 1024;

/// A snapshot's or backup's file is evicted from the page cache in units of this many bytes as it is read.
/// Eviction also stays this far behind the reader, because dirty pages cannot be evicted.
const EVICT_BYTES: u64 = 2 * STEP_MAX_BYTES as u64;

/// The writer's progress: how many bytes it has written, and whether it has finished.
#[derive(Clone, Debug, Default)]
struct Written {
    bytes: u64,
    /// The writer's result, once it has finished.
    ended: Option<Result<(), Arc<str>>>,
}

/// The writing side of a growing file, which reports its progress to the readers.
pub(crate) struct GrowingWriter<W> {
    file: W,
    sender: watch::Sender<Written>,
}

/// The reading side of a file that may still grow.
#[derive(Clone, Debug)]
pub(crate) struct GrowingFile {
    pub(super) file: Arc<dyn DiskFile>,
    written: watch::Receiver<Written>,
}

impl<W> GrowingWriter<W> {
    /// Reports to the readers whether writing succeeded. If the writer is dropped without this call, they
    /// assume that it failed.
    pub(crate) fn end(self, result: Result<(), impl ToString>) {
        let ended = Some(result.map_err(|error| error.to_string().into()));
        self.sender.send_modify(|written| written.ended = ended);
    }
}

impl<W: Write> Write for GrowingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.sender.is_closed() {
            // The kind must not be `Interrupted`, which `write_all` would retry.
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "the receiver has disconnected"));
        }
        let count = self.file.write(bytes)?;
        self.sender.send_modify(|written| written.bytes += count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl GrowingFile {
    /// Returns the writing and the reading side of an empty `file` that `writer` writes to.
    pub(crate) fn begin<W: Write>(file: Arc<dyn DiskFile>, writer: W) -> (GrowingWriter<W>, Self) {
        let (sender, written) = watch::channel(Written::default());
        (GrowingWriter { file: writer, sender }, Self { file, written })
    }

    /// Returns the reading side for a `file` that is already completely written.
    pub(super) fn complete(file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let (_, written) = watch::channel(Written { bytes: file.len()?, ended: Some(Ok(())) });
        Ok(Self { file, written })
    }

    /// The number of bytes written to the file so far.
    pub(super) fn len(&self) -> u64 {
        self.written.borrow().bytes
    }

    pub(super) fn is_complete(&self) -> bool {
        self.written.borrow().ended == Some(Ok(()))
    }

    /// Waits until the file has bytes after `offset` or is complete. Returns the number of those bytes.
    pub(super) async fn bytes_after(&mut self, offset: u64) -> io::Result<u64> {
        loop {
            let Written { bytes, ended } = self.written.borrow_and_update().clone();
            match ended {
                // If the writer has failed, the reader fails at once. The unread bytes are useless, and the
                // file takes disk space until reading ends.
                Some(Err(reason)) => return Err(io::Error::other(reason.to_string())),
                None if bytes <= offset => {}
                _ => return Ok(bytes.saturating_sub(offset)),
            }
            let gone = |_| io::Error::other("the file was not written completely");
            self.written.changed().await.map_err(gone)?;
        }
    }

    /// Streams the file's bytes from `offset` on, waiting for more while the file still grows. Each chunk is
    /// read on demand, on a blocking thread.
    pub(crate) fn chunks_from(self, offset: u64) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        futures::stream::try_unfold((self, offset), |(mut growing, offset)| async move {
            let length = growing.bytes_after(offset).await?.min(SNAPSHOT_PIECE_BYTES as u64);
            if length == 0 {
                return Ok(None);
            }
            let file = growing.file.clone();
            let chunk = runtime::blocking(move || read_chunk(&*file, offset, length)).await??;
            Ok(Some((chunk, (growing, offset + length))))
        })
    }
}

fn read_chunk(file: &dyn DiskFile, offset: u64, length: u64) -> io::Result<Bytes> {
    let mut chunk = BytesMut::zeroed(usize::try_from(length).expect("a piece fits into memory"));
    file.read_exact_at(offset, &mut chunk)?;
    evict_behind(file, offset, length);
    Ok(chunk.freeze())
}

/// Evicts already read parts of `file` from the page cache, after a read of `length` bytes at `offset`.
/// Eviction stays at least `EVICT_BYTES` behind the reader. The file is read only once, and would otherwise
/// push the state's pages out of the cache.
pub(crate) fn evict_behind(file: &dyn DiskFile, offset: u64, length: u64) {
    let [from, to] = [offset, offset + length].map(|at| (at / EVICT_BYTES).saturating_sub(1) * EVICT_BYTES);
    if from < to {
        file.evict_cached(from, to - from);
    }
}
