//! The format of a change file. A backup chain is a full backup followed by such files. Each holds the
//! changes from one [`Position`] to the next, in [blocks].
//!
//! ```text
//! "ASPENCHG" | format (u32) | header | chunk | ... | trailer
//! header:      the chain's base (position) | cluster ID (16 bytes) | tag (u32) | from (position)
//! position:    revision (u64) | milliseconds since 1970 (u64)
//! ```
//!
//! | row | meaning |
//! |---|---|
//! | `01`, position | The puts and deletes that follow have this revision and time. |
//! | `02`, a backup's row | A put. Its lease's time to live is 0 if the writer did not know it. |
//! | `03`, length (u32), key | A delete. |
//! | `04`, length (u32), `BackupCatalog` | A part of the complete catalog at the file's end. |
//! | `05`, position | The end, which is the last row. |
//! | `06`, length (u32), [`Author::to_bytes`] | The revision's author, directly after the row `01`. |
//!
//! Only format 2 has the row `06`. A revision without that row has an unknown author. A file without authors
//! is written in format 1, which releases before cluster version 6 can read.
//!
//! Numbers are little-endian. A change of the layout needs a new format number.
//!
//! # Invariants
//! Revisions grow strictly, and times never go back. All of them are after `from`. Reader and writer hold one
//! chunk and the catalog in memory.

use std::io::{self, Read, Write};

use aspen_model::{Author, BackupCatalog, ClusterId, Revision, ensure_reached, limits};
use prost::Message;
use uuid::Uuid;

use super::catalog::CATALOG_MAX_BYTES;
use super::row::{BackupRow, RowLimits};
use crate::files::format::blocks::{self, BlockError, ChunkWriter, Magic, Part, Totals};

// The magic, the formats and the kinds of rows must stay stable.
pub(crate) const MAGIC: Magic = *b"ASPENCHG";
const FORMAT_WITHOUT_AUTHORS: u32 = 1;
const FORMAT_WITH_AUTHORS: u32 = 2;
const REVISION: u8 = 1;
const PUT: u8 = 2;
const DELETE: u8 = 3;
const CATALOG: u8 = 4;
const END: u8 = 5;
const AUTHOR: u8 = 6;

/// The longest stored author. It leaves space for longer names without a new format.
const AUTHOR_MAX_BYTES: usize = 1_024;

const _: () = assert!(Author::NAME_MAX_BYTES < AUTHOR_MAX_BYTES);

/// A point in the cluster's history: a revision, and a time at which that revision was the newest. Positions
/// are ordered by revision, then by time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub revision: Revision,
    /// Milliseconds since 1970.
    pub time_ms: u64,
}

impl Position {
    /// Whether this position is at or after `other`, both in revision and in time.
    pub fn includes(self, other: Self) -> bool {
        other.revision <= self.revision && other.time_ms <= self.time_ms
    }

    /// The position with the later of the two revisions and the later of the two times.
    pub fn join(self, other: Self) -> Self {
        Self { revision: self.revision.max(other.revision), time_ms: self.time_ms.max(other.time_ms) }
    }

    fn encode(self) -> Vec<u8> {
        [self.revision.0.to_le_bytes(), self.time_ms.to_le_bytes()].concat()
    }

    fn take(rest: &mut &[u8]) -> Result<Self, String> {
        let revision = Revision(u64::from_le_bytes(take(rest)?));
        Ok(Self { revision, time_ms: u64::from_le_bytes(take(rest)?) })
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], String> {
    let (bytes, after) = rest.split_first_chunk().ok_or("a field is cut off")?;
    *rest = after;
    Ok(*bytes)
}

/// Identifies a chain, which is a full backup and the change files after it. Chains are ordered by the
/// revision of their full backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainId {
    /// The position of the full backup.
    pub base: Position,
    pub cluster_id: ClusterId,
    /// A random number that distinguishes chains whose full backups have the same revision and time. That can
    /// happen for different data, because a cluster's history can fork.
    pub tag: u32,
}

impl ChainId {
    /// The ID of a new chain.
    pub fn new(cluster_id: ClusterId, base: Position) -> Self {
        Self { base, cluster_id, tag: Uuid::new_v4().as_fields().0 }
    }
}

/// A row of a change file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeRow<'c> {
    /// The revision and time of the puts and deletes that follow.
    Revision(Position),
    /// Who made the revision that has just begun, as [`Author::from_bytes`] reads it.
    Author(&'c [u8]),
    Put(BackupRow<'c>),
    Delete(&'c [u8]),
    /// An encoded part of the catalog (the leases, users, roles and clients). [`ChangeReader::into_catalog`]
    /// returns the complete catalog.
    Catalog(&'c [u8]),
    /// The revision and time that the backup has reached at the end of this file.
    End(Position),
}

impl<'c> ChangeRow<'c> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(match self {
            Self::Revision(_) => REVISION,
            Self::Author(_) => AUTHOR,
            Self::Put(_) => PUT,
            Self::Delete(_) => DELETE,
            Self::Catalog(_) => CATALOG,
            Self::End(_) => END,
        });
        match self {
            Self::Revision(at) | Self::End(at) => out.extend(at.encode()),
            Self::Put(row) => row.encode(out),
            Self::Author(bytes) | Self::Delete(bytes) | Self::Catalog(bytes) => {
                blocks::push_bytes(out, bytes);
            }
        }
    }

    pub(crate) fn take(rest: &mut &'c [u8]) -> Result<Self, String> {
        match take(rest)? {
            [REVISION] => Position::take(rest).map(Self::Revision),
            [AUTHOR] => blocks::take_bytes(rest).map(Self::Author),
            [PUT] => BackupRow::take(rest).map(Self::Put),
            [DELETE] => blocks::take_bytes(rest).map(Self::Delete),
            [CATALOG] => blocks::take_bytes(rest).map(Self::Catalog),
            [END] => Position::take(rest).map(Self::End),
            [kind] => Err(format!("a row has the unknown kind {kind}")),
        }
    }
}

/// Checks that the rows of a change file are valid and in order. The writer and the reader both use it.
#[derive(Default)]
struct Sequence {
    /// The revision that the file has reached so far, and the earliest time that the next revision or the end
    /// may have.
    at: Position,
    is_in_revision: bool,
    format: u32,
    /// Whether the last row began a revision.
    is_at_start: bool,
    catalog_bytes: usize,
    has_ended: bool,
}

impl Sequence {
    fn after(from: Position, format: u32) -> Self {
        Self { at: Position { time_ms: from.time_ms.saturating_add(1), ..from }, format, ..Self::default() }
    }

    fn add(&mut self, row: &ChangeRow<'_>) -> Result<(), String> {
        let last = self.at.revision;
        let is_at_start = std::mem::replace(&mut self.is_at_start, matches!(row, ChangeRow::Revision(_)));
        match *row {
            _ if self.has_ended => Err("a row follows the end".to_owned()),
            ChangeRow::Revision(at) | ChangeRow::End(at) => {
                self.has_ended = matches!(row, ChangeRow::End(_));
                if !at.includes(self.at) || (at.revision == last && !self.has_ended) {
                    return Err(format!(
                        "revision {} or its time does not follow revision {last}",
                        at.revision
                    ));
                }
                (self.at, self.is_in_revision) = (at, true);
                ensure_reached(at.revision)
            }
            ChangeRow::Catalog(part) => {
                self.catalog_bytes += part.len();
                if self.catalog_bytes > CATALOG_MAX_BYTES || part.len() > limits::ENTRY_MAX_BYTES {
                    return Err("the leases, users and roles are too large for a backup".to_owned());
                }
                Ok(())
            }
            ChangeRow::Author(_) if self.format == FORMAT_WITHOUT_AUTHORS || !is_at_start => {
                Err("an author is misplaced".to_owned())
            }
            ChangeRow::Author(author) if author.is_empty() || author.len() > AUTHOR_MAX_BYTES => {
                Err(format!("an author has {} bytes", author.len()))
            }
            ChangeRow::Author(_) => Ok(()),
            _ if !self.is_in_revision => Err("a change has no revision".to_owned()),
            ChangeRow::Put(row) if row.mod_revision != last => {
                Err(format!("revision {last} has a put of revision {}", row.mod_revision))
            }
            ChangeRow::Put(row) => {
                let lease_ttl_s = row.lease_ttl_s.max(u64::from(row.lease != 0));
                BackupRow { lease_ttl_s, ..row }.check(&[], last, RowLimits::SECOND_VERSION)
            }
            ChangeRow::Delete(key) if key.is_empty() || key.len() > limits::REQUEST_CEILING_BYTES => {
                Err(format!("it deletes a key of {} bytes", key.len()))
            }
            ChangeRow::Delete(_) => Ok(()),
        }
    }
}

/// Writes a change file. It returns the I/O errors of the underlying writer, and `InvalidData` for content
/// that the reader would refuse.
pub struct ChangeWriter<W> {
    chunks: ChunkWriter<W>,
    sequence: Sequence,
    row: Vec<u8>,
}

impl<W: Write> ChangeWriter<W> {
    /// Starts a change file by writing its header. The file's changes begin after `from`. That must be the
    /// position of the chain's full backup, or the end position of a change file that is already stored in
    /// the chain.
    pub fn begin(out: W, chain: ChainId, from: Position) -> io::Result<Self> {
        Self::begin_as(FORMAT_WITHOUT_AUTHORS, out, chain, from)
    }

    /// Like [`Self::begin`], in the format that also accepts [`Self::author`].
    pub fn begin_with_authors(out: W, chain: ChainId, from: Position) -> io::Result<Self> {
        Self::begin_as(FORMAT_WITH_AUTHORS, out, chain, from)
    }

    fn begin_as(format: u32, out: W, chain: ChainId, from: Position) -> io::Result<Self> {
        let ChainId { base, cluster_id, tag } = chain;
        let header =
            [&base.encode()[..], cluster_id.0.as_bytes(), &tag.to_le_bytes(), &from.encode()].concat();
        let chunks = ChunkWriter::begin(out, MAGIC, format, &header)?;
        Ok(Self { chunks, sequence: Sequence::after(from, format), row: Vec::new() })
    }

    /// Starts the revision `at`, to which the following puts and deletes belong. All of its changes must go
    /// into this file. Its time is raised if needed, to be after the file's start time and no earlier than
    /// the previous revision's.
    pub fn revision(&mut self, at: Position) -> io::Result<()> {
        self.push(ChangeRow::Revision(self.raised(at)))
    }

    /// Names the author of the revision, before any of its changes. `author` is from [`Author::to_bytes`].
    pub fn author(&mut self, author: &[u8]) -> io::Result<()> {
        self.push(ChangeRow::Author(author))
    }

    /// Adds a put to the revision.
    pub fn put(&mut self, row: &BackupRow<'_>) -> io::Result<()> {
        self.push(ChangeRow::Put(*row))
    }

    /// Adds a delete to the revision.
    pub fn delete(&mut self, key: &[u8]) -> io::Result<()> {
        self.push(ChangeRow::Delete(key))
    }

    /// Finishes the file, and returns its end position. That is `to`, with its time raised if needed, to be
    /// after the file's start time and no earlier than the last revision's.
    ///
    /// The caller passes all leases, users, roles and clients in `catalog` if any of them may have changed.
    pub fn finish(&mut self, to: Position, catalog: Option<&BackupCatalog>) -> io::Result<Position> {
        if let Some(catalog) = catalog {
            catalog.validate().map_err(invalid)?;
            for part in catalog.parts() {
                self.push(ChangeRow::Catalog(&part.encode_to_vec()))?;
            }
        }
        let to = self.raised(to);
        self.push(ChangeRow::End(to))?;
        self.chunks.finish().map(|_| to)
    }

    /// The underlying writer, which receives the file's bytes.
    pub fn get_mut(&mut self) -> &mut W {
        self.chunks.get_mut()
    }

    fn raised(&self, at: Position) -> Position {
        Position { time_ms: at.time_ms.max(self.sequence.at.time_ms), ..at }
    }

    fn push(&mut self, row: ChangeRow<'_>) -> io::Result<()> {
        self.sequence.add(&row).map_err(invalid)?;
        self.row.clear();
        row.encode(&mut self.row);
        self.chunks.push(self.row.len(), |chunk| chunk.extend_from_slice(&self.row))
    }
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Why a change file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// Reading the file failed with an I/O error.
    #[error(transparent)]
    Io(io::Error),
    /// The bytes are not an intact change file of a known format.
    #[error("{}", .0.of("change file"))]
    Content(BlockError),
}

impl From<BlockError> for ChangeError {
    fn from(error: BlockError) -> Self {
        match error {
            BlockError::Io(error) => Self::Io(error),
            error => Self::Content(error),
        }
    }
}

/// Reads a change file, and checks all of it.
pub struct ChangeReader<R> {
    /// The chain to which the file belongs.
    pub chain: ChainId,
    /// The revision and time after which this file's changes begin.
    pub from: Position,
    input: R,
    chunk: Vec<u8>,
    offset: usize,
    totals: Totals,
    sequence: Sequence,
    catalog: Option<BackupCatalog>,
}

impl<R: Read> ChangeReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn open(mut input: R) -> Result<Self, ChangeError> {
        let format = match blocks::read_start(&mut input, MAGIC, FORMAT_WITH_AUTHORS) {
            Err(BlockError::Version { found: FORMAT_WITHOUT_AUTHORS, .. }) => FORMAT_WITHOUT_AUTHORS,
            start => start.map(|()| FORMAT_WITH_AUTHORS)?,
        };
        let (_, header) = blocks::read_block(&mut input, Part::Header)?.unwrap_or_default();
        let (chain, from) =
            read_header(&header).map_err(|reason| BlockError::malformed(Part::Header, reason))?;
        let totals = Totals::default();
        let sequence = Sequence::after(from, format);
        Ok(Self { chain, from, input, chunk: Vec::new(), offset: 0, totals, sequence, catalog: None })
    }

    /// Reads the next row, and returns it only after its checksum was verified. `None` means that the file
    /// has ended and was intact throughout.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn next_row(&mut self) -> Result<Option<ChangeRow<'_>>, ChangeError> {
        if self.offset == self.chunk.len() {
            let Some((checksum, chunk)) =
                blocks::read_block(&mut self.input, Part::Chunk(self.totals.chunks))?
            else {
                return Ok(self.read_end().map(|()| None)?);
            };
            self.totals.add_chunk(checksum);
            (self.chunk, self.offset) = (chunk, 0);
        }
        let part = Part::Chunk(self.totals.chunks - 1);
        let malformed = |reason: String| BlockError::malformed(part, reason);
        let mut rest = &self.chunk[self.offset..];
        let row = ChangeRow::take(&mut rest).map_err(malformed)?;
        self.offset = self.chunk.len() - rest.len();
        self.totals.rows += 1;
        self.sequence.add(&row).map_err(malformed)?;
        if let ChangeRow::Catalog(part) = row {
            self.catalog.get_or_insert_default().merge(part).map_err(|error| malformed(error.to_string()))?;
        }
        Ok(Some(row))
    }

    /// Returns the leases, users, roles and clients that the file holds, or `None` if it has no catalog. The
    /// file must have been read to its end.
    pub fn into_catalog(self) -> Option<BackupCatalog> {
        self.catalog
    }

    fn read_end(&mut self) -> Result<(), BlockError> {
        blocks::read_trailer(&mut self.input, self.totals)?;
        if !self.sequence.has_ended {
            return Err(BlockError::Truncated);
        }
        let valid = self.catalog.as_ref().map_or(Ok(()), BackupCatalog::validate);
        valid.map_err(|reason| BlockError::malformed(Part::Catalog, reason))
    }
}

fn read_header(mut rest: &[u8]) -> Result<(ChainId, Position), String> {
    let base = Position::take(&mut rest)?;
    let cluster_id = ClusterId(Uuid::from_bytes(take(&mut rest)?));
    let chain = ChainId { base, cluster_id, tag: u32::from_le_bytes(take(&mut rest)?) };
    let from = Position::take(&mut rest)?;
    if rest.is_empty() { Ok((chain, from)) } else { Err("it has trailing bytes".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHAIN: ChainId = ChainId { base: at(1), cluster_id: ClusterId(Uuid::nil()), tag: 0 };

    const fn at(revision: u64) -> Position {
        Position { revision: Revision(revision), time_ms: revision }
    }

    fn authors(file: &[u8]) -> Result<Vec<Vec<u8>>, ChangeError> {
        let (mut reader, mut authors) = (ChangeReader::open(file)?, Vec::new());
        while let Some(row) = reader.next_row()? {
            if let ChangeRow::Author(author) = row {
                authors.push(author.to_vec());
            }
        }
        Ok(authors)
    }

    #[test]
    fn only_format_2_has_authors_and_each_begins_its_revision() {
        let mut old = ChangeWriter::begin(Vec::new(), CHAIN, at(1)).unwrap();
        old.revision(at(2)).unwrap();
        assert!(old.author(b"\x01web").is_err());
        assert!(old.get_mut().starts_with(b"ASPENCHG\x01\0\0\0"));

        let mut writer = ChangeWriter::begin_with_authors(Vec::new(), CHAIN, at(1)).unwrap();
        writer.revision(at(2)).unwrap();
        writer.delete(b"k").unwrap();
        assert!(writer.author(b"\x01late").is_err());
        writer.revision(at(3)).unwrap();
        writer.author(b"\x01web").unwrap();
        assert!(writer.author(b"\x01second").is_err());
        writer.finish(at(3), None).unwrap();
        let file = writer.get_mut();
        assert!(file.starts_with(b"ASPENCHG\x02\0\0\0"));
        assert!(file.windows(9).any(|row| row == b"\x06\x04\0\0\0\x01web"));
        assert_eq!(authors(file).unwrap(), [b"\x01web"]);
        for format in [1, 3] {
            file[MAGIC.len()] = format;
            assert!(authors(file).is_err(), "{format}");
        }
    }
}
