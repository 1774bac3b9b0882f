//! Whether the rows of a table can be counted.

use super::*;

#[test]
fn rows_are_not_counted_over_several_states() {
    let mut scrub = TableScrub::begin(Table::Keys);
    scrub.see(None);
    scrub.see(None);
    assert!(matches!(scrub.state, Seen::One(None)));
    let id = openraft::testing::log_id::<crate::types::TypeConfig>(1, aspen_model::NodeId(1), 1);
    for applied in [Some(id), Some(id), None] {
        scrub.see(applied);
        assert!(matches!(scrub.state, Seen::Several));
    }
}
