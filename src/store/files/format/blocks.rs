//! Files of checksummed blocks: what snapshots and backups have in common.
//!
//! | part | content |
//! |---|---|
//! | start | magic (8 bytes), version (u32) |
//! | header | block |
//! | chunks | blocks of rows |
//! | trailer | empty block's length (u32 0), checksum (u32), rows (u64), chunks (u64), checksum of the chunks' checksums (u32) |
//!
//! A block is its length (u32), its CRC32C (u32) and its bytes; numbers are little-endian. The trailer
//! shows that nothing is missing at the end, and nothing may follow it. On disk and on the wire: all of
//! it must stay stable.
//!
//! # Invariants
//! A chunk of plain rows has at most `SNAPSHOT_CHUNK_MAX_BYTES`, unless it is a single larger row, and none
//! that is read has more than `SNAPSHOT_CHUNK_READ_MAX_BYTES`.

use std::io::{self, Read, Write};

use aspen_model::limits;

/// The size limit of a snapshot chunk. Only a chunk with a single larger row exceeds it. The limit is small
/// so that building a chunk usually fits into one scheduler time slice, and hardly delays client writes.
pub(crate) const SNAPSHOT_CHUNK_MAX_BYTES: usize = 256 * 1024;

/// The longest chunk that a reader accepts. It is above `SNAPSHOT_CHUNK_MAX_BYTES`, because a single large
/// row can exceed that size. A longer declared length is treated as corruption, and no memory is allocated
/// for it.
pub(crate) const SNAPSHOT_CHUNK_READ_MAX_BYTES: usize = limits::ENTRY_MAX_BYTES + 2 * 1024 * 1024;

/// Bytes of overhead allowed per operation in a transaction's stored reply, in addition to the data that the
/// operation read. The assertion below uses it to check that the largest stored reply fits into a snapshot
/// chunk.
const SESSION_OP_BYTES: usize = 32;

const _: () = assert!(
    limits::TXN_READ_MAX_BYTES + limits::TXN_NESTED_OPS_CEILING_COUNT * SESSION_OP_BYTES
        < SNAPSHOT_CHUNK_READ_MAX_BYTES
);

/// The first bytes of a file, which identify its kind.
pub(crate) type Magic = [u8; 8];

const TRAILER_CONTENT_BYTES: usize = 20;

/// Length of the trailer.
pub(crate) const TRAILER_BYTES: usize = 2 * size_of::<u32>() + TRAILER_CONTENT_BYTES;

/// Length of the start: magic and version.
pub(crate) const START_BYTES: usize = size_of::<Magic>() + size_of::<u32>();

/// The size of the length and checksum fields that precede each block.
pub(crate) const BLOCK_HEAD_BYTES: usize = 2 * size_of::<u32>();

/// The part of a snapshot or backup file that an error refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Part {
    /// The leases, users, roles and clients of a backup.
    #[display("catalog")]
    Catalog,
    /// The block before the chunks.
    #[display("header")]
    Header,
    /// A chunk, counted from 0.
    #[display("chunk {_0}")]
    Chunk(u64),
    /// The totals after the chunks.
    #[display("trailer")]
    Trailer,
}

/// Why a file of blocks cannot be read.
#[derive(Debug)]
pub enum BlockError {
    /// The file does not begin with the expected magic.
    Foreign,
    /// The file has a format that this build does not read.
    Version {
        /// The version of the file's format.
        found: u32,
        /// The version that this build reads.
        known: u32,
    },
    /// The file ends too early.
    Truncated,
    /// A checksum does not match.
    Checksum(Part),
    /// A part has an invalid length, or content that makes no sense.
    Malformed(Part, String),
    /// A file operation failed.
    Io(io::Error),
}

impl BlockError {
    /// The error message for a file of the given `kind`, such as "backup".
    pub(crate) fn of(&self, kind: &str) -> String {
        match self {
            Self::Foreign => format!("this is not an Aspen {kind}"),
            Self::Version { found, known } => format!(
                "the {kind} has format {found}, but this build reads only format {known}: use the Aspen version that created it, or a newer one"
            ),
            Self::Truncated => {
                format!("the {kind} is truncated: it was not written or transferred completely")
            }
            Self::Checksum(part) => {
                format!("the {kind}'s {part} fails its checksum: it is corrupt or was modified")
            }
            Self::Malformed(part, reason) => format!("the {kind}'s {part} is malformed: {reason}"),
            Self::Io(error) => format!("reading the {kind} failed: {error}"),
        }
    }

    pub(crate) fn malformed(part: Part, reason: impl Into<String>) -> Self {
        Self::Malformed(part, reason.into())
    }
}

/// The totals that the trailer stores: the numbers of rows and chunks, and a checksum over the chunks'
/// checksums. Writers and readers both accumulate them as they go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) rows: u64,
    pub(crate) chunks: u64,
    pub(crate) checksum: u32,
}

impl Totals {
    pub(crate) fn add_chunk(&mut self, checksum: u32) {
        self.chunks += 1;
        self.checksum = crc32c::crc32c_append(self.checksum, &checksum.to_le_bytes());
    }

    pub(crate) fn encode(self) -> [u8; TRAILER_CONTENT_BYTES] {
        let mut content = [0; TRAILER_CONTENT_BYTES];
        content[..8].copy_from_slice(&self.rows.to_le_bytes());
        content[8..16].copy_from_slice(&self.chunks.to_le_bytes());
        content[16..].copy_from_slice(&self.checksum.to_le_bytes());
        content
    }
}

/// Writes a file of blocks, row by row.
pub(crate) struct ChunkWriter<W> {
    out: W,
    chunk: Vec<u8>,
    totals: Totals,
}

impl<W: Write> ChunkWriter<W> {
    /// Writes the file's magic, its format version and its header block.
    pub(crate) fn begin(mut out: W, magic: Magic, version: u32, header: &[u8]) -> io::Result<Self> {
        out.write_all(&magic)?;
        out.write_all(&version.to_le_bytes())?;
        Self::after_start(out, header)
    }

    /// Writes the header block. The caller has already written the magic and the format version.
    pub(crate) fn after_start(mut out: W, header: &[u8]) -> io::Result<Self> {
        write_block(&mut out, header)?;
        let chunk = Vec::with_capacity(SNAPSHOT_CHUNK_MAX_BYTES);
        Ok(Self { out, chunk, totals: Totals::default() })
    }

    pub(crate) fn get_mut(&mut self) -> &mut W {
        &mut self.out
    }

    /// Adds a row, in a new chunk if it does not fit into the open one. `encode` must append exactly
    /// `row_bytes` bytes.
    pub(crate) fn push(&mut self, row_bytes: usize, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        if self.chunk.len() + row_bytes > SNAPSHOT_CHUNK_MAX_BYTES {
            self.end_chunk()?;
        }
        let before = self.chunk.len();
        encode(self.next_row());
        debug_assert_eq!(self.chunk.len() - before, row_bytes, "a row is as long as it was said to be");
        Ok(())
    }

    /// Counts one more row, and returns the current chunk's buffer, to which the caller appends that row. It
    /// never starts a new chunk: the caller decides where chunks end.
    pub(crate) fn next_row(&mut self) -> &mut Vec<u8> {
        self.totals.rows += 1;
        &mut self.chunk
    }

    pub(crate) fn end_chunk(&mut self) -> io::Result<()> {
        if !self.chunk.is_empty() {
            self.totals.add_chunk(write_block(&mut self.out, &self.chunk)?);
            self.chunk.clear();
        }
        Ok(())
    }

    /// Writes the last chunk and the trailer, and returns the file's totals.
    pub(crate) fn finish(&mut self) -> io::Result<Totals> {
        self.end_chunk()?;
        let content = self.totals.encode();
        self.out.write_all(&0_u32.to_le_bytes())?;
        self.out.write_all(&crc32c::crc32c(&content).to_le_bytes())?;
        self.out.write_all(&content)?;
        Ok(self.totals)
    }
}

pub(crate) fn write_block(out: &mut impl Write, block: &[u8]) -> io::Result<u32> {
    assert!(
        !block.is_empty() && block.len() <= SNAPSHOT_CHUNK_READ_MAX_BYTES,
        "a block of {} bytes could not be read back",
        block.len()
    );
    let checksum = crc32c::crc32c(block);
    out.write_all(&length(block).to_le_bytes())?;
    out.write_all(&checksum.to_le_bytes())?;
    out.write_all(block)?;
    Ok(checksum)
}

/// Appends bytes with their length in front.
pub(crate) fn push_bytes(chunk: &mut Vec<u8>, bytes: &[u8]) {
    chunk.extend_from_slice(&length(bytes).to_le_bytes());
    chunk.extend_from_slice(bytes);
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("keys, values and chunks are far below 4 GiB")
}

/// Splits a byte string, which is prefixed by its length as a `u32`, off the front of `rest`.
pub(crate) fn take_bytes<'c>(rest: &mut &'c [u8]) -> Result<&'c [u8], String> {
    let (length, behind) = rest.split_first_chunk().ok_or("a row is cut off")?;
    let (bytes, behind) =
        behind.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or("a row is cut off")?;
    *rest = behind;
    Ok(bytes)
}

/// Reads the start of a file, and checks its magic and version.
pub(crate) fn read_start(input: &mut impl Read, magic: Magic, version: u32) -> Result<(), BlockError> {
    let mut found = Magic::default();
    read_exact(input, &mut found)?;
    if found != magic {
        return Err(BlockError::Foreign);
    }
    match read_u32(input)? {
        found if found == version => Ok(()),
        found => Err(BlockError::Version { found, known: version }),
    }
}

/// Reads and verifies a block, and returns it with its checksum. Returns `None` for a length of 0, which
/// begins the trailer.
pub(crate) fn read_block(input: &mut impl Read, part: Part) -> Result<Option<(u32, Vec<u8>)>, BlockError> {
    let length = read_u32(input)? as usize;
    if length == 0 {
        return Ok(None);
    }
    if length > SNAPSHOT_CHUNK_READ_MAX_BYTES {
        return Err(BlockError::malformed(part, format!("invalid length of {length} bytes")));
    }
    let checksum = read_u32(input)?;
    // The block's length field may be corrupt, so only a limited buffer is allocated in advance. It grows
    // further only as bytes actually arrive.
    let mut block = Vec::with_capacity(length.min(2 * SNAPSHOT_CHUNK_MAX_BYTES));
    if input.take(length as u64).read_to_end(&mut block).map_err(read_error)? < length {
        return Err(BlockError::Truncated);
    }
    if crc32c::crc32c(&block) != checksum {
        return Err(BlockError::Checksum(part));
    }
    Ok(Some((checksum, block)))
}

/// Reads and verifies the trailer. The caller has already read its first field, a block length of 0. The
/// trailer's totals must equal `totals`, which were counted while the chunks were read. Nothing may follow
/// the trailer.
pub(crate) fn read_trailer(input: &mut impl Read, totals: Totals) -> Result<(), BlockError> {
    let mut trailer = [0; TRAILER_BYTES];
    read_exact(input, &mut trailer[size_of::<u32>()..])?;
    if check_trailer(&trailer)? != totals {
        return Err(BlockError::malformed(Part::Trailer, "its totals do not match the chunks"));
    }
    match input.read(&mut [0]).map_err(BlockError::Io)? {
        0 => Ok(()),
        _ => Err(BlockError::malformed(Part::Trailer, "unexpected data follows it")),
    }
}

/// Verifies a trailer, and returns its totals.
pub(crate) fn check_trailer(trailer: &[u8; TRAILER_BYTES]) -> Result<Totals, BlockError> {
    let field =
        |from: usize| -> [u8; 4] { trailer[from..from + 4].try_into().expect("the range has four bytes") };
    let wide =
        |from: usize| -> [u8; 8] { trailer[from..from + 8].try_into().expect("the range has eight bytes") };
    if field(0) != [0; 4] || u32::from_le_bytes(field(4)) != crc32c::crc32c(&trailer[8..]) {
        return Err(BlockError::Checksum(Part::Trailer));
    }
    Ok(Totals {
        rows: u64::from_le_bytes(wide(8)),
        chunks: u64::from_le_bytes(wide(16)),
        checksum: u32::from_le_bytes(field(24)),
    })
}

fn read_u32(input: &mut impl Read) -> Result<u32, BlockError> {
    let mut number = [0; 4];
    read_exact(input, &mut number)?;
    Ok(u32::from_le_bytes(number))
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> Result<(), BlockError> {
    input.read_exact(bytes).map_err(read_error)
}

fn read_error(error: io::Error) -> BlockError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => BlockError::Truncated,
        _ => BlockError::Io(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Remembers the largest buffer that it was asked to fill.
    struct Watched<'a>(&'a [u8], usize);

    impl Read for Watched<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.1 = self.1.max(buffer.len());
            self.0.read(buffer)
        }
    }

    #[test]
    fn a_large_block_gets_its_memory_only_as_its_bytes_arrive() {
        let content = vec![7; SNAPSHOT_CHUNK_READ_MAX_BYTES];
        let length = u32::try_from(content.len()).unwrap();
        let file = [&length.to_le_bytes()[..], &crc32c::crc32c(&content).to_le_bytes(), &content].concat();
        assert!(read_block(&mut &file[..], Part::Header).unwrap().is_some_and(|(_, block)| block == content));

        let mut truncated = Watched(&file[..100], 0);
        assert!(matches!(read_block(&mut truncated, Part::Header), Err(BlockError::Truncated)));
        assert!(truncated.1 <= 2 * SNAPSHOT_CHUNK_MAX_BYTES, "{}", truncated.1);
    }
}
