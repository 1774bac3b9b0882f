//! Lists the keys of a lease, already encoded as the `keys` field of etcd's `LeaseTimeToLiveResponse`. A long
//! list is thus in memory only once, not as both keys and encoded bytes.

use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, encoded_len_varint,
    skip_field,
};

use super::error::StateError;
use super::leases::visit_keys_of_lease;
use super::tables::Tables;

/// The protobuf field number of `keys` in `LeaseTimeToLiveResponse`.
const KEYS_FIELD: u32 = 5;

/// Spare capacity in the buffer of encoded keys. The response's other fields and gRPC's message prefix are
/// later inserted before the keys, and need this space.
const HEAD_MAX_BYTES: usize = 128;

/// Encodes a lease's keys, in key order, as the protobuf field `keys` of `LeaseTimeToLiveResponse`. Returns
/// `None` if the encoding would exceed `max_bytes`.
pub(crate) fn encode(tables: &Tables, id: u64, max_bytes: usize) -> Result<Option<Vec<u8>>, StateError> {
    // The keys are measured first, because a vector that grows would briefly hold them twice.
    let mut bytes = 0;
    let has_more = visit_keys_of_lease(tables, id, usize::MAX, max_bytes, |key| {
        bytes += 1 + encoded_len_varint(key.len() as u64) + key.len();
        Ok(())
    })?;
    if has_more || bytes > max_bytes {
        return Ok(None);
    }
    let mut encoded = Vec::with_capacity(HEAD_MAX_BYTES + bytes);
    visit_keys_of_lease(tables, id, usize::MAX, usize::MAX, |key| {
        encode_key(KEYS_FIELD, WireType::LengthDelimited, &mut encoded);
        encode_varint(key.len() as u64, &mut encoded);
        encoded.extend_from_slice(key);
        Ok(())
    })?;
    Ok(Some(encoded))
}

/// Iterates over a lease's keys in `encoded`, which is either a complete protobuf `LeaseTimeToLiveResponse`
/// or only its `keys` field.
///
/// # Panics
///
/// If `encoded` is malformed. It must have been encoded by this node.
pub fn keys_in(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    const VALID: &str = "this node has encoded the keys";
    std::iter::from_fn(move || {
        while !encoded.is_empty() {
            let (number, wire_type) = decode_key(&mut encoded).expect(VALID);
            if number == KEYS_FIELD {
                let length = usize::try_from(decode_varint(&mut encoded).expect(VALID)).expect(VALID);
                let (key, rest) = encoded.split_at(length);
                encoded = rest;
                return Some(key);
            }
            skip_field(wire_type, number, &mut encoded, DecodeContext::default()).expect(VALID);
        }
        None
    })
}
