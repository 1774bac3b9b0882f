//! Sorted runs of rows in a temporary file. A row follows its rank and its length, and only this process reads it.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::DiskFile;
use crate::mvcc::encoding::Change;
use crate::snapshot::files::TemporaryFile;
use crate::snapshot::growing::evict_behind;

/// A longer row is left out, because reading it from the state is sequential already.
pub(super) const ROW_MAX_BYTES: usize = 64 * 1024;

/// Bytes of one read or write. More are no faster.
const BUFFER_MAX_BYTES: usize = 256 * 1024;

pub(super) struct Runs {
    file: TemporaryFile,
    writer: BufWriter<Box<dyn Write + Send>>,
    written_bytes: u64,
    /// The first change of the run that is still in memory.
    open_from: Option<Change>,
    open_rows: Vec<u8>,
    /// The rank of each of those rows, and its place.
    open_index: Vec<(u32, Range<usize>)>,
    written: Vec<Run>,
}

struct Run {
    first: Change,
    place: Range<u64>,
    reader: Option<BufReader<Section>>,
}

impl Runs {
    pub(super) fn new(file: TemporaryFile, writer: Box<dyn Write + Send>) -> Self {
        Self {
            file,
            writer: BufWriter::with_capacity(BUFFER_MAX_BYTES, writer),
            written_bytes: 0,
            open_from: None,
            open_rows: Vec::new(),
            open_index: Vec::new(),
            written: Vec::new(),
        }
    }

    /// Forgets all rows.
    pub(super) fn clear(&mut self) {
        self.open_from = None;
        self.open_rows.clear();
        self.open_index.clear();
        self.written.clear();
    }

    /// Adds the row of a change, which must be later than the last one.
    pub(super) fn push(&mut self, change: Change, rank: u32, row: &[u8]) {
        let (row, start) = (if row.len() <= ROW_MAX_BYTES { row } else { &[] }, self.open_rows.len());
        self.open_from.get_or_insert(change);
        self.open_rows.extend(rank.to_le_bytes());
        self.open_rows.extend(u32::try_from(row.len()).expect("a long row is left out").to_le_bytes());
        self.open_rows.extend(row);
        self.open_index.push((rank, start..self.open_rows.len()));
    }

    /// The memory of the rows since the last run.
    pub(super) fn open_bytes(&self) -> usize {
        self.open_rows.len() + size_of_val(self.open_index.as_slice())
    }

    /// Writes those rows in the order of their ranks.
    pub(super) fn end_run(&mut self) -> io::Result<()> {
        let first = self.open_from.take().expect("a run has a row");
        self.open_index.sort_unstable_by_key(|(rank, _)| *rank);
        for (_, place) in self.open_index.drain(..) {
            self.writer.write_all(&self.open_rows[place])?;
        }
        self.writer.flush()?;
        let (start, length) = (self.written_bytes, self.open_rows.len() as u64);
        evict_behind(&*self.file.reader(), start, length);
        self.open_rows.clear();
        self.written_bytes += length;
        self.written.push(Run { first, place: start..self.written_bytes, reader: None });
        Ok(())
    }

    /// The row of a change, unless it was left out. Ranks must ascend. All runs share `memory_bytes` for their buffers.
    pub(super) fn take(
        &mut self,
        change: Change,
        rank: u32,
        memory_bytes: usize,
    ) -> io::Result<Option<Bytes>> {
        let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "the temporary file is corrupt");
        let index =
            self.written.partition_point(|run| run.first <= change).checked_sub(1).ok_or_else(corrupt)?;
        let buffer_bytes = (memory_bytes / self.written.len()).min(BUFFER_MAX_BYTES);
        let Run { place, reader, .. } = &mut self.written[index];
        let reader = reader.get_or_insert_with(|| {
            let section = Section { file: self.file.reader(), start: place.start, rest: place.clone() };
            BufReader::with_capacity(buffer_bytes, section)
        });
        loop {
            let (found, length) = (read_number(reader)?, read_number(reader)? as usize);
            if found > rank || length > ROW_MAX_BYTES {
                return Err(corrupt());
            }
            let mut row = vec![0; length];
            reader.read_exact(&mut row)?;
            if found == rank {
                return Ok((length > 0).then(|| row.into()));
            }
        }
    }
}

fn read_number(reader: &mut impl Read) -> io::Result<u32> {
    let mut bytes = [0; size_of::<u32>()];
    reader.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

/// A part of the file. What was read leaves the page cache, where it would displace the state.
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
        self.file.forget_cached(self.start, self.rest.start - self.start);
        Ok(count)
    }
}
