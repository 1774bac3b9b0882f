//! Rows that a scan meets in the wrong order, and rows that nobody finds by their key.

use super::*;
use crate::mvcc::encoding::encode_checksummed;
use crate::mvcc::tables::TableWriter;

#[test]
fn a_page_in_the_wrong_place_is_noticed_by_the_order_of_its_rows() {
    let mut order = RowOrder::begin(Table::Keys);
    for key in [b"a", b"b", b"d"] {
        order.next(key).unwrap();
    }
    for key in [b"d", b"c"] {
        let error = order.next(key).unwrap_err().to_string();
        assert!(error.contains("it is out of order after key"), "{error}");
    }
}

#[test]
fn a_row_that_a_look_up_does_not_find_is_damage() {
    let (mut tables, deleted) = (TableWriter::default(), ChangeId { revision: Revision(1), sub: 0 });
    let row = encode_checksummed(Table::Tombstones, b"key", &deleted, b"");
    let head =
        Head { revisions: Revisions { current: Revision(2), compacted: Revision(2) }, ..Head::default() };
    let error = check_row(&tables, &head, Table::Tombstones, b"key", &row).unwrap_err().to_string();
    assert!(error.contains("a lookup by its key does not"), "{error}");
    tables.put(Table::Tombstones, b"key", row.clone());
    check_row(&tables, &head, Table::Tombstones, b"key", &row).unwrap();
}
