//! Stores rows that are a little longer than a page in two parts, to save disk space.
//!
//! redb gives a long row a page of its own, whose size is a power of two, so a value of 4 KiB would take 8
//! KiB. Such a row is therefore split. Its first part, called the body, exactly fills a page of a second
//! table. The rest stays in the row's own table, prefixed with `MARKER`, and shares a page with other rows.
//! Only rows of `Table::Changes` and `Table::StagedChanges` are split.
//!
//! # Invariants
//!
//! A row has a body if and only if its stored bytes begin with the marker. Code above the tables on disk sees
//! only complete rows.

use bytes::{Bytes, BytesMut};

use crate::mvcc::encoding::ChangeId;
use crate::mvcc::table::Table;

/// The prefix that marks a stored row as split: the row's first part is in a second table. No ordinary
/// checksummed row begins with these bytes, because they are not a valid postcard length. Must stay stable.
const MARKER: [u8; 16] = [0xff; 16];

/// The size of the smallest redb page.
const PAGE_BYTES: usize = 4096;

/// The bytes that a redb page with a single row needs in addition to the row's value: the page header, two
/// lengths and the key.
const PAGE_OVERHEAD_BYTES: usize = 12 + ChangeId::KEY_BYTES;

/// The name of the companion table that holds the first parts (bodies) of `table`'s long rows. Returns `None`
/// if `table` never splits its rows. The names must stay stable.
pub(super) const fn bodies_of(table: Table) -> Option<&'static str> {
    match table {
        Table::Changes => Some("change_bodies"),
        Table::StagedChanges => Some("staged_change_bodies"),
        _ => None,
    }
}

/// Splits a long row into a first part that exactly fills a page, and the rest prefixed with `MARKER`. A row
/// is split if that saves space, or if it happens to begin with `MARKER`. Otherwise this returns `None`.
pub(super) fn split(row: &[u8]) -> Option<(&[u8], Vec<u8>)> {
    let page_bytes = (row.len() + PAGE_OVERHEAD_BYTES).next_power_of_two() / 2;
    let body_bytes = page_bytes.saturating_sub(PAGE_OVERHEAD_BYTES);
    let (body, rest) = row.split_at(body_bytes);
    let saves = page_bytes >= PAGE_BYTES && MARKER.len() + rest.len() + PAGE_OVERHEAD_BYTES <= page_bytes / 2;
    (saves || rest_of(row).is_some()).then(|| (body, [&MARKER, rest].concat()))
}

/// The second part of a row that is stored in two parts, or `None` if `stored` is a complete row.
pub(super) fn rest_of(stored: &[u8]) -> Option<&[u8]> {
    stored.strip_prefix(&MARKER)
}

/// Joins the two parts of a row in `buffer`, and returns the complete row. If the row previously joined in
/// `buffer` has been dropped, its memory is reused.
pub(super) fn join(buffer: &mut BytesMut, body: &[u8], rest: &[u8]) -> Bytes {
    buffer.reserve(body.len() + rest.len());
    buffer.extend_from_slice(body);
    buffer.extend_from_slice(rest);
    buffer.split().freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_split_if_its_rest_takes_at_most_half_of_the_page_of_its_body() {
        let body_bytes = |bytes| split(&vec![1; bytes]).map(|(body, _)| body.len());
        assert_eq!([0, 3_000, 4_072, 6_081, 8_168].map(body_bytes), [None; 5]);
        assert_eq!([4_073, 6_080, 8_169, 70_000].map(body_bytes), [4_072, 4_072, 8_168, 65_512].map(Some));
    }

    #[test]
    fn a_joined_row_reuses_the_memory_of_a_dropped_one_only() {
        let mut buffer = BytesMut::new();
        let dropped = join(&mut buffer, &[1; 4_000], &[1; 100]).as_ptr();
        let kept = join(&mut buffer, &[2; 4_000], &[2; 50]);
        assert_eq!(join(&mut buffer, &[3; 4_000], &[3; 10]), vec![3; 4_010]);
        assert_eq!((kept.as_ptr(), &kept[..]), (dropped, &[2; 4_050][..]));
    }

    #[test]
    fn the_parts_join_to_the_row_even_if_it_begins_like_the_marker() {
        for row in [(0..5_000_u32).map(|at| at.to_le_bytes()[0]).collect(), MARKER.to_vec()] {
            let (body, stored) = split(&row).unwrap();
            assert_eq!(join(&mut BytesMut::new(), body, rest_of(&stored).unwrap()), row);
        }
    }
}
