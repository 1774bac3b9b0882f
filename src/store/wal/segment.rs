//! One segment: a file of a fixed length that holds a part of the log.
//!
//! The replay at startup, the scrub and the offline checks all read a segment sequentially, and verify each
//! write in it. Single entries are read by their location.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{
    self, Head, Header, HeaderProblem, Location, Record, RecordProblem, SECTOR_BYTES, as_len,
};
use crate::files::corruption::{FaultLocation, Kind, StorageFault};
use crate::files::disk::DiskFile;
use crate::types::Entry;

/// The size of the first read when a write is read back from a segment. The write's length is unknown until
/// its head record is read. Most writes are shorter than this, and need no second read.
const READ_FIRST_BYTES: u64 = 4096;

/// The maximum size of one read from a segment's file. A read is larger only if a single write or record is.
const READ_MAX_BYTES: u64 = 1024 * 1024;

/// An open segment.
#[derive(derive_more::Debug)]
#[debug("segment {number} in {}", path.display())]
pub(super) struct Segment {
    pub(super) number: u64,
    /// The file's length in bytes.
    pub(super) length: u64,
    pub(super) seed: u32,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
}

/// One write to a segment, read back from the disk and verified: its head and its records.
pub(super) struct Write {
    /// The encoded bytes of the write's head and records.
    pub(super) bytes: Vec<u8>,
    pub(super) head: Head,
    pub(super) records: Vec<(Location, Record)>,
    /// The offset of the next write.
    pub(super) end: u64,
}

/// Why no intact write was found at an offset.
#[derive(Debug)]
pub(super) struct NoWrite {
    offset: u64,
    problem: RecordProblem,
}

impl Segment {
    /// Reads and verifies the header of `file`, and returns the file as a segment.
    pub(super) fn open(path: &Path, file: Arc<dyn DiskFile>) -> Result<Self, StorageFault> {
        let unreadable = |error| StorageFault::of_io(path, FaultLocation::File, &error);
        let length = file.len().map_err(unreadable)?;
        let mut sector = vec![0; as_len(length.min(SECTOR_BYTES))];
        file.read_exact_at(0, &mut sector).map_err(unreadable)?;
        let header = Header::decode(&sector, length).map_err(|problem| {
            let kind = if matches!(problem, HeaderProblem::Newer(_)) { Kind::Newer } else { Kind::Damaged };
            StorageFault { kind, ..StorageFault::new(path, FaultLocation::Offset(0), problem) }
        })?;
        Ok(Self { number: header.number, length, seed: header.seed(), path: path.to_owned(), file })
    }

    /// Writes a new segment's header into a file. The caller must sync the file.
    pub(super) fn begin(path: PathBuf, file: Arc<dyn DiskFile>, header: Header) -> io::Result<Self> {
        file.write_all_at(0, &header.encode())?;
        Ok(Self { number: header.number, length: header.length, seed: header.seed(), path, file })
    }

    /// Reads and verifies the write that begins at the offset `at`. The inner error means that no intact
    /// write is there, and the outer error that the file cannot be read.
    pub(super) fn read_write_at(&self, at: u64) -> Result<Result<Write, NoWrite>, StorageFault> {
        if at + SECTOR_BYTES > self.length {
            return Ok(Err(NoWrite::at(at)));
        }
        let mut bytes = self.read(at, READ_FIRST_BYTES.min(self.length - at))?;
        let Some(head) = Head::find(&bytes, self.seed, at) else {
            return Ok(Err(NoWrite::at(at)));
        };
        let length = u64::from(head.bytes.0) + u64::from(head.bytes.1);
        if at + length > self.length {
            return Ok(Err(NoWrite::at(at)));
        }
        if length > bytes.len() as u64 {
            bytes = self.read(at, length)?;
        }
        let mut records = Vec::new();
        let mut offset = at + u64::from(head.bytes.0);
        while offset < at + length {
            match head.record(&bytes[as_len(offset - at)..as_len(length)], offset) {
                Ok((location, record)) => {
                    offset = location.range().end;
                    records.push((location, record));
                }
                Err(problem) => return Ok(Err(NoWrite { offset, problem })),
            }
        }
        bytes.truncate(as_len(length));
        Ok(Ok(Write { bytes, head, records, end: head.end(at) }))
    }

    /// Searches for the first write that begins after the offset `at`, and returns its offset. Finding one
    /// proves that the write at `at` was synced, because a write begins only after the previous one is on
    /// disk.
    pub(super) fn next_write_after(&self, at: u64) -> Result<Option<u64>, StorageFault> {
        let mut from = at + SECTOR_BYTES;
        while from < self.length {
            let bytes = self.read(from, READ_MAX_BYTES.min(self.length - from))?;
            let sectors = (from..).step_by(as_len(SECTOR_BYTES)).zip(bytes.chunks(as_len(SECTOR_BYTES)));
            let found =
                sectors.into_iter().find(|(offset, sector)| Head::find(sector, self.seed, *offset).is_some());
            if let Some((offset, _)) = found {
                return Ok(Some(offset));
            }
            from += bytes.len() as u64;
        }
        Ok(None)
    }

    /// Reads the entries at `locations`, which are in ascending order, and appends them to `entries`.
    pub(super) fn entries(
        &self,
        locations: &[Location],
        entries: &mut Vec<Entry>,
    ) -> Result<(), StorageFault> {
        let mut rest = locations;
        while let Some(first) = rest.first() {
            let start = first.range().start;
            let fits = |location: &&Location| location.range().end - start <= READ_MAX_BYTES;
            let (now, later) = rest.split_at(rest.iter().take_while(fits).count().max(1));
            let end = now.last().expect("there is one at least").range().end;
            let bytes = self.read(start, end - start)?;
            for location in now {
                let record =
                    &bytes[as_len(location.range().start - start)..as_len(location.range().end - start)];
                let entry = format::entry_at(*location, record);
                entries.push(entry.map_err(|problem| self.damage(location.range().start, &problem))?);
            }
            rest = later;
        }
        Ok(())
    }

    /// Builds the `StorageFault` for an invalid record at `offset`. Use it only if a torn write cannot
    /// explain the problem.
    pub(super) fn damage(&self, offset: u64, problem: &RecordProblem) -> StorageFault {
        let kind = if matches!(problem, RecordProblem::Newer(_)) { Kind::Newer } else { Kind::Damaged };
        StorageFault { kind, ..StorageFault::new(&self.path, FaultLocation::Offset(offset), problem) }
    }

    pub(super) fn damage_of(&self, no_write: &NoWrite) -> StorageFault {
        self.damage(no_write.offset, &no_write.problem)
    }

    fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>, StorageFault> {
        let mut bytes = vec![0; as_len(length)];
        let read = self.file.read_exact_at(offset, &mut bytes);
        read.map_err(|error| StorageFault::of_io(&self.path, FaultLocation::Offset(offset), &error))?;
        Ok(bytes)
    }
}

impl NoWrite {
    /// Creates the error for an offset at which no write begins, because there is no valid head record.
    pub(super) fn at(offset: u64) -> Self {
        Self { offset, problem: RecordProblem::Checksum }
    }

    /// Whether a write that was torn by a power cut can explain the problem. That is true only if a record is
    /// incomplete or fails its checksum.
    pub(super) fn may_be_torn(&self) -> bool {
        self.problem == RecordProblem::Checksum
    }
}
