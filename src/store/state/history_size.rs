//! Measures the history of keys: how many bytes a compaction would free, and how much compacted history still waits to be purged
//! (deleted from the tables).
//!
//! # Invariants
//! Each call reads a bounded number of rows and bytes, so that it holds no old view of the state open for long.

use std::ops::Bound;

use aspen_model::Revision;

use super::StateReader;
use super::store::ReadPriority;
use crate::apply::COMPACT_STEP_MAX_RECORDS;
use crate::mvcc::encoding::{self, ChangeHeader, ChangeId, Previous};
use crate::mvcc::error::StateError;
use crate::mvcc::head::{self, Head};
use crate::mvcc::listing::sizes::SizeScan;
use crate::mvcc::table::Table;
use crate::mvcc::tables::Tables;

/// The most changes that one call of `measure_history` reads, which takes a few milliseconds.
const MEASURE_MAX_COUNT: usize = 1_000;

/// One call of `measure_history` ends once it has read this many bytes, or found this many that a compaction would free. A limit
/// on the history's size is therefore only enforced to this precision.
const MEASURE_MAX_BYTES: u64 = 1024 * 1024;

/// Compacted history is deleted in steps, several of which can be applied as one batch. This is the most bytes of history that
/// such a batch may read, because writes wait meanwhile.
const PURGE_TOGETHER_MAX_BYTES: usize = 16 * 1024 * 1024;

/// A position between two changes of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryCursor(ChangeId);

impl HistoryCursor {
    /// The position after all changes of a revision.
    pub fn after(revision: Revision) -> Self {
        Self(ChangeId { revision, sub: u32::MAX })
    }

    /// The revision of the last change before this position.
    pub fn revision(self) -> Revision {
        self.0.revision
    }
}

impl StateReader {
    /// Reads some changes after `from`, at most up to a revision. Returns where it stopped, and the bytes that a
    /// compaction of those changes would free.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn measure_history(
        &self,
        from: HistoryCursor,
        up_to: Revision,
    ) -> Result<(HistoryCursor, u64), StateError> {
        self.state.read_on_pool(ReadPriority::Last, move |tables, _| measure(tables, from, up_to)).await
    }

    /// Continues a scan that adds up the sizes of a prefix's keys and of their history, and returns the scan after one step.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn measure_sizes(&self, scan: SizeScan) -> Result<SizeScan, StateError> {
        self.state.read_on_pool(ReadPriority::Last, move |tables, _| scan.step(tables)).await
    }

    /// Whether this node has deleted all compacted history.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn is_purged(&self) -> Result<bool, StateError> {
        self.state.read_on_pool(ReadPriority::Last, |tables, _| Ok(!has_small_unpurged(tables, 0)?)).await
    }

    /// Whether deleting the remaining compacted history takes more than `steps` steps, and the rows of the next `steps` steps
    /// are small enough to be deleted in one batch.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn has_purge_backlog(&self, steps: usize) -> Result<bool, StateError> {
        let count = steps * COMPACT_STEP_MAX_RECORDS;
        self.state.read_on_pool(ReadPriority::Last, move |tables, _| has_small_unpurged(tables, count)).await
    }
}

fn measure(
    tables: &Tables,
    from: HistoryCursor,
    up_to: Revision,
) -> Result<(HistoryCursor, u64), StateError> {
    let end = HistoryCursor::after(up_to);
    if from >= end {
        return Ok((from, 0));
    }
    let (first, last) = (from.0.to_key(), end.0.to_key());
    let (mut read_bytes, mut freed_bytes) = (0, 0);
    for (count, row) in
        (1..).zip(tables.rows(Table::Changes, (Bound::Excluded(&first), Bound::Included(&last)))?)
    {
        let (key, sealed) = row?;
        let (changed, _): (ChangeHeader<'_>, _) = encoding::verify_and_decode(Table::Changes, &key, &sealed)?;
        read_bytes += sealed.len() as u64;
        if let Previous::Put(superseded) = changed.previous {
            let superseded = tables.get(Table::Changes, &superseded.to_key())?;
            freed_bytes += superseded.map_or(0, |row| ChangeId::KEY_BYTES + row.len()) as u64;
        }
        if changed.live.is_none() {
            // A deletion has a row of its own, and a tombstone of about the same size.
            freed_bytes += 2 * (ChangeId::KEY_BYTES + sealed.len()) as u64;
        }
        if count == MEASURE_MAX_COUNT || read_bytes.max(freed_bytes) >= MEASURE_MAX_BYTES {
            return Ok((HistoryCursor(ChangeId::from_key(&key)?), freed_bytes));
        }
    }
    Ok((end, freed_bytes))
}

/// Whether more than `count` compacted changes still wait to be purged from the tables, and the first `count` of them fit into
/// [`PURGE_TOGETHER_MAX_BYTES`].
fn has_small_unpurged(tables: &Tables, count: usize) -> Result<bool, StateError> {
    let compacted = Head::load(tables)?.revisions.compacted;
    let purged = head::load_purged(tables)?;
    let end = HistoryCursor::after(compacted).0;
    // When compacted history is completely purged, the recorded position is just before the compacted revision, not after it.
    // That revision's deletions are kept until the next compaction.
    let finished = HistoryCursor::after(Revision(compacted.0.saturating_sub(1))).0;
    if purged.is_some_and(|purged| purged == finished || purged >= end) {
        return Ok(false);
    }
    let (purged, last) = (purged.map(ChangeId::to_key), end.to_key());
    let from = purged.as_ref().map_or(Bound::Unbounded, |purged| Bound::Excluded(&purged[..]));
    let mut bytes = 0;
    for (seen, row) in tables.rows(Table::Changes, (from, Bound::Included(&last)))?.enumerate() {
        bytes += row?.1.len();
        if seen == count || bytes > PURGE_TOGETHER_MAX_BYTES {
            return Ok(seen == count);
        }
    }
    Ok(false)
}
