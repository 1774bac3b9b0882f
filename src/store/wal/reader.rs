//! Reads the log: the newest entries from memory, and older entries from disk.
//!
//! # Invariants
//!
//! A read for replication or for the state machine returns at most `MemorySizes::log_batch_bytes`, but at
//! least one entry. The checksum of each record that is read from disk is verified.

use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use openraft::OptionalSend;
use openraft::storage::RaftLogReader;

use super::view::{LogError, half_open};
use super::{Shared, index};
use crate::files::corruption::{FaultLocation, StorageFault};
use crate::metadata::rollback::DurablePosition;
use crate::runtime;
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// What the log has at an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// The log has an entry with this ID at the index. This variant is also used for the last purged entry,
    /// whose ID is still known.
    Entry(LogId),
    /// The entry at the index was purged, and so were later ones. The value is the ID of the last purged
    /// entry.
    Before(LogId),
    /// The log ends before the index.
    Beyond,
}

/// A reader of the log. It is cheap to clone, and sees new entries as soon as the call that appends them
/// returns.
#[derive(Clone, Debug)]
pub struct DiskLogReader {
    shared: Arc<Shared>,
}

impl DiskLogReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns the ID of the last committed entry and the newest vote, both as they are stored on disk.
    pub fn reached(&self) -> DurablePosition {
        let state = self.shared.lock();
        DurablePosition { log: state.view.saved_committed, vote: state.view.vote }
    }

    /// Returns the ID of the log's last entry, whether or not it is committed, together with the vote.
    pub fn end(&self) -> DurablePosition {
        let state = self.shared.lock();
        DurablePosition { log: state.view.last().max(state.view.saved_committed), vote: state.view.vote }
    }

    /// The ID of the last entry that is known to be committed. This is the value in memory, which may be
    /// ahead of the committed ID on disk.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.shared.lock().view.committed
    }

    /// The ID of the last entry, or of the last purged entry if the log is empty.
    pub fn last(&self) -> Option<LogId> {
        self.shared.lock().view.last()
    }

    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.shared.lock().view.purged().map(|purged| purged.index)
    }

    /// How often the log was truncated since it was opened.
    pub(crate) fn truncations(&self) -> u64 {
        self.shared.lock().view.truncations()
    }

    pub(crate) async fn slot(&self, index: u64) -> Result<Slot, LogError> {
        if let Some(entry) = self.read(index..index.saturating_add(1), 0).await?.first() {
            return Ok(Slot::Entry(entry.log_id));
        }
        Ok(match self.shared.lock().view.purged() {
            Some(purged) if purged.index == index => Slot::Entry(purged),
            Some(purged) if purged.index > index => Slot::Before(purged),
            _ => Slot::Beyond,
        })
    }

    /// Returns the first entries in `range` that the log holds, up to `max_bytes` in total. The first entry
    /// is returned even if it is larger. A read with a size limit may stop early, so the caller must read
    /// again for the rest.
    pub(crate) async fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, LogError> {
        let (on_disk, tail) = {
            let state = self.shared.lock();
            state.check()?;
            let range = state.view.clamp(&range);
            let seam = state.view.tail_first().clamp(range.start, range.end);
            let on_disk = state.catalog.locations(&(range.start..seam), max_bytes);
            // If the read has a size limit and begins on disk, it returns only entries from disk. The
            // caller's next read gets the newer entries, which are in memory.
            let with_tail = on_disk.is_empty() || max_bytes == usize::MAX;
            let tail =
                if with_tail { state.view.read_tail(&(seam..range.end), max_bytes) } else { Vec::new() };
            (on_disk, tail)
        };
        if on_disk.is_empty() {
            return Ok(tail);
        }
        // These entries stay readable even if they are purged meanwhile, because `on_disk` holds their
        // segments, and a segment's file is not reused while a reader holds it.
        let read = runtime::blocking(move || index::read(&on_disk)).await;
        let read = read
            .map_err(|error| StorageFault::of_io(&self.shared.path, FaultLocation::File, &error))
            .flatten();
        let mut entries = read.map_err(|damage| {
            self.shared.alarm.raise(damage.clone());
            LogError::Disk(damage)
        })?;
        entries.extend(tail);
        Ok(entries)
    }
}

impl RaftLogReader<TypeConfig> for DiskLogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read(half_open(&range), usize::MAX).await?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let state = self.shared.lock();
        state.check()?;
        Ok(state.view.vote)
    }

    /// Reads a limited batch of entries for replication. Fails if the range begins with purged entries,
    /// because a follower would otherwise get entries that do not continue its log.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let max_bytes = self.shared.lock().memory.log_batch_bytes;
        let entries = self.read(start..end, max_bytes).await?;
        // The check for purged entries comes after the read, because a purge may run during the read. If the
        // purge removed the whole range, no entry was read, so the log's current first index is used.
        let first = match entries.first() {
            Some(entry) => entry.log_id.index,
            None => self.shared.lock().view.indexes().start,
        };
        if start < end && start < first {
            return Err(LogError::Purged { index: start, first }.into());
        }
        Ok(entries)
    }
}
