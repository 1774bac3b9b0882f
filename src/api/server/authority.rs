//! Removes the `:authority` field from the requests of one HTTP/2 connection if its value is not a valid
//! host.
//!
//! gRPC clients put their whole target into that field, such as `#initially=[http://a:1]` or
//! `/run/etcd.sock`. etcd ignores the value, but the `h2` crate resets the stream. h2 does accept a request
//! without the field. So the field is removed, and not replaced: no request gets a host that its client did
//! not send. The upstream report is <https://github.com/hyperium/h2/pull/487>.
//!
//! Header blocks are encoded with HPACK (RFC 7541). A field is either the index of a table entry, or a
//! literal, which may be added to the table as its newest entry (index 62). A removed literal enters the
//! client's table but not h2's, so the filter lowers the indices of older entries:
//!
//! ```text
//! 41 02 "/a"        :authority /a, becomes entry 62    removed
//! 40 01 "k" 01 "v"  k: v, becomes entry 62             unchanged
//! bf                entry 63, which is :authority /a   removed
//! c0                entry 64, from an earlier block    bf
//! ```
//!
//! # Invariants
//! * Indices count from the newest entry, and h2's table holds a subset of the entries that the client has
//!   added. So h2 still has every entry that the client may refer to, and the filter need not track sizes or
//!   evictions.
//! * Only the value of a literal `:authority` is decoded. Most clients send one for each connection.
//! * A block never grows.

use axum::http::uri::Authority;
use httlib_huffman::DecoderSpeed;

/// Maximum size of the client's HPACK dynamic table. It is the default of HTTP/2.
pub(super) const TABLE_MAX_BYTES: u32 = 4_096;

/// The size that HPACK counts for a table entry whose name and value are empty. No entry is smaller.
const ENTRY_MIN_BYTES: u32 = 32;

const _: () = assert!(TABLE_MAX_BYTES / ENTRY_MIN_BYTES <= u128::BITS);

/// The index of `:authority`, with an empty value, in HPACK's static table.
const AUTHORITY_INDEX: u32 = 1;

/// The index of the newest entry in HPACK's dynamic table.
const NEWEST_INDEX: u32 = 62;

const NAME: &[u8] = b":authority";

/// `NAME` in Huffman code. A string has only one such encoding.
const NAME_IN_HUFFMAN: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";

/// Removes invalid `:authority` fields from the header blocks of one connection. It tracks the client's HPACK
/// dynamic table in bit sets, with one bit for each entry. The lowest bit is the newest entry.
#[derive(Debug, Default)]
pub(super) struct AuthorityFilter {
    /// One bit for each table entry whose name is `:authority`.
    authorities: u128,
    /// One bit for each `:authority` entry that was filtered out, and so is missing from h2's table.
    removed: u128,
}

impl AuthorityFilter {
    /// Appends the header block `block` to `output`, without its invalid `:authority` fields. Returns `None`
    /// if the block is malformed.
    pub(super) fn filter(&mut self, mut block: &[u8], output: &mut Vec<u8>) -> Option<()> {
        while let Some(&first) = block.first() {
            match first {
                // Fast path: a field that is a one-byte index, other than `AUTHORITY_INDEX`, is copied
                // unchanged as long as no table entry was removed.
                0x82..=0xfe if self.removed == 0 => output.push(*block.split_off_first()?),
                0x80.. => {
                    let index = take_integer(&mut block, 0x7f)?;
                    if index != AUTHORITY_INDEX && self.removed & bit_of(index)? == 0 {
                        put_integer(output, 0x80, 0x7f, self.lowered(index)?);
                    }
                }
                0x40.. => {
                    let (is_authority, is_removed) = self.filter_literal(&mut block, 0x3f, output)?;
                    self.authorities = (self.authorities << 1) | u128::from(is_authority);
                    self.removed = (self.removed << 1) | u128::from(is_removed);
                }
                // An update of the dynamic table's size, which is copied unchanged.
                0x20.. => put_integer(output, 0x20, 0x1f, take_integer(&mut block, 0x1f)?),
                // A literal that does not enter the table.
                _ => _ = self.filter_literal(&mut block, 0x0f, output)?,
            }
        }
        Some(())
    }

    /// Copies one literal field from `block` to `output`, unless it is an invalid `:authority`. Returns
    /// whether the field is an `:authority`, and whether it was removed.
    fn filter_literal(&self, block: &mut &[u8], mask: u8, output: &mut Vec<u8>) -> Option<(bool, bool)> {
        let kind = block.first()? & !mask;
        let index = take_integer(block, mask)?;
        let strings = *block;
        let (is_authority, index) = match index {
            0 => (Text::take(block)?.is_authority_name(), 0),
            _ if index == AUTHORITY_INDEX || self.authorities & bit_of(index)? != 0 => {
                (true, AUTHORITY_INDEX)
            }
            _ => (false, self.lowered(index)?),
        };
        let value = Text::take(block)?;
        let is_removed = is_authority && !value.is_valid_authority();
        if !is_removed {
            put_integer(output, kind, mask, index);
            output.extend_from_slice(&strings[..strings.len() - block.len()]);
        }
        Some((is_authority, is_removed))
    }

    /// Converts an index in the client's table to the index of the same entry in h2's table, which lacks the
    /// removed entries.
    fn lowered(&self, index: u32) -> Option<u32> {
        let newer = bit_of(index)?.saturating_sub(1);
        Some(index - (self.removed & newer).count_ones())
    }
}

/// Returns the bit that represents a table entry in the filter's bit sets. It is 0 for an entry of the static
/// table, and `None` if the index is beyond the largest possible table.
fn bit_of(index: u32) -> Option<u128> {
    index.checked_sub(NEWEST_INDEX).map_or(Some(0), |age| 1_u128.checked_shl(age))
}

/// An HPACK string (a header's name or value) as the client sent it, so possibly Huffman-coded.
struct Text<'a> {
    bytes: &'a [u8],
    is_huffman: bool,
}

impl<'a> Text<'a> {
    fn take(block: &mut &'a [u8]) -> Option<Self> {
        let is_huffman = block.first()? & 0x80 != 0;
        let length = usize::try_from(take_integer(block, 0x7f)?).ok()?;
        Some(Self { bytes: block.split_off(..length)?, is_huffman })
    }

    fn is_authority_name(&self) -> bool {
        self.bytes == if self.is_huffman { NAME_IN_HUFFMAN } else { NAME }
    }

    /// Whether h2 would accept this text as the value of `:authority`. It uses the same parser as h2.
    fn is_valid_authority(&self) -> bool {
        if !self.is_huffman {
            return Authority::try_from(self.bytes).is_ok();
        }
        let mut decoded = Vec::with_capacity(2 * self.bytes.len());
        httlib_huffman::decode(self.bytes, &mut decoded, DecoderSpeed::FourBits).is_ok()
            && Authority::try_from(decoded).is_ok()
    }
}

/// Removes an HPACK integer from the front of `block`. `mask` selects the bits of the first byte that belong
/// to the integer. Like h2, this function accepts at most five bytes.
fn take_integer(block: &mut &[u8], mask: u8) -> Option<u32> {
    let mut value = u32::from(block.split_off_first()? & mask);
    if value < u32::from(mask) {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = block.split_off_first()?;
        value += u32::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Appends `value` as an HPACK integer. `mask` selects the bits of the first byte that belong to the integer,
/// and `kind` supplies that byte's other bits.
pub(super) fn put_integer(output: &mut Vec<u8>, kind: u8, mask: u8, value: u32) {
    let low_byte = |value: u32| value.to_le_bytes()[0];
    let Some(mut rest) = value.checked_sub(u32::from(mask)) else {
        return output.push(kind | low_byte(value));
    };
    output.push(kind | mask);
    while rest >= 0x80 {
        output.push(0x80 | low_byte(rest));
        rest >>= 7;
    }
    output.push(low_byte(rest));
}
