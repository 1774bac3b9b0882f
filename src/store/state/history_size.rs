//! Measures the history of keys: how many bytes a compaction would free, and how much compacted history still
//! waits to be purged (deleted from the tables).
//!
//! # Invariants
//! Each call reads a bounded number of rows and bytes, so that it holds no old view of the state open for
//! long.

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

/// One call of `measure_history` stops once it has read this many bytes, or has found this many bytes that a
/// compaction would free. A size limit on the history is checked with those calls, so it is only accurate to
/// about this many bytes.
const MEASURE_MAX_BYTES: u64 = 1024 * 1024;

/// The most bytes of history that one batch of purge steps may read. Purging deletes compacted history in
/// steps, and several steps can be applied as one batch. The batch is limited because writes wait while it
/// runs.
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
    /// Measures how many bytes compacting a part of the history would free. It reads a limited number of
    /// changes after `from`, and none after the revision `up_to`. Returns the position where it stopped, and
    /// the bytes that compacting up to there would free.
    ///
    /// # Errors
    ///
    /// If the state cannot be read.
    pub async fn measure_history(
        &self,
        from: HistoryCursor,
        up_to: Revision,
    ) -> Result<(HistoryCursor, u64), StateError> {
        self.state.read_on_pool(ReadPriority::Last, move |tables, _| measure(tables, from, up_to)).await
    }

    /// Runs one step of `scan`, and returns the updated scan. The scan adds up the sizes of the keys under a
    /// prefix, including their old versions.
    ///
    /// # Errors
    ///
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

    /// Whether it is worth running `steps` purge steps as one batch. A purge step deletes some compacted
    /// history. Two conditions must hold: more than `steps` steps of work remain, and the rows of the next
    /// `steps` steps fit into `PURGE_TOGETHER_MAX_BYTES`.
    ///
    /// # Errors
    ///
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
            // Compacting a deletion frees two rows: the change's own row, and the key's tombstone, which has
            // about the same size.
            freed_bytes += 2 * (ChangeId::KEY_BYTES + sealed.len()) as u64;
        }
        if count == MEASURE_MAX_COUNT || read_bytes.max(freed_bytes) >= MEASURE_MAX_BYTES {
            return Ok((HistoryCursor(ChangeId::from_key(&key)?), freed_bytes));
        }
    }
    Ok((end, freed_bytes))
}

/// Whether more than `count` compacted changes still wait to be purged from the tables, and the first `count`
/// of them fit into [`PURGE_TOGETHER_MAX_BYTES`].
fn has_small_unpurged(tables: &Tables, count: usize) -> Result<bool, StateError> {
    let compacted = Head::load(tables)?.revisions.compacted;
    let purged = head::load_purged(tables)?;
    let end = HistoryCursor::after(compacted).0;
    // A completed purge records its position just before the compacted revision, not after it. That is
    // because the deletions of that revision are kept until the next compaction.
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
