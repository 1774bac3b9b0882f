//! Opens a database without changing its file. All of redb's writes stay in memory.
//!
//! redb must write in order to recover a file that was not closed cleanly. Here it writes to in-memory copies
//! of the blocks instead. The offset of the last read is remembered, because redb reports corruption without
//! a position.
//!
//! # Invariants
//!
//! Only the blocks that redb writes are kept in memory: the header, and the free-page data that recovery
//! rebuilds. They take less than a thousandth of the file's size.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use redb::{BackendError, Builder, Database, StorageBackend};

use super::{guarded, header};
use crate::files::corruption::{FaultLocation, StorageFault};
use crate::files::disk::{Disk, DiskFile, RealDisk};
use crate::mutex::lock_anyway;

const BLOCK_BYTES: u64 = super::checksummed_file::BLOCK_BYTES as u64;

/// A redb storage backend that reads from a file but keeps all writes in memory, so the file never changes.
#[derive(Clone, Debug)]
struct Overlay(Arc<Layers>);

#[derive(Debug)]
struct Layers {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    last_read: AtomicU64,
    above: Mutex<Above>,
}

/// The changes that redb has made in memory.
#[derive(Debug)]
struct Above {
    length: u64,
    /// The offset from which the original file's bytes are hidden, because redb has truncated the file there
    /// in memory. If redb grows the file again, those bytes read as zeros.
    visible: u64,
    blocks: BTreeMap<u64, Box<[u8]>>,
}

/// Opens the database in a file without changing the file, and checks all of its pages.
///
/// # Errors
/// If the file is corrupt or unreadable. The error has the location.
pub(crate) fn open(path: &Path) -> Result<Database, StorageFault> {
    // Disable redb's cache, so that every page access reads the file. If redb then reports corruption, the
    // last read's offset is its location.
    open_on(&RealDisk, path, 0)
}

/// Opens and verifies a database on the given disk, with a page cache, and without changing its file.
pub(crate) fn open_on(disk: &dyn Disk, path: &Path, cache_bytes: usize) -> Result<Database, StorageFault> {
    let unreadable = |error: io::Error| StorageFault::of_io(path, FaultLocation::File, &error);
    let file = disk.open(path).map_err(unreadable)?;
    let length = file.len().map_err(unreadable)?;
    if length == 0 {
        return Err(StorageFault::new(path, FaultLocation::File, "the file is empty"));
    }
    let above = Above { length, visible: length, blocks: BTreeMap::new() };
    let layers =
        Layers { path: path.to_owned(), file, last_read: AtomicU64::new(0), above: Mutex::new(above) };
    let overlay = Overlay(Arc::new(layers));
    let opened = guarded(path, || {
        let mut builder = Builder::new();
        builder.set_cache_size(cache_bytes).set_check_integrity_on_open(true);
        Ok(builder.create_with_backend(overlay.clone())?)
    });
    opened.map_err(|error| {
        let place = FaultLocation::Offset(overlay.0.last_read.load(Ordering::Relaxed));
        StorageFault::of_opening(path, place, error)
    })
}

impl Layers {
    /// Reads from the underlying file, ignoring the writes in memory. Bytes from the offset `above.visible`
    /// on read as zeros.
    fn read_below(&self, above: &Above, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let there = above.visible.saturating_sub(offset).min(out.len() as u64);
        let there = usize::try_from(there).expect("it is at most the length of a slice");
        let (below, beyond) = out.split_at_mut(there);
        beyond.fill(0);
        self.file.read_exact_at(offset, below)
    }
}

/// The blocks that a range touches.
fn blocks(offset: u64, length: usize) -> std::ops::Range<u64> {
    offset / BLOCK_BYTES..(offset + length as u64).div_ceil(BLOCK_BYTES)
}

/// The overlap of a block and a range, as offsets within the block and as offsets within the range.
fn overlap(block: u64, offset: u64, length: usize) -> (std::ops::Range<usize>, std::ops::Range<usize>) {
    let start = (block * BLOCK_BYTES).max(offset);
    let end = ((block + 1) * BLOCK_BYTES).min(offset + length as u64);
    let within = |base: u64| {
        let at = |position: u64| usize::try_from(position - base).expect("it is within a block or a slice");
        at(start)..at(end)
    };
    (within(block * BLOCK_BYTES), within(offset))
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(lock_anyway(&self.0.above).length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.last_read.store(offset, Ordering::Relaxed);
        let above = lock_anyway(&self.0.above);
        if offset + out.len() as u64 > above.length {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!(
                    "the file is truncated at {} bytes: cannot read {} bytes at offset {offset}",
                    above.length,
                    out.len()
                ),
            )
            .into());
        }
        self.0.read_below(&above, offset, out)?;
        let length = out.len();
        for (number, block) in above.blocks.range(blocks(offset, length)) {
            let (from, to) = overlap(*number, offset, length);
            out[to].copy_from_slice(&block[from]);
        }
        Ok(header::check_read(&self.0.path, offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut above = lock_anyway(&self.0.above);
        if len < above.length {
            let first_gone = len.div_ceil(BLOCK_BYTES);
            above.blocks.split_off(&first_gone);
            if let Some(cut) = above.blocks.get_mut(&(len / BLOCK_BYTES)) {
                cut[usize::try_from(len % BLOCK_BYTES).expect("it is within a block")..].fill(0);
            }
            above.visible = above.visible.min(len);
        }
        above.length = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut above = lock_anyway(&self.0.above);
        for number in blocks(offset, data.len()) {
            let (to, from) = overlap(number, offset, data.len());
            let mut block = match above.blocks.remove(&number) {
                Some(block) => block,
                None => {
                    let mut block = vec![0; super::checksummed_file::BLOCK_BYTES].into_boxed_slice();
                    self.0.read_below(&above, number * BLOCK_BYTES, &mut block)?;
                    block
                }
            };
            block[to].copy_from_slice(&data[from]);
            above.blocks.insert(number, block);
        }
        above.length = above.length.max(offset + data.len() as u64);
        Ok(())
    }

    // No lock is needed, because the caller holds the data directory's lock.

    fn try_lock_range(&self, _: std::ops::Bound<u64>, _: std::ops::Bound<u64>) -> Result<bool, BackendError> {
        Ok(true)
    }

    fn try_lock_shared_range(
        &self,
        _: std::ops::Bound<u64>,
        _: std::ops::Bound<u64>,
    ) -> Result<bool, BackendError> {
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Write(u64, Vec<u8>),
        SetLen(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..20_000_u64, prop::collection::vec(any::<u8>(), 1..9_000))
                .prop_map(|(offset, data)| Step::Write(offset, data)),
            1 => (0..30_000_u64).prop_map(Step::SetLen),
        ]
    }

    proptest! {
        #[test]
        fn it_reads_as_a_file_that_was_written_to_and_the_file_stays(
            steps in prop::collection::vec(step(), 1..12),
        ) {
            let original: Vec<u8> = (0..10_000_u32).map(|at| at.to_le_bytes()[0] ^ 0x5a).collect();
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), &original).unwrap();
            let above = Above { length: 10_000, visible: 10_000, blocks: BTreeMap::new() };
            let layers = Layers {
                path: file.path().to_owned(),
                file: RealDisk.open(file.path()).unwrap(),
                last_read: AtomicU64::new(0),
                above: Mutex::new(above),
            };
            let overlay = Overlay(Arc::new(layers));
            let mut model = original.clone();
            for step in steps {
                match step {
                    Step::Write(offset, data) => {
                        overlay.write(offset, &data).unwrap();
                        let offset = usize::try_from(offset).unwrap();
                        let length = model.len().max(offset + data.len());
                        model.resize(length, 0);
                        model[offset..offset + data.len()].copy_from_slice(&data);
                    }
                    Step::SetLen(length) => {
                        overlay.set_len(length).unwrap();
                        model.resize(usize::try_from(length).unwrap(), 0);
                    }
                }
                let mut all = vec![1; model.len()];
                overlay.read(0, &mut all).unwrap();
                prop_assert!(all == model, "they differ");
                prop_assert!(overlay.read(1, &mut all).is_err(), "it ends");
            }
            prop_assert!(std::fs::read(file.path()).unwrap() == original, "the file was changed");
        }
    }
}
