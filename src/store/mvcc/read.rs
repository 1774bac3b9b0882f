//! Reads the rows of single keys and of single changes.
//!
//! A key's row names the change that last set the key, and that change's row holds the value.
//! [`super::listing`] uses these functions to read ranges and older revisions.

use std::cell::OnceCell;

use aspen_model::{KeyRange, KeyValue, limits};
use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;

use super::encoding::{self, ChangeHeader, ChangeId, KeyMeta, Previous};
use super::error::StateError;
use super::table::Table;
use super::tables::{Slice, Tables};
use super::value::{StoredValue, open_change, original_row_bytes};

/// The most bytes by which decompression may grow a value inside an async task. A value that grows more is
/// decompressed on a blocking thread. The limit is low because even a short transaction can compare, and so
/// decompress, one value thousands of times.
const GROWTH_IN_TASK_MAX_BYTES: usize = 16 * 1024;

/// Verifies a row and decodes its header. Returns `None` if the row does not exist.
pub(super) fn header<H: DeserializeOwned>(
    tables: &Tables,
    table: Table,
    key: &[u8],
) -> Result<Option<H>, StateError> {
    let Some(sealed) = tables.get(table, key)? else { return Ok(None) };
    Ok(Some(encoding::verify_and_decode(table, key, &sealed)?.0))
}

/// Reads a key's current metadata. Returns `None` if the key does not exist.
pub(crate) fn live(tables: &Tables, key: &[u8]) -> Result<Option<KeyMeta>, StateError> {
    header(tables, Table::Keys, key)
}

/// Reads the value of the version of `key` that `live` describes, which may be the current version or an
/// older one.
pub(crate) fn value(tables: &Tables, key: &[u8], live: &KeyMeta) -> Result<Bytes, StateError> {
    ValueRow::find(tables, key, live)?.open(key, live)
}

/// Returns the length of a key's value, as recorded in the key's row. Returns `None` if the row records no
/// length, or if `live` no longer describes the key's current version.
pub(crate) fn stored_value_length(
    tables: &Tables,
    key: &[u8],
    live: &KeyMeta,
) -> Result<Option<usize>, StateError> {
    let Some(sealed) = tables.get(Table::Keys, key)? else { return Ok(None) };
    let (newest, length) = open_key_row(key, &sealed)?;
    Ok(length.filter(|_| newest == *live))
}

/// Verifies and decodes a key's row. Returns the key's metadata, and the value's length if the row records
/// it.
pub(crate) fn open_key_row(key: &[u8], sealed: &[u8]) -> Result<(KeyMeta, Option<usize>), StateError> {
    let (live, length) = encoding::verify_and_decode(Table::Keys, key, sealed)?;
    Ok((live, if length.is_empty() { None } else { Some(encoding::open(Table::Keys, key, length)?.0) }))
}

/// A row of `Table::Changes` that holds a key's value, and has not been verified yet. The caller can get the
/// row's size from `bytes` without verifying its checksum or copying its value.
pub(crate) struct ValueRow {
    sealed: Slice,
    /// Caches the result of [`Self::bytes`], because computing it decodes the row's header.
    original_bytes: OnceCell<usize>,
}

impl From<Bytes> for ValueRow {
    fn from(sealed: Bytes) -> Self {
        Self { sealed: Slice::Memory(sealed), original_bytes: OnceCell::new() }
    }
}

impl ValueRow {
    pub(crate) fn find(tables: &Tables, key: &[u8], live: &KeyMeta) -> Result<Self, StateError> {
        let row = Self::find_in(&mut BytesMut::new(), tables, key, live)?;
        if !tables.has_disk() && row.bytes() > row.sealed.len() + GROWTH_IN_TASK_MAX_BYTES {
            return Err(StateError::NotInMemory);
        }
        Ok(row)
    }

    /// Like [`Self::find`], but with a reusable `buffer` for joining a row that is stored in two parts; see
    /// [`Tables::get_in`]. Unlike `find`, it does not enforce `GROWTH_IN_TASK_MAX_BYTES`.
    pub(crate) fn find_in(
        buffer: &mut BytesMut,
        tables: &Tables,
        key: &[u8],
        live: &KeyMeta,
    ) -> Result<Self, StateError> {
        let sealed = tables.get_in(buffer, Table::Changes, &live.changed.to_key())?;
        Ok(Self { sealed: sealed.ok_or_else(|| broken(key, live.changed))?, original_bytes: OnceCell::new() })
    }

    /// The row's length with its value uncompressed. That is a little more than the key and the value
    /// together.
    pub(crate) fn bytes(&self) -> usize {
        *self.original_bytes.get_or_init(|| original_row_bytes(&self.sealed))
    }

    pub(crate) fn open(&self, key: &[u8], live: &KeyMeta) -> Result<Bytes, StateError> {
        self.verify(key, live)?.to_bytes(&self.sealed)
    }

    /// Verifies the row's checksum and that it belongs to this version of the key. Returns the value without
    /// copying it.
    pub(crate) fn verify(&self, key: &[u8], live: &KeyMeta) -> Result<StoredValue<'_>, StateError> {
        let change = live.changed.to_key();
        let (changed, value) = open_change(&change, &self.sealed)?;
        if changed.key != key || changed.live != Some(*live) {
            return Err(broken(key, live.changed));
        }
        Ok(value)
    }
}

/// Reads the change `at` of a key. Returns the key's metadata after that change (`None` for a deletion), and
/// a reference to the key's previous change.
pub(crate) fn change(
    tables: &Tables,
    key: &[u8],
    at: ChangeId,
) -> Result<(Option<KeyMeta>, Previous), StateError> {
    let change = at.to_key();
    let sealed = tables.get(Table::Changes, &change)?.ok_or_else(|| broken(key, at))?;
    let (changed, _): (ChangeHeader<'_>, _) = encoding::verify_and_decode(Table::Changes, &change, &sealed)?;
    if changed.key == key { Ok((changed.live, changed.previous)) } else { Err(broken(key, at)) }
}

/// Reads the put `at`. Returns its key, the key's metadata after it, and the length of its row.
pub(crate) fn put_at(tables: &Tables, at: ChangeId) -> Result<(Bytes, KeyMeta, usize), StateError> {
    let change = at.to_key();
    let missing =
        || StateError::malformed(Table::Changes, &change, "a key's row names a put that is missing");
    let sealed = tables.get(Table::Changes, &change)?.ok_or_else(missing)?;
    let (changed, _): (ChangeHeader<'_>, _) = encoding::verify_and_decode(Table::Changes, &change, &sealed)?;
    Ok((Bytes::copy_from_slice(changed.key), changed.live.ok_or_else(missing)?, sealed.len()))
}

pub(crate) fn broken(key: &[u8], change: ChangeId) -> StateError {
    let ChangeId { revision, sub } = change;
    StateError::BrokenHistory { key: Bytes::copy_from_slice(key), revision: revision.0, sub }
}

/// Visits the live keys of a range in order, until `visit` returns false.
pub(crate) fn visit_live<E: From<StateError>>(
    tables: &Tables,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8], KeyMeta) -> Result<bool, E>,
) -> Result<(), E> {
    if range.is_key() {
        return live(tables, &range.key)?.map_or(Ok(()), |live| visit(&range.key, live).map(drop));
    }
    if range.is_empty() {
        return Ok(());
    }
    for row in tables.rows(Table::Keys, range.bounds())? {
        let (key, sealed) = row?;
        let (live, _) = encoding::verify_and_decode(Table::Keys, &key, &sealed)?;
        if !visit(&key, live)? {
            break;
        }
    }
    Ok(())
}

/// The bytes that a key and its value count towards a reply's size limits: their lengths plus a fixed
/// overhead.
pub(crate) fn cost(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + limits::KV_OVERHEAD_BYTES
}

/// Builds the `KeyValue` that clients receive.
pub(crate) fn key_value(key: &[u8], live: KeyMeta, value: Bytes) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(key),
        create_revision: live.create_revision.into(),
        mod_revision: live.changed.revision.into(),
        version: live.version.cast_signed(),
        value,
        lease: live.lease.cast_signed(),
    }
}
