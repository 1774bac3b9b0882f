//! Encodes keys and values as protobuf directly from their stored rows, without an allocation per key.
//!
//! # Invariants
//!
//! The output equals prost's encoding of a repeated field of [`aspen_model::KeyValue`]. [`field_bytes`]
//! returns the encoded length of one element.

use aspen_model::limits;
use bytes::BytesMut;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use crate::mvcc::encoding::KeyMeta;
use crate::mvcc::error::StateError;
use crate::mvcc::read::ValueRow;

// The protobuf field numbers of `KeyValue`.
const KEY: u32 = 1;
const CREATE_REVISION: u32 = 2;
const MOD_REVISION: u32 = 3;
const VERSION: u32 = 4;
const VALUE: u32 = 5;
const LEASE: u32 = 6;

/// The most bytes that protobuf adds to a key and its value. It covers four integers (two revisions, version
/// and lease) and three lengths (message, key and value), each with its tag.
const FRAMING_MAX_BYTES: usize = 4 * (1 + 10) + 3 * (1 + 5);

// A step of a range read sizes its buffer by its byte budget, and charges `KV_OVERHEAD_BYTES` extra per key.
// The encoded keys fit into that buffer only if this charge covers protobuf's framing.
const _: () = assert!(FRAMING_MAX_BYTES <= limits::KV_OVERHEAD_BYTES);

/// The `KeyValue`s from one step of a range read, encoded as a repeated protobuf field.
pub(super) struct EncodedKeys {
    field: u32,
    bytes: Vec<u8>,
    /// A reusable buffer for reading long rows, which are stored in two parts and must be joined.
    pub(super) row_buffer: BytesMut,
}

impl EncodedKeys {
    pub(super) fn new(field: u32, max_bytes: usize) -> Self {
        Self { field, bytes: Vec::with_capacity(max_bytes), row_buffer: BytesMut::new() }
    }

    /// Appends one encoded `KeyValue`. Its value comes from `row`, and is empty if `row` is `None`. Returns
    /// the length of the value.
    pub(super) fn push(
        &mut self,
        key: &[u8],
        live: &KeyMeta,
        row: Option<&ValueRow>,
    ) -> Result<usize, StateError> {
        let value = row.map(|row| row.verify(key, live)).transpose()?;
        let value_bytes = value.map_or(0, |value| value.len());
        self.begin_field(self.field, WireType::LengthDelimited, message_bytes(key, live, value_bytes) as u64);
        self.begin_field(KEY, WireType::LengthDelimited, key.len() as u64);
        self.bytes.extend_from_slice(key);
        self.begin_field(CREATE_REVISION, WireType::Varint, live.create_revision.0);
        self.begin_field(MOD_REVISION, WireType::Varint, live.changed.revision.0);
        self.begin_field(VERSION, WireType::Varint, live.version);
        self.begin_field(VALUE, WireType::LengthDelimited, value_bytes as u64);
        if let Some(value) = value {
            value.append_to(&mut self.bytes)?;
        }
        self.begin_field(LEASE, WireType::Varint, live.lease);
        Ok(value_bytes)
    }

    /// Writes a protobuf field's tag, followed by `number`, which is the field's integer value or its length.
    /// Writes nothing if `number` is 0, because protobuf omits fields that are zero or empty.
    fn begin_field(&mut self, field: u32, kind: WireType, number: u64) {
        if number != 0 {
            encode_key(field, kind, &mut self.bytes);
            encode_varint(number, &mut self.bytes);
        }
    }

    /// Returns the encoded bytes. If they fill less than 7/8 of their buffer, they are copied to a buffer of
    /// the exact size. Shrinking in place could still keep a whole memory page per buffer, which adds up,
    /// because a transaction has one buffer for each operation.
    pub(super) fn finish(self) -> Vec<u8> {
        let is_short = self.bytes.len() < self.bytes.capacity() / 8 * 7;
        if is_short { self.bytes.as_slice().to_vec() } else { self.bytes }
    }
}

/// The encoded length of a `KeyValue` in a repeated protobuf field whose number is below 16.
pub(super) fn field_bytes(key: &[u8], live: &KeyMeta, value_bytes: usize) -> usize {
    let bytes = message_bytes(key, live, value_bytes);
    head_bytes(bytes as u64) + bytes
}

fn message_bytes(key: &[u8], live: &KeyMeta, value_bytes: usize) -> usize {
    let KeyMeta { create_revision, changed, version, lease } = *live;
    let heads = [key.len() as u64, create_revision.0, changed.revision.0, version, value_bytes as u64, lease];
    heads.into_iter().map(head_bytes).sum::<usize>() + key.len() + value_bytes
}

/// The length of what [`EncodedKeys::begin_field`] writes.
fn head_bytes(number: u64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number) }
}
