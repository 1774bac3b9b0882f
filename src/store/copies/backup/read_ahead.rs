//! Prefetches the values for a large backup with sequential reads instead of random ones.
//!
//! A backup is ordered by key, but the database stores values by revision, so each value would take a random
//! read. Instead, this module lists a batch of keys and reads their rows in revision order. It writes the
//! rows to a temporary file in runs, each sorted by key. Each run covers one range of revisions, so a key's
//! revision tells which run holds its row. The backup then reads every run front to back.
//!
//! # Invariants
//!
//! - The prefetched rows are only a cache. A row that is missing there, or that fails its checksum, is read
//!   from the database. So the backup's bytes do not depend on timing, and a corrupt temporary file never
//!   counts as a corrupt database.
//! - Sorting pauses regularly, and the backup then sends some keys directly from the database, so that the
//!   receiver does not time out.
//! - The temporary file is deleted before the disk gets too full for clients' writes.

mod runs;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use aspen_model::{KeyRange, Revision};

use self::runs::Runs;
use crate::copies::snapshot::files::TemporaryFile;
use crate::files::format::blocks::SNAPSHOT_CHUNK_MAX_BYTES;
use crate::memory::{AMPLE_BYTES, MemorySizes};
use crate::mvcc::encoding::{ChangeId, KeyMeta};
use crate::mvcc::error::StateError;
use crate::mvcc::head::Head;
use crate::mvcc::listing::{Pause, Scan};
use crate::mvcc::read::ValueRow;
use crate::mvcc::table::Table;
use crate::mvcc::tables::Tables;

/// How long the read-ahead sorts prefetched rows before it pauses to let the backup send data. Nothing is
/// sent while it sorts, so a disconnected receiver can go unnoticed for this long.
const SORT_SLICE: Duration = Duration::from_secs(1);

/// During each pause in the sorting of prefetched rows, the backup reads this many bytes directly from the
/// database. That fills a chunk in any backup format, so each pause sends something to the receiver.
const BETWEEN_SLICES_BYTES: usize = 2 * SNAPSHOT_CHUNK_MAX_BYTES;

/// The read-ahead lists the keys to prefetch in steps, each of which scans this many rows. The time limit
/// `SORT_SLICE` is checked after each step.
const LIST_STEP_ROWS_COUNT: usize = 1024;

/// The disk's free space is checked again each time the backup has written this many bytes.
const SPACE_CHECK_INTERVAL_BYTES: usize = 8 * 1024 * 1024;

/// The read-ahead needs this much free disk space in addition to what clients' writes need. It is more than
/// the backup writes between two checks of the free space.
const SPACE_MARGIN_BYTES: u64 = 64 * 1024 * 1024;

/// The smallest useful read buffer for each sorted run in the temporary file. If memory allows only smaller
/// buffers, the read-ahead is not used: reading the runs would cause as much random I/O as reading the
/// database.
const RUN_BUFFER_MIN_BYTES: u64 = 8 * 1024;

/// The read-ahead is used only if the database file has at most this many bytes per key. Above that, values
/// are long or far apart, and prefetching them saves no reads.
const FILE_BYTES_PER_KEY_MAX: u64 = 32 * 1024;

/// A run, which is a group of rows that is sorted in memory, takes 1/N of the read-ahead's memory, where N is
/// this number. The remaining memory first holds the list of keys to prefetch, and later the buffers for
/// reading the runs back from the temporary file.
const RUN_MEMORY_DIVISOR: usize = 4;

/// Returns how many bytes of memory a backup's read-ahead should use, given the state's file size, key count
/// and cache size. Returns `None` if a read-ahead would save no random reads.
pub(crate) fn memory_bytes_for(file_bytes: u64, keys: u64, cache_bytes: usize) -> Option<usize> {
    let [least, most] = [0, AMPLE_BYTES].map(|limit| MemorySizes::within(limit).cache_bytes / 2);
    let memory_bytes = (cache_bytes / 2).clamp(least, most);
    let runs_count = file_bytes / (memory_bytes / RUN_MEMORY_DIVISOR) as u64;
    let is_worthwhile = file_bytes / 2 > cache_bytes as u64
        && file_bytes <= keys.saturating_mul(FILE_BYTES_PER_KEY_MAX)
        && runs_count * RUN_BUFFER_MIN_BYTES <= memory_bytes as u64;
    is_worthwhile.then_some(memory_bytes)
}

/// Prefetches the values for one backup, one batch of keys at a time, and sorts them into key order in a
/// temporary file.
pub(crate) struct ReadAhead {
    runs: Runs,
    /// Returns whether the disk still has enough space for clients' writes if the backup takes the given
    /// number of further bytes.
    fits: Box<dyn Fn(u64) -> bool + Send>,
    memory_bytes: usize,
    slice: Duration,
    /// The scan that lists the keys of the current batch. It is `None` once they are all listed.
    scan: Option<Scan>,
    listed_count: u32,
    /// The keys of the current batch whose rows still have to be prefetched.
    wanted: Vec<Wanted>,
    /// The position in the batch of the key that the backup needs next.
    next_rank: u32,
    /// How many more bytes the backup reads directly from the state in the current pause of sorting. Sorting
    /// resumes at zero.
    unsorted_left_bytes: usize,
    /// The bytes that the backup has written since the free space was checked.
    unchecked_bytes: usize,
}

/// A row to prefetch: the ID of the change that wrote it, and its key's position in the current batch of
/// keys. The ID's fields are inlined, because a nested [`ChangeId`] would add padding that makes this struct
/// 50% larger.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted {
    revision: Revision,
    sub: u32,
    rank: u32,
}

impl ReadAhead {
    /// Creates a read-ahead that keeps its sorted rows in the empty `file`, to which `writer` appends.
    pub(crate) fn new(
        file: TemporaryFile,
        writer: impl Write + Send + 'static,
        fits: impl Fn(u64) -> bool + Send + 'static,
        memory_bytes: usize,
    ) -> Self {
        Self {
            runs: Runs::new(file, Box::new(writer)),
            fits: Box::new(fits),
            memory_bytes,
            slice: SORT_SLICE,
            scan: None,
            listed_count: 0,
            wanted: Vec::new(),
            next_rank: 0,
            unsorted_left_bytes: BETWEEN_SLICES_BYTES,
            unchecked_bytes: 0,
        }
    }

    /// Returns the stored row of `key` if it was read ahead, or `None` if the caller must read it from the
    /// state. The row's checksum is not verified yet. This call also does the prefetching, for up to
    /// `SORT_SLICE` at a time.
    ///
    /// The caller must pass every key that exists at `revision`, in order, and stop after an error.
    pub(super) fn next(
        &mut self,
        tables: &Tables,
        revision: Revision,
        key: &[u8],
        live: &KeyMeta,
    ) -> io::Result<Option<ValueRow>> {
        if self.unchecked_bytes >= SPACE_CHECK_INTERVAL_BYTES {
            self.ensure_space()?;
        }
        if self.next_rank >= self.listed_count {
            let rest = KeyRange::starting_at(key);
            self.scan = Some(Scan::new(rest, ChangeId::after(revision)));
            (self.listed_count, self.next_rank) = (0, 0);
            self.wanted.clear();
            self.runs.clear();
        }
        if !self.is_sorted() && self.unsorted_left_bytes == 0 {
            self.sort_for_a_slice(tables)?;
            self.unsorted_left_bytes = BETWEEN_SLICES_BYTES;
        }
        let rank = self.next_rank;
        self.next_rank += 1;
        if !self.is_sorted() {
            return Ok(None);
        }
        Ok(self.runs.take(live.changed, rank, self.batch_bytes())?.map(ValueRow::from))
    }

    /// Records that the backup has written a row of `bytes` bytes. The count decides when sorting resumes,
    /// and when the free disk space is checked.
    pub(super) fn count_written(&mut self, bytes: usize) {
        self.unsorted_left_bytes = self.unsorted_left_bytes.saturating_sub(bytes);
        self.unchecked_bytes += bytes;
    }

    fn batch_bytes(&self) -> usize {
        self.memory_bytes - self.memory_bytes / RUN_MEMORY_DIVISOR
    }

    fn is_sorted(&self) -> bool {
        self.scan.is_none() && self.wanted.is_empty() && !self.runs.is_writing()
    }

    fn sort_for_a_slice(&mut self, tables: &Tables) -> io::Result<()> {
        let until = Instant::now() + self.slice;
        loop {
            match self.scan.take() {
                Some(scan) => self.list_keys(tables, scan)?,
                None if self.runs.is_writing() => self.runs.write_step()?,
                None => self.read_row(tables)?,
            }
            if self.is_sorted() || Instant::now() >= until {
                return Ok(());
            }
        }
    }

    fn list_keys(&mut self, tables: &Tables, mut scan: Scan) -> Result<(), StateError> {
        let max_count = self.batch_bytes() / size_of::<Wanted>();
        let next = ChangeId::after(Head::load(tables)?.revisions.current);
        let mut rows_left = LIST_STEP_ROWS_COUNT;
        let pause = scan.run_with_lengths(tables, next, &mut rows_left, |_, live, length| {
            let ChangeId { revision, sub } = live.changed;
            if length.is_none_or(|length| length < runs::ROW_MAX_BYTES) {
                self.wanted.push(Wanted { revision, sub, rank: self.listed_count });
            }
            self.listed_count += 1;
            Ok((self.listed_count as usize) < max_count)
        })?;
        if pause == Pause::OutOfRows {
            self.scan = Some(scan);
        } else {
            self.wanted.sort_unstable_by_key(|wanted| Reverse(*wanted));
        }
        Ok(())
    }

    fn read_row(&mut self, tables: &Tables) -> io::Result<()> {
        let Wanted { revision, sub, rank } = self.wanted.pop().expect("an unsorted batch has a key left");
        let change = ChangeId { revision, sub };
        if let Some(row) = tables.get(Table::Changes, &change.to_key())? {
            self.runs.push(change, rank, &row);
        }
        if self.wanted.is_empty() || self.runs.open_bytes() >= self.memory_bytes / RUN_MEMORY_DIVISOR {
            self.ensure_space()?;
            self.runs.end_run();
        }
        if self.wanted.is_empty() {
            // Free the list of wanted rows, so that the read buffers of the sorted runs can use its memory.
            self.wanted = Vec::new();
        }
        Ok(())
    }

    fn ensure_space(&mut self) -> io::Result<()> {
        self.unchecked_bytes = 0;
        if (self.fits)(SPACE_MARGIN_BYTES) { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }
}
