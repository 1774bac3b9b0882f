//! Compaction by the rules of release 0.1.0.
//!
//! That release had one undo record for each change, which held the key's previous state. A compaction
//! dropped the oldest records, a bounded number at a time. The revision of the last dropped record became the
//! oldest readable revision.
//!
//! # Invariants
//! - The state's purge position marks the last purged change. The changes after it are exactly those that
//!   would still have an undo record in release 0.1.0.
//! - A purged change keeps its row only if it set a key. That row has no link to the key's previous change.

use std::ops::Bound;

use aspen_model::{KvError, Revision};

use super::command::WriteReply;
use crate::apply::{Applier, Failure};
use crate::mvcc::encoding::{self, ChangeHeader, ChangeId, Previous};
use crate::mvcc::error::StateError;
use crate::mvcc::head;
use crate::mvcc::table::Table;
use crate::mvcc::tables::Tables;

/// The most changes that one compaction command of release 0.1.0 purges from the history.
const STEP_MAX_RECORDS: usize = 1_000;

/// Does one step of a compaction. The reply says whether the compaction is complete.
pub(crate) fn compact(applier: &mut Applier<'_>, requested: Revision) -> Result<WriteReply, Failure> {
    let current = applier.head.revisions.current;
    if requested > current {
        return Err(KvError::FutureRevision { requested, current }.into());
    }
    let mut changes = oldest(applier.tables, STEP_MAX_RECORDS + 1)?;
    let count = changes.partition_point(|change| change.revision <= requested).min(STEP_MAX_RECORDS);
    let next = changes.get(count).copied();
    changes.truncate(count);
    for change in &changes {
        forget(applier, *change)?;
    }
    let is_complete = next.is_none_or(|next| next.revision > requested);
    let reached = changes.last().filter(|_| !is_complete).map_or(requested, |last| last.revision);
    let compacted = applier.head.revisions.compacted.max(reached);
    applier.head.revisions.compacted = compacted;
    if let Some(purged) = purge_position(compacted, next) {
        head::store_purged(applier.tables, purged);
    }
    Ok(WriteReply::at(current, is_complete))
}

/// Purges all changes from the history. The caller must have raised the compacted revision above all of them.
pub(crate) fn forget_all(applier: &mut Applier<'_>) -> Result<(), StateError> {
    for change in oldest(applier.tables, usize::MAX)? {
        forget(applier, change)?;
    }
    head::store_purged(
        applier.tables,
        ChangeId { revision: applier.head.revisions.compacted, sub: u32::MAX },
    );
    Ok(())
}

/// Computes the purge position, which is the ID of the last change that counts as purged. `oldest` is the
/// first change that is still in the history. If `oldest` belongs to the revision `compacted`, the position
/// is just before `oldest`. Otherwise, it is at the end of the revision `compacted`. Returns `None` if
/// nothing is compacted.
pub(crate) fn purge_position(compacted: Revision, oldest: Option<ChangeId>) -> Option<ChangeId> {
    let inside = oldest.filter(|oldest| oldest.revision == compacted);
    let sub = inside.map_or(u32::MAX, |oldest| oldest.sub.saturating_sub(1));
    (compacted > Revision(0)).then_some(ChangeId { revision: compacted, sub })
}

/// The first `max_count` changes that are not purged yet.
fn oldest(tables: &Tables, max_count: usize) -> Result<Vec<ChangeId>, StateError> {
    let purged = head::load_purged(tables)?.map(ChangeId::to_key);
    let from = purged.as_ref().map_or(Bound::Unbounded, |purged| Bound::Excluded(&purged[..]));
    let rows = tables.rows(Table::Changes, (from, Bound::Unbounded))?;
    rows.take(max_count).map(|row| ChangeId::from_key(&row?.0)).collect()
}

/// Purges one change. It removes the row of the value that the change replaced, and the change's link to that
/// row. If the change is a deletion, its own row is removed too.
fn forget(applier: &mut Applier<'_>, change: ChangeId) -> Result<(), StateError> {
    let row = change.to_key();
    let sealed = applier.tables.get(Table::Changes, &row)?.expect("only a later change removes this one");
    let (changed, value): (ChangeHeader<'_>, _) = encoding::verify_and_decode(Table::Changes, &row, &sealed)?;
    if let Previous::Put(superseded) = changed.previous {
        applier.tables.remove(Table::Changes, &superseded.to_key());
    }
    if changed.live.is_none() {
        applier.tables.remove(Table::Changes, &row);
        applier.drop_tombstone(changed.key, change)?;
    } else if changed.previous != Previous::None {
        let first = ChangeHeader { previous: Previous::None, ..changed };
        applier.tables.put(
            Table::Changes,
            &row,
            encoding::encode_checksummed(Table::Changes, &row, &first, value),
        );
    }
    Ok(())
}
