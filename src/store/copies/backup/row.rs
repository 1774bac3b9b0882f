//! The uncompressed encoding of one key and its value, as used in backups of formats 2 and 3 and in the
//! chunks of a restore.
//!
//! A row has these fields, with little-endian numbers: key length (u32), key, create revision (u64), mod
//! revision (u64), version (u64), lease ID (u64), the lease's time to live in seconds (u64), value length
//! (u32), value.

use aspen_model::{Request, Revision, limits};

use crate::files::format::blocks::{self, SNAPSHOT_CHUNK_MAX_BYTES};

/// The bytes that a restore request needs in addition to the rows of its chunk, for IDs, numbers and framing.
const RESTORE_STEP_OVERHEAD_BYTES: usize = 1024;

const _: () = assert!(SNAPSHOT_CHUNK_MAX_BYTES + RESTORE_STEP_OVERHEAD_BYTES <= limits::REQUEST_MAX_BYTES);

/// Bytes of the numbers in a row: two lengths, two revisions, the version, the lease and its time to live.
pub(super) const ROW_NUMBERS_BYTES: usize = 2 * size_of::<u32>() + 5 * size_of::<u64>();

const _: () = assert!(
    limits::REQUEST_CEILING_BYTES + ROW_NUMBERS_BYTES + RESTORE_STEP_OVERHEAD_BYTES
        <= limits::ENTRY_MAX_BYTES
);

/// The size limits on the key and the value of a restored row. They must never change, because they decide
/// whether a request that is already in the log is accepted or refused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowLimits {
    key_max_bytes: usize,
    value_max_bytes: usize,
    /// The limit for the length of the key and the value together.
    row_max_bytes: usize,
    /// Whether a chunk of a logged restore may have the row layout of release 0.1.0.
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

/// A key in a backup, with its value, revisions, version and lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupRow<'c> {
    pub key: &'c [u8],
    pub create_revision: Revision,
    pub mod_revision: Revision,
    pub version: u64,
    /// The ID of the key's lease, or 0 if it has none.
    pub lease: u64,
    /// The time to live with which the lease was granted; 0 without a lease.
    pub lease_ttl_s: u64,
    pub value: &'c [u8],
}

impl<'c> BackupRow<'c> {
    /// The length of this row's encoding, in bytes.
    pub fn bytes(&self) -> usize {
        ROW_NUMBERS_BYTES + self.key.len() + self.value.len()
    }

    /// Appends this row's encoding to `chunk`. [`rows_of`] decodes it again.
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

    /// Checks that this row is valid in a backup of `revision` and within the size limits `most`, and that
    /// its key sorts after `last`.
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
        // Limit the key's version, so that it cannot overflow when later writes increment it.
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

/// Iterates over the rows of a [`super::Decoded::Chunk`]. It reports no errors and stops at a malformed row,
/// because the decoder has already checked the chunk.
pub fn rows_of(mut rows: &[u8]) -> impl Iterator<Item = BackupRow<'_>> {
    std::iter::from_fn(move || BackupRow::take(&mut rows).ok())
}

/// Decodes and validates the rows of one backup chunk. Their keys must ascend and come after `last`. No row
/// may be newer than the backup's `revision`, or exceed the size limits `most`.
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
