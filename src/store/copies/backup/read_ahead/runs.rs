//! Stores a backup's prefetched rows in a temporary file, which only this process reads. The rows are grouped
//! into runs, each sorted by key. Each row is preceded by its rank (its key's position in the current batch
//! of keys) and its length.

use std::cmp::Reverse;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::copies::snapshot::files::TemporaryFile;
use crate::copies::snapshot::growing::evict_behind;
use crate::files::disk::DiskFile;
use crate::mvcc::encoding::ChangeId;

/// The longest row that is prefetched into the temporary file. The backup reads a longer row directly from
/// the database, because reading such a row is sequential I/O anyway.
pub(super) const ROW_MAX_BYTES: usize = 64 * 1024;

/// The most bytes in one read or write of the temporary file. Larger buffers are no faster.
const BUFFER_MAX_BYTES: usize = 256 * 1024;

const _: () = assert!(2 * ROW_MAX_BYTES <= BUFFER_MAX_BYTES);

pub(super) struct Runs {
    file: TemporaryFile,
    writer: Box<dyn Write + Send>,
    written_bytes: u64,
    /// The change ID of the first row in the run that is being collected, or `None` if no run is being
    /// collected.
    open_from: Option<ChangeId>,
    /// The rows of the newest run, while they are collected and until they are written to the file.
    rows: Vec<u8>,
    /// For each row that is not written yet, its key's position in the batch and its byte range in `rows`.
    index: Vec<(u32, Range<usize>)>,
    ended: Vec<Run>,
}

struct Run {
    first: ChangeId,
    place: Range<u64>,
    reader: Option<BufReader<Section>>,
    /// The rank (the key's position in the batch) of this run's next row. It is `Some` if the rank has been
    /// read from the file, but the row itself has not.
    next_rank: Option<u32>,
}

impl Runs {
    pub(super) fn new(file: TemporaryFile, writer: Box<dyn Write + Send>) -> Self {
        Self {
            file,
            writer,
            written_bytes: 0,
            open_from: None,
            rows: Vec::new(),
            index: Vec::new(),
            ended: Vec::new(),
        }
    }

    /// Forgets all rows.
    pub(super) fn clear(&mut self) {
        self.open_from = None;
        self.rows.clear();
        self.index.clear();
        self.ended.clear();
    }

    /// Adds a row to the run that is being collected. Rows must be added in ascending order of `change`.
    /// `rank` is the position of the row's key in the batch.
    pub(super) fn push(&mut self, change: ChangeId, rank: u32, row: &[u8]) {
        assert!(!self.is_writing(), "a run is written before the next one begins");
        if row.len() > ROW_MAX_BYTES {
            return;
        }
        let start = self.rows.len();
        self.open_from.get_or_insert(change);
        self.rows.extend(rank.to_le_bytes());
        self.rows.extend(u32::try_from(row.len()).expect("a long row is left out").to_le_bytes());
        self.rows.extend(row);
        self.index.push((rank, start..self.rows.len()));
    }

    /// The bytes of memory taken by the rows collected for the next sorted run, including their index.
    pub(super) fn open_bytes(&self) -> usize {
        self.rows.len() + size_of_val(self.index.as_slice())
    }

    /// Ends the run that is being collected, and sorts its rows into key order, in which [`Self::write_step`]
    /// writes them.
    pub(super) fn end_run(&mut self) {
        let Some(first) = self.open_from.take() else { return };
        self.index.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
        let place = self.written_bytes..self.written_bytes + self.rows.len() as u64;
        self.ended.push(Run { first, place, reader: None, next_rank: None });
    }

    pub(super) fn is_writing(&self) -> bool {
        self.open_from.is_none() && !self.index.is_empty()
    }

    /// Writes one buffer of the newest run's rows to the file. Writing a whole run at once could take so long
    /// that the backup's receiver times out.
    pub(super) fn write_step(&mut self) -> io::Result<()> {
        let mut buffer = Vec::with_capacity(BUFFER_MAX_BYTES);
        while let Some((_, place)) =
            self.index.pop_if(|(_, place)| buffer.len() + place.len() <= BUFFER_MAX_BYTES)
        {
            buffer.extend(&self.rows[place]);
        }
        self.writer.write_all(&buffer)?;
        evict_behind(&*self.file.reader(), self.written_bytes, buffer.len() as u64);
        self.written_bytes += buffer.len() as u64;
        if self.index.is_empty() {
            self.rows.clear();
        }
        Ok(())
    }

    /// Reads the row that `change` wrote from the temporary file, or returns `None` if no run has it. `rank`
    /// is the position of the row's key in the batch, and must grow from call to call. `memory_bytes` is
    /// divided among the runs' read buffers.
    pub(super) fn take(
        &mut self,
        change: ChangeId,
        rank: u32,
        memory_bytes: usize,
    ) -> io::Result<Option<Bytes>> {
        let Some(index) = self.ended.partition_point(|run| run.first <= change).checked_sub(1) else {
            return Ok(None);
        };
        let buffer_bytes = (memory_bytes / self.ended.len()).clamp(1, BUFFER_MAX_BYTES);
        let Run { place, reader, next_rank, .. } = &mut self.ended[index];
        let reader = reader.get_or_insert_with(|| {
            let section = Section { file: self.file.reader(), start: place.start, rest: place.clone() };
            BufReader::with_capacity(buffer_bytes, section)
        });
        loop {
            if next_rank.is_none() && !reader.fill_buf()?.is_empty() {
                *next_rank = Some(read_number(reader)?);
            }
            let Some(found) = next_rank.take_if(|found| *found <= rank) else { return Ok(None) };
            let length = read_number(reader)? as usize;
            if length > ROW_MAX_BYTES {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the temporary file is corrupt"));
            }
            let mut row = vec![0; length];
            reader.read_exact(&mut row)?;
            if found == rank {
                return Ok(Some(row.into()));
            }
        }
    }
}

fn read_number(reader: &mut impl Read) -> io::Result<u32> {
    let mut bytes = [0; size_of::<u32>()];
    reader.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

/// Reads a byte range of the temporary file. It evicts what it has read from the page cache, so that those
/// bytes do not displace the state's pages.
struct Section {
    file: Arc<dyn DiskFile>,
    start: u64,
    rest: Range<u64>,
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = usize::try_from(self.rest.end - self.rest.start).unwrap_or(usize::MAX).min(buffer.len());
        let count = self.file.read_at(self.rest.start, &mut buffer[..length])?;
        self.rest.start += count as u64;
        self.file.evict_cached(self.start, self.rest.start - self.start);
        Ok(count)
    }
}
