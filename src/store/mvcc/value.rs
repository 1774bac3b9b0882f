//! Encodes and reads the values in `Table::Changes`, where each row records one change to a key. A value may
//! be stored compressed.
//!
//! # Invariants
//! Every length in this module is the length before compression. If a value cannot be decompressed, its row
//! counts as corrupt.

use bytes::Bytes;

use super::encoding::{self, CHECKSUM_BYTES, ChangeHeader, ChangeId, KeyMeta, Previous};
use super::error::StateError;
use super::table::Table;
use super::tables::Slice;
use crate::files::format::packed::{ExpandError, Value};

/// A stored value whose row's checksum has been verified. If the value is compressed, it is decompressed only
/// when its bytes are needed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredValue<'a> {
    at: ChangeId,
    pub(crate) form: Value<'a>,
}

impl StoredValue<'_> {
    pub(crate) fn len(self) -> usize {
        self.form.len()
    }

    /// The value's bytes, decompressed if necessary. `row` is the row that holds the value.
    pub(crate) fn to_bytes(self, row: &Slice) -> Result<Bytes, StateError> {
        match self.form {
            Value::Plain(plain) => Ok(row.part(plain)),
            Value::Compressed(..) => self.to_vec().map(Bytes::from),
        }
    }

    pub(crate) fn to_vec(self) -> Result<Vec<u8>, StateError> {
        self.form.to_vec().map_err(|error| corrupt(self.at, &error))
    }

    /// Appends the value's bytes to `out`, decompressed if necessary.
    pub(crate) fn append_to(self, out: &mut Vec<u8>) -> Result<(), StateError> {
        self.form.append_to(out).map_err(|error| corrupt(self.at, &error))
    }

    /// The bytes, if they are not compressed.
    pub(crate) fn plain(&self) -> Option<&[u8]> {
        if let Value::Plain(plain) = self.form { Some(plain) } else { None }
    }

    /// Checks that the value can be decompressed, if it is compressed.
    pub(crate) fn check(self) -> Result<(), StateError> {
        if self.plain().is_some() { Ok(()) } else { self.to_vec().map(drop) }
    }
}

fn corrupt(at: ChangeId, error: &ExpandError) -> StateError {
    StateError::malformed(Table::Changes, &at.to_key(), error.to_string())
}

/// Encodes the checksummed row for `Table::Changes` that records a put of `value` to `key`.
pub(crate) fn encode_change_row(key: &[u8], live: KeyMeta, previous: Previous, value: Value<'_>) -> Vec<u8> {
    let (is_compressed, tail) = match value {
        Value::Plain(plain) => (false, plain),
        Value::Compressed(_, packed) => (true, packed),
    };
    let changed = ChangeHeader { key, live: Some(live), is_compressed, previous };
    encoding::encode_checksummed(Table::Changes, &live.changed.to_key(), &changed, tail)
}

/// Verifies the checksum of a row from `Table::Changes`, and splits the row into its header and its value.
/// The value is not decompressed.
pub(crate) fn open_change<'a>(
    row_key: &[u8],
    sealed: &'a [u8],
) -> Result<(ChangeHeader<'a>, StoredValue<'a>), StateError> {
    let (changed, tail): (ChangeHeader<'_>, _) =
        encoding::verify_and_decode(Table::Changes, row_key, sealed)?;
    let at = ChangeId::from_key(row_key)?;
    let form = if changed.is_compressed {
        Value::unpack(tail).map_err(|error| corrupt(at, &error))?
    } else {
        Value::Plain(tail)
    };
    Ok((changed, StoredValue { at, form }))
}

/// The length that a change's row would have if its value were not compressed. The row's checksum is not
/// verified, so the uncompressed length recorded in the row may be corrupt. If that length is implausible,
/// for example above `ENTRY_MAX_BYTES`, the row's stored length is returned instead.
pub(crate) fn original_row_bytes(sealed: &[u8]) -> usize {
    match postcard::take_from_bytes(sealed.get(CHECKSUM_BYTES..).unwrap_or_default()) {
        Ok((ChangeHeader { is_compressed: true, .. }, tail)) => {
            sealed.len() - tail.len() + Value::unpack(tail).map_or(tail.len(), Value::len)
        }
        _ => sealed.len(),
    }
}
