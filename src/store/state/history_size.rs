//! Measures the history: what a compaction would free, and what is left to purge after one.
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

/// Changes that one measurement reads. It takes a few milliseconds.
const MEASURE_MAX_COUNT: usize = 1_000;

/// Bytes after which one measurement ends. It is also the precision of a limit on the history's size.
const MEASURE_MAX_BYTES: u64 = 1024 * 1024;

/// The most bytes of compacted history that one batch of purge steps may read. Writes wait while these bytes are read.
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

    /// Whether more than `steps` purge steps are left, and their rows are small enough to be purged together.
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

/// Whether more than `count` changes wait for the purge, and the first `count` fit into [`PURGE_TOGETHER_MAX_BYTES`].
fn has_small_unpurged(tables: &Tables, count: usize) -> Result<bool, StateError> {
    let compacted = Head::load(tables)?.revisions.compacted;
    let purged = head::load_purged(tables)?;
    let end = HistoryCursor::after(compacted).0;
    // A finished purge stops in front of the compacted revision, whose deletions stay until the next compaction.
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
