//! Reads backups of format 1. Releases 0.1.0 and 0.1.1 both used that format number, but with different
//! layouts of a row.
//!
//! ```text
//! 0.1.0:  key length | key | created | changed | version | lease |           value length | value
//! 0.1.1:  key length | key | created | changed | version | lease | lease TTL | value length | value
//! ```
//!
//! Lengths have 4 bytes and the other numbers 8. Format 2 has the layout of 0.1.1.
//!
//! # Invariants
//! - Rows that parse in the newer layout are never converted, so a backup of 0.1.1 is never misread.
//! - A chunk of 0.1.0 whose first row has lease 0 never parses in the newer layout. That layout demands a TTL
//!   of eight zero bytes after lease 0. In 0.1.0, those bytes would be an empty value followed by an empty
//!   key, and no key is empty.
//! - 0.1.0 had no leases, and only its iroh client could store a lease other than 0.

use super::blocks;

/// The backup format number that releases 0.1.0 and 0.1.1 both wrote.
pub(crate) const VERSION: u32 = 1;

/// The bytes of a row's creation revision, modification revision and version. These fields are the same in
/// both layouts.
const HISTORY_BYTES: usize = 3 * size_of::<u64>();

/// The lease ID and the TTL of a key without a lease, which are both 0.
const NO_LEASE: [u8; 2 * size_of::<u64>()] = [0; 16];

/// Whether the rows of a chunk have the layout of 0.1.0.
pub fn is_old_chunk(rows: &[u8]) -> bool {
    !fits(rows, take_new_row) && fits(rows, take_old_row)
}

/// Converts backup rows from the layout of release 0.1.0 to the current layout. Returns `None` if the rows
/// are truncated or have an empty key.
///
/// Each row's lease is set to 0. The lease field had no effect in 0.1.0, so the key did not expire, and with
/// lease 0 it still does not.
pub(crate) fn convert(mut rows: &[u8]) -> Option<Vec<u8>> {
    let mut converted = Vec::with_capacity(rows.len());
    while !rows.is_empty() {
        let OldRow { key, history, value } = take_old_row(&mut rows)?;
        blocks::push_bytes(&mut converted, key);
        converted.extend_from_slice(history);
        converted.extend_from_slice(&NO_LEASE);
        blocks::push_bytes(&mut converted, value);
    }
    Some(converted)
}

struct OldRow<'c> {
    key: &'c [u8],
    history: &'c [u8],
    value: &'c [u8],
}

/// Whether `take_row`, the parser of one row layout, can parse all of `rows` without leftover bytes.
fn fits<'c, R>(mut rows: &'c [u8], take_row: impl Fn(&mut &'c [u8]) -> Option<R>) -> bool {
    while !rows.is_empty() {
        if take_row(&mut rows).is_none() {
            return false;
        }
    }
    true
}

fn take_old_row<'c>(rest: &mut &'c [u8]) -> Option<OldRow<'c>> {
    let key = blocks::take_bytes(rest).ok().filter(|key| !key.is_empty())?;
    let history = rest.split_off(..HISTORY_BYTES)?;
    let _lease = take_number(rest)?;
    Some(OldRow { key, history, value: blocks::take_bytes(rest).ok()? })
}

fn take_new_row(rest: &mut &[u8]) -> Option<()> {
    blocks::take_bytes(rest).ok()?;
    rest.split_off(..HISTORY_BYTES)?;
    let (lease, ttl_s) = (take_number(rest)?, take_number(rest)?);
    blocks::take_bytes(rest).ok()?;
    ((lease == 0) == (ttl_s == 0)).then_some(())
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let (number, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(u64::from_le_bytes(*number))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A row with these numbers between its version and its value.
    fn row(key: &[u8], lease: &[u64], value: &[u8]) -> Vec<u8> {
        let mut row = Vec::new();
        blocks::push_bytes(&mut row, key);
        row.extend([2, 3, 1].iter().chain(lease).flat_map(|number| number.to_le_bytes()));
        blocks::push_bytes(&mut row, value);
        row
    }

    #[test]
    fn a_row_of_0_1_1_that_also_parses_in_the_old_layout_keeps_its_lease() {
        // The old layout reads the TTL as the length of a value that ends with the row.
        let rows = row(b"k", &[7, 60], &[b'v'; 52]);
        assert!(fits(&rows, take_old_row));
        assert!(!is_old_chunk(&rows));
    }

    #[test]
    fn a_row_of_0_1_0_that_also_parses_in_the_new_layout_keeps_its_value() {
        // The new layout reads the first eight bytes of the value as the end of the TTL and a length.
        let value = b"\0\0\0\0\x03\0\0\0abc";
        let rows = row(b"k", &[0], value);
        assert!(is_old_chunk(&rows));
        assert_eq!(convert(&rows), Some(row(b"k", &[0, 0], value)));
    }

    #[test]
    fn a_lease_of_0_1_0_does_not_make_a_key_expire() {
        let rows = row(b"k", &[7], b"v");
        assert!(is_old_chunk(&rows));
        assert_eq!(convert(&rows), Some(row(b"k", &[0, 0], b"v")));
    }

    /// Bytes that look like small lengths, so that the wrong layout often parses.
    fn bytes(length: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![8 => Just(0), 2 => 0..16_u8], length)
    }

    proptest! {
        #[test]
        fn each_layout_is_recognized(rows in vec((bytes(1..4), 0..20_u64, bytes(0..14)), 1..4)) {
            let (mut old, mut converted, mut leased) = (Vec::new(), Vec::new(), Vec::new());
            for (key, ttl_s, value) in &rows {
                old.extend(row(key, &[0], value));
                converted.extend(row(key, &[0, 0], value));
                leased.extend(row(key, &[*ttl_s, *ttl_s], value));
            }
            prop_assert!(is_old_chunk(&old));
            prop_assert!(!is_old_chunk(&converted) && !is_old_chunk(&leased));
            prop_assert_eq!(convert(&old), Some(converted));
        }
    }
}
