//! Ends a backup before its temporary file takes the disk space that the log needs.
//!
//! A backup holds original values, so the size of the state does not limit its size.

use std::io::{self, Write};
use std::sync::Arc;

use bytesize::ByteSize;

use crate::disk_space::{NoRoom, Space};

/// Bytes that are written between two checks of the free space. It is a small part of the smallest reserve.
const CHECK_INTERVAL_BYTES: usize = 256 * 1024;

/// A file that fails once a write does not fit beside the last reserve.
pub(crate) struct WithinSpace<W> {
    file: W,
    space: Arc<Space>,
    unchecked_bytes: usize,
}

impl<W> WithinSpace<W> {
    pub(crate) fn new(file: W, space: Arc<Space>) -> Self {
        Self { file, space, unchecked_bytes: 0 }
    }
}

impl<W: Write> Write for WithinSpace<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unchecked_bytes += bytes.len();
        if self.unchecked_bytes >= CHECK_INTERVAL_BYTES {
            self.space.fits_now(bytes.len() as u64).map_err(full)?;
            self.unchecked_bytes = 0;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn full(NoRoom { free_bytes, kept_bytes, .. }: NoRoom) -> io::Error {
    let (free, kept) = (ByteSize(free_bytes), ByteSize(kept_bytes));
    let reason = format!(
        "the backup was stopped, because the node's disk has {free} free and must keep {kept}. Free or add space, or take the backup from another member"
    );
    io::Error::new(io::ErrorKind::StorageFull, reason)
}
