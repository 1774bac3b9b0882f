//! Counts the list elements of an encoded request, such as the operations of a transaction, without decoding
//! it.
//!
//! An element takes as few as two bytes on the wire, but hundreds once it is decoded. So a request reserves
//! memory for its elements before it is decoded. This is the second of the four admission stages at which a
//! request may wait.
//!
//! # Invariants
//! Counting allocates nothing. Even for malformed input, the count is at least the number of elements that
//! the decoder builds.

use std::sync::LazyLock;

use aspen_model::messages::DESCRIPTORS;
use aspen_model::{KvError, limits};
use aspen_service::read::reply_memory::{OPERATION_BYTES, UNCOUNTED_OPERATIONS_MAX_COUNT};
use aspen_store::memory::fair_queue::Permit;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, MessageDescriptor};

use crate::Shared;
use crate::auth::authenticate::Credentials;

#[cfg(test)]
mod tests;

/// Maximum number of protobuf fields in a message that is decoded directly in the request's async task.
/// Decoding that many takes about a millisecond. A flat transaction within etcd's default limits has fewer
/// fields.
pub(crate) const IN_TASK_MAX_FIELDS: usize = 4_096;

/// The deepest nesting of messages that is scanned. prost 0.14 refuses more than 100 levels.
const DEPTH_MAX_COUNT: usize = 128;

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(DESCRIPTORS).expect("the descriptors were generated with the messages")
});

/// The descriptor of the protobuf message type with this full name.
pub(crate) fn describe(name: &str) -> MessageDescriptor {
    POOL.get_message_by_name(name).expect("all messages are described")
}

/// Returns `TooManyOps` if `count` exceeds the fixed maximum number of comparisons and operations in a
/// transaction, nested ones included.
pub(crate) fn ensure_within_ceiling(count: usize) -> Result<(), KvError> {
    let max_ops = limits::TXN_NESTED_OPS_CEILING_COUNT;
    if count > max_ops { Err(KvError::TooManyOps { ops: count, max_ops }) } else { Ok(()) }
}

/// Reserves memory to decode `count` list elements, such as operations. Returns `None` if `count` is too
/// small to need a reservation.
///
/// Refuses a count above `TXN_NESTED_OPS_CEILING_COUNT`. Also refuses a count that needs more memory than the
/// node's headroom (its memory outside all budgets). A count that the configured limits allow in a
/// transaction without nesting always passes the headroom check.
pub(crate) async fn reserve(
    shared: &Shared,
    sender: &Credentials,
    count: usize,
) -> Result<Option<Permit>, KvError> {
    if count <= UNCOUNTED_OPERATIONS_MAX_COUNT {
        return Ok(None);
    }
    ensure_within_ceiling(count)?;
    // A transaction has three lists: comparisons and two branches. Each may reach the configured limit on
    // operations, even if decoding them takes more than the node's memory headroom.
    let flat_max_count = 3 * shared.request_limits().txn_ops_max_count;
    let max_ops = flat_max_count.max(shared.api.memory.headroom_bytes / OPERATION_BYTES);
    if count > max_ops {
        return Err(KvError::TooManyOps { ops: count, max_ops });
    }
    sender.deadline().suspend_for(Box::pin(shared.replies.reserve_operations(sender.flow(), count))).await
}

/// Describes which fields of a protobuf message type are lists or nested messages. Row 0 holds these fields
/// for the type itself. Each message type that can be nested in it has a further row.
pub(crate) struct Shape(Vec<Vec<Field>>);

/// A field that is a list or a message.
struct Field {
    number: u32,
    is_list: bool,
    is_packed: bool,
    /// The index in [`Shape`] of the field's type, if that type is a message.
    row: Option<usize>,
}

impl Shape {
    pub(crate) fn of(name: &str) -> Self {
        let mut types = vec![describe(name)];
        let mut rows = Vec::new();
        while let Some(message) = types.get(rows.len()).cloned() {
            let fields = message.fields().map(|field| {
                let row = field.kind().as_message().map(|inner| {
                    types.iter().position(|known| known == inner).unwrap_or_else(|| {
                        types.push(inner.clone());
                        types.len() - 1
                    })
                });
                Field { number: field.number(), is_list: field.is_list(), is_packed: field.is_packed(), row }
            });
            rows.push(fields.filter(|field| field.is_list || field.row.is_some()).collect());
        }
        Self(rows)
    }

    /// Counts the list elements in an encoded message, including those of nested messages. This can take
    /// milliseconds.
    pub(crate) fn count(&self, message: &[u8]) -> usize {
        self.count_within(message, usize::MAX).expect("each field has at least one byte")
    }

    /// Like [`Self::count`], but returns `None` if the message and its nested ones have more than
    /// `max_fields` fields.
    pub(crate) fn count_within(&self, message: &[u8], max_fields: usize) -> Option<usize> {
        let mut scan = Scan { shape: self, rest: message, elements: 0, fields: 0, max_fields };
        scan.message(0, 0, 0);
        (scan.fields <= max_fields).then_some(scan.elements)
    }
}

struct Scan<'s> {
    shape: &'s Shape,
    rest: &'s [u8],
    elements: usize,
    fields: usize,
    max_fields: usize,
}

impl Scan<'_> {
    /// Scans the fields of one message, until only `end` bytes of the input are left. As in prost, a field
    /// that runs past the end of its message is still read. Returns `None` if the input is malformed or
    /// exceeds a limit of the scan.
    fn message(&mut self, row: usize, end: usize, depth: usize) -> Option<()> {
        let known = &self.shape.0[row];
        let mut open_groups = 0_usize;
        while self.rest.len() > end {
            self.fields += 1;
            if self.fields > self.max_fields || depth > DEPTH_MAX_COUNT {
                return None;
            }
            let (number, wire_type) = decode_key(&mut self.rest).ok()?;
            let field = known.iter().find(|field| field.number == number && open_groups == 0);
            match wire_type {
                WireType::StartGroup => open_groups += 1,
                WireType::EndGroup => open_groups = open_groups.checked_sub(1)?,
                _ => {}
            }
            let length = content_length(wire_type, &mut self.rest)?;
            let after = self.rest.get(length..)?;
            let packed = if field.is_some_and(|field| field.is_packed) { length } else { 0 };
            self.fields += packed;
            self.elements += packed.max(field.is_some_and(|field| field.is_list).into());
            match field.and_then(|field| field.row) {
                Some(inner) => self.message(inner, after.len(), depth + 1)?,
                None => self.rest = after,
            }
        }
        Some(())
    }
}

/// Returns how many bytes of a protobuf field remain to be skipped. `rest` must start just after the field's
/// key. A varint value or a length prefix is consumed from `rest`, and not counted. Returns `None` if that
/// varint is malformed.
pub(crate) fn content_length(wire_type: WireType, rest: &mut &[u8]) -> Option<usize> {
    match wire_type {
        WireType::Varint => decode_varint(rest).ok().map(|_| 0),
        WireType::LengthDelimited => decode_varint(rest).ok()?.try_into().ok(),
        WireType::ThirtyTwoBit => Some(4),
        WireType::SixtyFourBit => Some(8),
        WireType::StartGroup | WireType::EndGroup => Some(0),
    }
}

/// Counts the elements of all arrays in UTF-8 JSON. An empty array counts as one element.
pub(crate) fn count_in_json(json: &[u8]) -> usize {
    if !json.contains(&b'[') {
        return 0;
    }
    // `open` is a stack of bits: 1 for each open array, and 0 for each open object. 128 bits suffice, because
    // the JSON parser refuses deeper nesting.
    let mut count = 0;
    let mut open = 0_u128;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            _ if is_in_string => {}
            b'[' => (count, open) = (count + 1, (open << 1) | 1),
            b'{' => open <<= 1,
            b']' | b'}' => open >>= 1,
            b',' if open & 1 == 1 => count += 1,
            _ => {}
        }
    }
    count
}
