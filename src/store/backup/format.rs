//! The format of a backup: a [catalog], a header that says what it is a backup of, and rows in [blocks].
//!
//! ```text
//! "ASPENBAK" | 03 00 00 00 | catalog | header | chunk | ... | trailer
//! ```
//!
//! The header is a [`BackupHeader`] in postcard. A row is key length (u32), key, revision of creation
//! (u64), revision of the last change (u64), version (u64), lease (u64) and its time to live in seconds (u64), value
//! length (u32) and value; numbers are little-endian. Format 2 is the same without the catalog. The decoder also reads
//! format 1 ([`legacy_backup`]), and returns its rows in this layout.
//!
//! # Invariants
//! Keys grow strictly, so none is there twice. Of a file that is decoded no more than the catalog, one block
//! and one piece of input are in memory.

use aspen_model::{BackupCatalog, BackupOrigin, BackupTotals, Request, Revision, ensure_reached, limits};
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::catalog;
use crate::format::blocks::{
    self, BLOCK_HEAD_BYTES, BlockError, Magic, Part, SNAPSHOT_CHUNK_MAX_BYTES, SNAPSHOT_CHUNK_READ_MAX_BYTES,
    Totals,
};
use crate::format::legacy_backup;

/// Bytes of a step of a restore beside the rows of its chunk: ids, numbers, framing.
const RESTORE_STEP_OVERHEAD_BYTES: usize = 1024;

const _: () = assert!(SNAPSHOT_CHUNK_MAX_BYTES + RESTORE_STEP_OVERHEAD_BYTES <= limits::REQUEST_MAX_BYTES);

// On people's disks: it must stay stable.
pub(super) const MAGIC: Magic = *b"ASPENBAK";

/// The format that is written. A change of the layout needs a new number.
pub const VERSION: u32 = 3;

/// Bytes of the numbers in a row: two lengths, and five of the key and its lease.
const ROW_NUMBERS_BYTES: usize = 2 * size_of::<u32>() + 5 * size_of::<u64>();

const _: () = assert!(
    limits::REQUEST_CEILING_BYTES + ROW_NUMBERS_BYTES + RESTORE_STEP_OVERHEAD_BYTES
        <= limits::ENTRY_MAX_BYTES
);

/// The longest key and value of a row. They decide the result of a logged request, so they must stay as they are.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowLimits {
    key_max_bytes: usize,
    value_max_bytes: usize,
    /// Key and value together.
    row_max_bytes: usize,
    /// Whether a logged chunk may have the layout of 9a7cb37.
    pub(crate) allows_old_rows: bool,
}

impl RowLimits {
    pub(crate) const FIRST_VERSION: Self = Self {
        key_max_bytes: limits::KEY_MAX_BYTES,
        value_max_bytes: limits::VALUE_MAX_BYTES,
        allows_old_rows: false,
        ..Self::SECOND_VERSION
    };

    pub(crate) const SECOND_VERSION: Self = Self {
        key_max_bytes: limits::REQUEST_CEILING_BYTES,
        value_max_bytes: limits::REQUEST_CEILING_BYTES,
        row_max_bytes: limits::REQUEST_CEILING_BYTES,
        allows_old_rows: true,
    };

    pub(crate) fn of(request: &Request) -> Self {
        if request.follows_version_2 { Self::SECOND_VERSION } else { Self::FIRST_VERSION }
    }
}

/// What a backup says about itself. It must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// Where and when it was made.
    pub origin: BackupOrigin,
    /// The revision that it holds.
    pub revision: Revision,
    /// The keys in it.
    pub keys: u64,
}

/// Why bytes are no backup that can be used.
#[derive(Debug, thiserror::Error)]
#[error("{}", describe(.0))]
pub struct BackupError(BlockError);

fn describe(error: &BlockError) -> String {
    match error {
        BlockError::Version { found, known } => format!(
            "the backup has format {found}, but this build reads only formats 1 to {known}: use the Aspen version that created it, or a newer one"
        ),
        other => other.of("backup"),
    }
}

impl From<BlockError> for BackupError {
    fn from(error: BlockError) -> Self {
        Self(error)
    }
}

/// A key in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupRow<'c> {
    pub key: &'c [u8],
    pub create_revision: Revision,
    pub mod_revision: Revision,
    pub version: u64,
    /// 0 for none.
    pub lease: u64,
    /// The time to live with which the lease was granted; 0 without a lease.
    pub lease_ttl_s: u64,
    pub value: &'c [u8],
}

impl<'c> BackupRow<'c> {
    /// The length of its encoding.
    pub fn bytes(&self) -> usize {
        ROW_NUMBERS_BYTES + self.key.len() + self.value.len()
    }

    /// Appends its encoding, which [`rows_of`] reads.
    pub fn encode(&self, chunk: &mut Vec<u8>) {
        blocks::push_bytes(chunk, self.key);
        let revisions = [self.create_revision.0, self.mod_revision.0, self.version];
        for number in revisions.into_iter().chain([self.lease, self.lease_ttl_s]) {
            chunk.extend_from_slice(&number.to_le_bytes());
        }
        blocks::push_bytes(chunk, self.value);
    }

    pub(super) fn take(rest: &mut &'c [u8]) -> Result<Self, String> {
        let key = blocks::take_bytes(rest)?;
        let mut number = || -> Result<u64, String> {
            let (number, behind) = rest.split_first_chunk().ok_or("a row is cut off")?;
            *rest = behind;
            Ok(u64::from_le_bytes(*number))
        };
        let (create_revision, mod_revision) = (Revision(number()?), Revision(number()?));
        let (version, lease, lease_ttl_s) = (number()?, number()?, number()?);
        let value = blocks::take_bytes(rest)?;
        Ok(Self { key, create_revision, mod_revision, version, lease, lease_ttl_s, value })
    }

    /// Checks what must hold for a key of a store at `revision`, behind the key `last`.
    pub(super) fn check(&self, last: &[u8], revision: Revision, most: RowLimits) -> Result<(), String> {
        let key = self.key.escape_ascii();
        if self.key.is_empty() || self.key.len() > most.key_max_bytes {
            return Err(format!("it holds a key of {} bytes", self.key.len()));
        }
        if self.key <= last {
            return Err(format!("the key {key} does not come after the one before it"));
        }
        if self.value.len() > most.value_max_bytes.min(most.row_max_bytes - self.key.len()) {
            return Err(format!("the value of {key} has {} bytes", self.value.len()));
        }
        let (created, changed) = (self.create_revision, self.mod_revision);
        let longest = limits::LEASE_TTL_MAX_S.cast_unsigned();
        if (self.lease == 0) != (self.lease_ttl_s == 0) || self.lease_ttl_s > longest {
            return Err(format!("the lease {:x} of {key} lasts for {} s", self.lease, self.lease_ttl_s));
        }
        // Each further write adds one to it.
        let version = 1..=limits::BACKUP_REVISION_MAX;
        if !version.contains(&self.version) || created.0 == 0 || created > changed || changed > revision {
            return Err(format!(
                "version {} of {key}, created at revision {created} and changed at {changed}, cannot be in a store at revision {revision}",
                self.version
            ));
        }
        Ok(())
    }
}

/// The next row of a chunk.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn take_row<'c>(rows: &mut &'c [u8]) -> Result<BackupRow<'c>, String> {
    BackupRow::take(rows)
}

/// The rows of a [`Decoded::Chunk`], which the decoder has checked.
pub fn rows_of(mut rows: &[u8]) -> impl Iterator<Item = BackupRow<'_>> {
    std::iter::from_fn(move || BackupRow::take(&mut rows).ok())
}

/// The rows of a chunk, which come behind the key `last` in a backup of `revision`. It takes all or says
/// what is wrong with them.
pub(crate) fn take_rows<'c>(
    mut rows: &'c [u8],
    last: &[u8],
    revision: Revision,
    most: RowLimits,
) -> Result<Vec<BackupRow<'c>>, String> {
    let mut taken: Vec<BackupRow<'c>> = Vec::new();
    while !rows.is_empty() {
        let row = BackupRow::take(&mut rows)?;
        row.check(taken.last().map_or(last, |row| row.key), revision, most)?;
        taken.push(row);
    }
    if taken.is_empty() { Err("it has no rows".to_owned()) } else { Ok(taken) }
}

/// A part of a backup whose checksum holds. Rows, checksums and totals are those of the current layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// What it is a backup of.
    Header(BackupHeader),
    /// Some of its keys.
    Chunk {
        /// Counted from 0.
        number: u64,
        /// CRC32C of the rows.
        checksum: u32,
        /// How many there are.
        keys: u64,
        /// The rows.
        rows: Bytes,
    },
    /// All of it was there.
    End(BackupTotals),
}

/// Takes a backup in, piece by piece as it comes, and checks all of it.
#[derive(Debug, Default)]
pub struct BackupDecoder {
    input: BytesMut,
    header: Option<BackupHeader>,
    catalog: Option<BackupCatalog>,
    /// Whether all rows have the layout of 9a7cb37. In format 1 it is unknown until the first chunk.
    has_old_rows: Option<bool>,
    /// Of the chunks in the file.
    totals: Totals,
    /// Of the chunks as they were returned.
    returned: Totals,
    last_key: Vec<u8>,
    /// Of all parts so far.
    length: usize,
    has_ended: bool,
}

/// `etcdctl snapshot save` takes files of whole pages, with a checksum behind the last one.
const ETCD_PAGE_BYTES: usize = 512;

/// The length of that checksum, which is of SHA-256. Nothing needs it here, as each part has one of its own.
const ETCD_CHECKSUM_BYTES: usize = 32;

/// How many zeros `etcdctl` wants behind a backup of this length, before the checksum.
pub fn etcd_padding(length: usize) -> usize {
    length.next_multiple_of(ETCD_PAGE_BYTES) - length
}

impl BackupDecoder {
    /// Takes the next bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// The next part; none where more bytes are needed.
    ///
    /// # Errors
    /// [`BackupError`], if the bytes so far are not those of a backup.
    pub fn next_part(&mut self) -> Result<Option<Decoded>, BackupError> {
        if self.has_ended {
            return if self.input.len() > self.etcd_end() { self.finish().map(|()| None) } else { Ok(None) };
        }
        let Some(length) = self.next_length()? else { return Ok(None) };
        let part = self.input.split_to(length);
        self.length += length;
        let Some(header) = self.header else {
            let (version, mut rest) = (read_version(&part)?, &part[blocks::START_BYTES..]);
            self.catalog = (version == VERSION).then(|| catalog::take(&mut rest)).transpose()?;
            let header = read_header(rest)?;
            self.has_old_rows = (version != legacy_backup::VERSION).then_some(false);
            self.header = Some(header);
            return Ok(Some(Decoded::Header(header)));
        };
        self.decode_block(header, &part).map(Some)
    }

    /// The catalog, once the header was returned. Backups of formats 1 and 2 have none.
    pub fn catalog(&self) -> Option<&BackupCatalog> {
        self.catalog.as_ref()
    }

    /// Says that no bytes follow.
    ///
    /// # Errors
    /// [`BackupError`], unless all of it was there; and where more than that was.
    pub fn finish(&self) -> Result<(), BackupError> {
        if self.header.is_none() && !MAGIC.starts_with(&self.input[..self.input.len().min(MAGIC.len())]) {
            return Err(BlockError::Foreign.into());
        }
        let padding = self.etcd_end() - ETCD_CHECKSUM_BYTES;
        let is_etcds =
            self.input.len() == self.etcd_end() && self.input[..padding].iter().all(|byte| *byte == 0);
        match (self.has_ended, self.input.is_empty() || is_etcds) {
            (true, true) => Ok(()),
            (true, false) => Err(BlockError::malformed(Part::Trailer, "unexpected data follows it").into()),
            (false, _) => Err(BlockError::Truncated.into()),
        }
    }

    /// Length of what `etcdctl` adds to the parts.
    fn etcd_end(&self) -> usize {
        etcd_padding(self.length) + ETCD_CHECKSUM_BYTES
    }

    /// Length of the next part, once it is there as a whole.
    fn next_length(&self) -> Result<Option<usize>, BackupError> {
        let (part, before) = match self.header {
            Some(_) => (Part::Chunk(self.totals.chunks), 0),
            None if self.input.len() < blocks::START_BYTES + size_of::<u32>() => return Ok(None),
            None if read_version(&self.input)? == VERSION => {
                (Part::Header, blocks::START_BYTES + catalog::length(&self.input[blocks::START_BYTES..])?)
            }
            None => (Part::Header, blocks::START_BYTES),
        };
        if self.input.len() < before + size_of::<u32>() {
            return Ok(None);
        }
        let length = *self.input[before..].first_chunk().expect("its length was looked at");
        let length = match u32::from_le_bytes(length) as usize {
            0 => before + blocks::TRAILER_BYTES,
            length if length > SNAPSHOT_CHUNK_READ_MAX_BYTES => {
                return Err(BlockError::malformed(part, format!("invalid length of {length} bytes")).into());
            }
            length => before + BLOCK_HEAD_BYTES + length,
        };
        Ok((self.input.len() >= length).then_some(length))
    }

    fn decode_block(&mut self, header: BackupHeader, mut block: &[u8]) -> Result<Decoded, BackupError> {
        let number = self.totals.chunks;
        let part = Part::Chunk(number);
        let Some((checksum, rows)) = blocks::read_block(&mut block, part)? else {
            blocks::read_trailer(&mut block, self.totals)?;
            let Totals { rows: keys, chunks, checksum } = self.returned;
            if keys != header.keys {
                let reason = format!("the header declares {} keys, but the backup has {keys}", header.keys);
                return Err(BlockError::malformed(Part::Trailer, reason).into());
            }
            self.has_ended = true;
            return Ok(Decoded::End(BackupTotals { keys, chunks, checksum }));
        };
        self.totals.add_chunk(checksum);
        let (checksum, rows) = if *self.has_old_rows.get_or_insert_with(|| legacy_backup::is_old_chunk(&rows))
        {
            let converted = legacy_backup::convert(&rows);
            let rows = converted.ok_or_else(|| BlockError::malformed(part, "a row is cut off"))?;
            (crc32c::crc32c(&rows), rows)
        } else {
            (checksum, rows)
        };
        let taken = take_rows(&rows, &self.last_key, header.revision, RowLimits::SECOND_VERSION);
        let taken = taken.map_err(|reason| BlockError::malformed(part, reason))?;
        let keys = taken.len() as u64;
        let last = taken.last().map(|row| row.key.to_vec());
        self.last_key = last.expect("a chunk has rows");
        self.totals.rows += keys;
        self.returned.add_chunk(checksum);
        self.returned.rows += keys;
        Ok(Decoded::Chunk { number, checksum, keys, rows: rows.into() })
    }
}

/// The format that the start of a file names, if this program reads it.
fn read_version(mut start: &[u8]) -> Result<u32, BlockError> {
    match blocks::read_start(&mut start, MAGIC, VERSION) {
        Ok(()) => Ok(VERSION),
        Err(BlockError::Version { found: found @ legacy_backup::VERSION..VERSION, .. }) => Ok(found),
        Err(error) => Err(error),
    }
}

fn read_header(mut part: &[u8]) -> Result<BackupHeader, BackupError> {
    let block = blocks::read_block(&mut part, Part::Header)?;
    let (_, encoded) = block.ok_or_else(|| BlockError::malformed(Part::Header, "it is empty"))?;
    match postcard::take_from_bytes::<BackupHeader>(&encoded) {
        Ok((header, [])) => match ensure_reached(header.revision) {
            Ok(()) => Ok(header),
            Err(reason) => Err(BlockError::malformed(Part::Header, reason).into()),
        },
        Ok(_) => Err(BlockError::malformed(Part::Header, "it has trailing bytes").into()),
        Err(error) => Err(BlockError::malformed(Part::Header, error.to_string()).into()),
    }
}

#[cfg(test)]
mod tests;
