//! Compresses the values of a request, on the member that receives the request from the client.
//!
//! A logged request ends with a trailer of extra fields. If the trailer has `original_bytes`, all of the
//! request's values are packed, that is, tagged as compressed or plain (`format/packed.rs`). This covers the
//! values in puts, in a restore's rows, and in events mirrored from another cluster. Keys, and the operands
//! of comparisons, are never compressed.
//!
//! Applying the request copies the packed values into the tables unchanged. So all replicas store the same
//! bytes, whatever their own settings and compression libraries are.
//!
//! # Invariants
//!
//! - A request is logged with packed values only if that makes it shorter.
//! - Size limits apply to the original request, and decompressing a request takes no more memory than those
//!   limits allow.

use std::mem;

use aspen_model::request::Op;
use aspen_model::request_op::Request as OneOf;
use aspen_model::restore_step::Step;
use aspen_model::{ClusterVersion, KvError, Request, RestoreStep, TxnRequest, limits};
use bytes::Bytes;
use prost::Message;

use crate::copies::backup::{BackupRow, is_old_chunk, rows_of};
use crate::files::format::packed::{self, COMPRESSED_MIN_BYTES, ExpandError, Value};
use crate::mvcc::encoding::encode_with;
use crate::mvcc::error::DecodeRequestError;
use crate::mvcc::logged::{LoggedRequest, Trailer};
use crate::types::Proposal;

/// Whether all members of a cluster with this version can read compressed values.
pub fn is_readable_at(version: ClusterVersion) -> bool {
    version >= ClusterVersion::FOURTH
}

/// The values collected from a request, so that they can be compressed on another thread. They share the
/// request's memory instead of copying it.
pub struct Values {
    fields: Vec<Bytes>,
    are_rows: bool,
}

impl Values {
    /// Collects the values of `request`, which is left unchanged. Returns `None` if all values are too short
    /// to be compressed.
    pub fn of(request: &mut Request) -> Option<Self> {
        let mut count = 0;
        let mut longest = 0;
        visit(request, &mut |field| (count, longest) = (count + 1, field.len().max(longest)));
        if longest < COMPRESSED_MIN_BYTES {
            return None;
        }
        let mut fields = Vec::with_capacity(count);
        visit(request, &mut |field| fields.push(field.clone()));
        Some(Self { fields, are_rows: has_rows(request) })
    }

    /// The total length of the values.
    pub fn bytes(&self) -> usize {
        self.fields.iter().map(Bytes::len).sum()
    }

    /// Compresses the values that shrink, and tags each value as compressed or plain. Returns `None` if no
    /// value shrinks.
    pub fn compress(self) -> Option<PackedValues> {
        let packed = if self.are_rows { vec![pack_rows(&self.fields[0])?] } else { pack(&self.fields)? };
        Some(PackedValues(packed))
    }
}

/// The values of a request, some of which are compressed.
pub struct PackedValues(Vec<Bytes>);

impl PackedValues {
    /// Encodes `logged` for the log with these compressed values in place of its own, unless that would not
    /// make it shorter. `logged` must be the request that the values came from, and is left unchanged. The
    /// cluster must have version 4 or later.
    ///
    /// # Errors
    /// [`KvError::RequestTooLarge`], if the request is too long before compression.
    pub fn encode(mut self, logged: &mut LoggedRequest) -> Result<Proposal, KvError> {
        let LoggedRequest { request, trailer } = logged;
        let original_bytes = request.encoded_len();
        let plain_bytes = original_bytes + trailer.encoded_len();
        self.swap(request);
        trailer.original_bytes = original_bytes as u64;
        let is_shorter = request.encoded_len() + trailer.encoded_len() < plain_bytes;
        let encoded =
            (is_shorter && plain_bytes <= limits::ENTRY_MAX_BYTES).then(|| encode_with(request, trailer));
        self.swap(request);
        trailer.original_bytes = 0;
        encoded.unwrap_or_else(|| encode_with(request, trailer))
    }

    fn swap(&mut self, request: &mut Request) {
        let mut values = self.0.iter_mut();
        visit(request, &mut |field| mem::swap(field, values.next().expect("the values are this request's")));
    }
}

/// Compresses and encodes a request in one step.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn encode_compressed(request: &Request) -> Result<Proposal, KvError> {
    let mut logged = LoggedRequest::from(request.clone());
    match Values::of(&mut logged.request).and_then(Values::compress) {
        Some(packed) => packed.encode(&mut logged),
        None => encode_with(&logged.request, &logged.trailer),
    }
}

/// The length of a proposal before compression. It does not decode the proposal's operation, so it takes no
/// longer for a large proposal than for a small one.
pub fn original_bytes(proposal: &Proposal) -> usize {
    let bytes = Trailer::decode(proposal.0.clone()).map_or(0, |trailer| trailer.original_bytes);
    usize::try_from(bytes).unwrap_or(usize::MAX).max(proposal.0.len())
}

/// Decompresses the values of a logged request, and returns the request as it was before compression.
///
/// # Errors
/// If a value cannot be decompressed, or the result does not have the length that was recorded with the
/// request.
pub fn expand(mut logged: LoggedRequest) -> Result<LoggedRequest, DecodeRequestError> {
    let bytes = usize::try_from(mem::take(&mut logged.trailer.original_bytes)).unwrap_or(usize::MAX);
    if bytes == 0 {
        return Ok(logged);
    }
    let request = &mut logged.request;
    let are_rows = has_rows(request);
    let mut left = Ok(bytes.min(limits::ENTRY_MAX_BYTES));
    visit(request, &mut |field| {
        let Ok(max_bytes) = left else { return };
        let expanded = if are_rows { expand_rows(field, max_bytes) } else { expand_value(field, max_bytes) };
        left = expanded.map(|expanded| {
            *field = expanded;
            max_bytes - field.len()
        });
    });
    let reason = match left {
        Ok(_) if request.encoded_len() == bytes => return Ok(logged),
        Ok(_) => format!("it expands to {} bytes", request.encoded_len()),
        Err(error) => error.to_string(),
    };
    Err(DecodeRequestError { bytes, reason })
}

fn expand_value(packed: &Bytes, max_bytes: usize) -> Result<Bytes, ExpandError> {
    match Value::unpack(packed)? {
        value if value.len() > max_bytes => Err(ExpandError::Length(value.len())),
        Value::Plain(plain) => Ok(packed.slice_ref(plain)),
        value => value.to_vec().map(Bytes::from),
    }
}

/// Decompresses the values in a restore's chunk, and fails if the rows would exceed `max_bytes`.
pub(crate) fn expand_rows(packed: &Bytes, max_bytes: usize) -> Result<Bytes, ExpandError> {
    let mut bytes = 0;
    for row in rows_of(packed) {
        bytes += row.bytes() - row.value.len() + Value::unpack(row.value)?.len();
        if bytes > max_bytes {
            return Err(ExpandError::Length(bytes));
        }
    }
    let mut rows = Vec::with_capacity(bytes);
    for row in rows_of(packed) {
        let value = expand_value(&packed.slice_ref(row.value), max_bytes)?;
        BackupRow { value: &value, ..row }.encode(&mut rows);
    }
    Ok(rows.into())
}

/// Compresses the values that shrink, and tags each value as compressed or plain. Returns `None` if none
/// shrinks.
fn pack(values: &[impl AsRef<[u8]>]) -> Option<Vec<Bytes>> {
    let values = values.iter().map(AsRef::as_ref);
    let (before, first) =
        values.clone().enumerate().find_map(|(at, value)| Some((at, packed::compress(value)?)))?;
    let earlier = values.clone().take(before).map(packed::plain);
    let later =
        values.skip(before + 1).map(|value| packed::compress(value).unwrap_or_else(|| packed::plain(value)));
    Some(earlier.chain([first]).chain(later).map(Bytes::from).collect())
}

/// Compresses the values in a restore's chunk. Returns `None` if no value shrinks, or the chunk is malformed
/// or has an old layout. Such a chunk is logged unchanged, and is checked when it is applied.
fn pack_rows(rows: &[u8]) -> Option<Bytes> {
    if is_old_chunk(rows) || rows_of(rows).map(|row| row.bytes()).sum::<usize>() != rows.len() {
        return None;
    }
    let values = pack(&rows_of(rows).map(|row| row.value).collect::<Vec<_>>())?;
    let mut packed = Vec::new();
    for (row, value) in rows_of(rows).zip(&values) {
        BackupRow { value, ..row }.encode(&mut packed);
    }
    Some(packed.into())
}

fn has_rows(request: &Request) -> bool {
    matches!(request.op, Some(Op::Restore(RestoreStep { step: Some(Step::Chunk(_)), .. })))
}

/// Visits each field of a request that holds a value or, in a restore's chunk, rows with values.
fn visit(request: &mut Request, each: &mut dyn FnMut(&mut Bytes)) {
    match &mut request.op {
        Some(Op::Put(put)) => each(&mut put.value),
        Some(Op::Txn(txn)) => visit_txn(txn, each),
        Some(Op::Restore(RestoreStep { step: Some(Step::Chunk(chunk)), .. })) => each(&mut chunk.rows),
        Some(Op::Restore(RestoreStep { step: Some(Step::Mirror(mirror)), .. })) => {
            mirror.events.iter_mut().filter_map(|event| event.kv.as_mut()).for_each(|kv| each(&mut kv.value));
        }
        _ => {}
    }
}

fn visit_txn(txn: &mut TxnRequest, each: &mut dyn FnMut(&mut Bytes)) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(OneOf::RequestPut(put)) => each(&mut put.value),
            Some(OneOf::RequestTxn(txn)) => visit_txn(txn, each),
            Some(OneOf::RequestRange(_) | OneOf::RequestDeleteRange(_)) | None => {}
        }
    }
}

#[cfg(test)]
mod tests;
