//! The in-memory view of the log, which is what its callers see: the range of indexes, the vote, and the
//! newest entries.
//!
//! A call changes the view at once, and the change is written to disk later. A vote, however, enters the view
//! only once it is on disk. The disk may still hold entries that were just truncated or purged. Every read is
//! therefore limited to the view's range of indexes.
//!
//! # Invariants
//!
//! The log holds the indexes `first..next` without a hole. The entries at the end of that range, called the
//! tail, are kept in memory. The tail includes every entry that is not on disk yet. Its oldest entries are
//! evicted from memory only after they are on disk.

use std::collections::VecDeque;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use openraft::EntryPayload;

use crate::files::corruption::StorageFault;
use crate::types::{Entry, LogId, Vote};

/// A tail of at most this size keeps its checkpointed entries, for followers that are a round trip behind.
const CHECKPOINTED_TAIL_MAX_BYTES: usize = if cfg!(test) { 0 } else { 1024 * 1024 };

/// Why a call to the log failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogError {
    /// An append would leave a gap, or overwrite an entry.
    #[error("cannot append entry {index}: the log's next index is {next}, and the log must have no gaps")]
    Gap {
        /// The index of the refused entry.
        index: u64,
        /// The index that the entry should have had.
        next: u64,
    },
    /// A truncation would remove a committed entry.
    #[error("cannot truncate the log at {next}: entry {committed} is committed")]
    TruncatesCommitted {
        /// The first index that would be removed.
        next: u64,
        /// The last committed index.
        committed: u64,
    },
    /// A purge would reach beyond both the end of the log and the state's last durable checkpoint.
    #[error(
        "cannot purge the log up to {index}: it ends before {next}, and the last checkpoint covers {}",
        durable.map_or("nothing".to_owned(), |index| index.to_string())
    )]
    PurgesUnsavedState {
        /// The last index that would be removed.
        index: u64,
        /// The index after the log's last entry.
        next: u64,
        /// The index of the last entry that the state's durable checkpoint includes.
        durable: Option<u64>,
    },
    /// The requested entries have been purged.
    #[error("entry {index} was purged from the log, which starts at {first}")]
    Purged {
        /// The first requested index.
        index: u64,
        /// The first index in the log.
        first: u64,
    },
    /// An entry is unreadable or corrupt.
    #[error(transparent)]
    Disk(#[from] StorageFault),
    /// An earlier write failed. Since then it is unknown what is on disk, so nothing is written any more.
    #[error(
        "the log accepts no more writes after a failed one: {0}. Fix the storage problem, then restart the node"
    )]
    Failed(Arc<str>),
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        Self::other(error)
    }
}

/// Identifies where the log ends after a write. `epoch` is the number of truncations before that write. If
/// the log has been truncated again since, the position is outdated: the same indexes may now hold different
/// entries, which that write did not put on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    epoch: u64,
    /// The index after the last entry.
    pub(crate) next: u64,
}

/// The part of a log that is kept in memory: its range of indexes, its vote, its committed ID and its newest
/// entries.
#[derive(Debug, Default)]
pub(crate) struct LogView {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    /// The ID of the last committed entry, as it is recorded on disk. All entries up to it are on disk as
    /// well.
    pub(crate) saved_committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    first: u64,
    next: u64,
    /// The index after the last entry that is on disk.
    flushed: u64,
    epoch: u64,
    tail: VecDeque<Entry>,
    tail_bytes: usize,
}

impl LogView {
    /// The view of a log that is entirely on disk. `last` is the ID of the last entry, or of the last purged
    /// entry.
    pub(crate) fn on_disk(purged: Option<LogId>, last: Option<LogId>) -> Self {
        let next = count(last);
        Self { purged, last, first: count(purged), next, flushed: next, ..Self::default() }
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// The ID of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.last
    }

    /// The range of indexes of the entries that the log holds.
    pub(crate) fn indexes(&self) -> Range<u64> {
        self.first..self.next
    }

    pub(crate) fn truncations(&self) -> u64 {
        self.epoch
    }

    pub(crate) fn position(&self) -> Position {
        Position { epoch: self.epoch, next: self.next }
    }

    /// The position of the log when `index` was its last entry.
    pub(crate) fn position_at(&self, index: u64) -> Position {
        assert!(index < self.next, "the view holds the entry");
        Position { epoch: self.epoch, next: index + 1 }
    }

    /// The index of the first entry that is kept in memory. Earlier entries must be read from disk.
    pub(crate) fn tail_first(&self) -> u64 {
        self.next - self.tail.len() as u64
    }

    /// The approximate bytes of the entries that are kept in memory.
    #[cfg(test)]
    pub(crate) fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// The part of a range that the log holds.
    pub(crate) fn clamp(&self, range: &Range<u64>) -> Range<u64> {
        let start = range.start.max(self.first);
        start..range.end.min(self.next).max(start)
    }

    /// The entries in `range` that are kept in memory, as many as fit into `max_bytes`, but at least one.
    pub(crate) fn read_tail(&self, range: &Range<u64>, max_bytes: usize) -> Vec<Entry> {
        let skip = range.start.saturating_sub(self.tail_first());
        let wanted = range.end.saturating_sub(range.start.max(self.tail_first()));
        let (skip, wanted) = (in_memory(skip), in_memory(wanted));
        let mut bytes = 0;
        let fits = |(n, entry): &(usize, &Entry)| {
            bytes += entry_bytes(entry);
            *n == 0 || bytes <= max_bytes
        };
        self.tail
            .iter()
            .skip(skip)
            .take(wanted)
            .enumerate()
            .take_while(fits)
            .map(|(_, entry)| entry.clone())
            .collect()
    }

    /// Adds entries to the end.
    pub(crate) fn append(&mut self, entries: &[Entry]) -> Result<(), LogError> {
        let Some(start) = entries.first().map(|entry| entry.log_id.index) else { return Ok(()) };
        // Only a log that never held an entry may begin at any index. A truncated log has held entries, even
        // if it is empty now.
        let untouched = self.first == self.next && self.purged.is_none() && self.epoch == 0;
        let mut next = if untouched { start } else { self.next };
        for entry in entries {
            let index = entry.log_id.index;
            if index != next {
                return Err(LogError::Gap { index, next });
            }
            next += 1;
        }
        if untouched {
            self.first = start;
            self.flushed = start;
        }
        self.next = next;
        self.last = entries.last().map(|entry| entry.log_id);
        self.tail_bytes += entries.iter().map(entry_bytes).sum::<usize>();
        self.tail.extend(entries.iter().cloned());
        self.check_tail();
        Ok(())
    }

    /// Removes the entries after `last`. Returns whether there were any.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) -> Result<bool, LogError> {
        let next = count(last).max(self.first);
        if next >= self.next {
            return Ok(false);
        }
        if let Some(committed) = self.committed.filter(|committed| committed.index >= next) {
            return Err(LogError::TruncatesCommitted { next, committed: committed.index });
        }
        while self.next > next {
            if let Some(entry) = self.tail.pop_back() {
                self.tail_bytes -= entry_bytes(&entry);
                self.next -= 1;
            } else {
                self.next = next;
            }
        }
        self.last = if next == self.first { self.purged } else { last };
        self.flushed = self.flushed.min(next);
        self.epoch += 1;
        self.check_tail();
        Ok(true)
    }

    /// Removes the entries up to and including `to`. If `to` lies beyond the log's end, the log becomes
    /// empty, and continues after `to`.
    pub(crate) fn purge(&mut self, to: LogId) {
        assert!(Some(to.index) >= self.purged.map(|id| id.index), "a purge goes forward");
        self.purged = Some(to);
        self.first = self.first.max(to.index + 1);
        if to.index >= self.next {
            self.next = to.index + 1;
            self.last = Some(to);
            self.tail.clear();
            self.tail_bytes = 0;
        } else if to.index + 1 == self.next {
            self.last = Some(to);
        }
        while self.tail_first() < self.first {
            self.drop_front();
        }
        self.check_tail();
    }

    /// Records that the log is on disk up to `position`. Does nothing if the log was truncated after
    /// `position` was taken.
    pub(crate) fn set_flushed(&mut self, position: Position) {
        if position.epoch == self.epoch {
            assert!(position.next <= self.next, "the disk holds no more than the view");
            self.flushed = self.flushed.max(position.next);
        }
    }

    /// Returns the ID of the last committed entry, if that entry lies before `position`. Returns `None`
    /// otherwise, or if the log was truncated after `position` was taken.
    pub(crate) fn committed_within(&self, position: Position) -> Option<LogId> {
        let same_epoch = position.epoch == self.epoch;
        self.committed.filter(|committed| same_epoch && committed.index < position.next)
    }

    /// The index of the last entry that is on disk. A purged entry counts as being on disk, because the
    /// state's checkpoint includes it.
    pub(crate) fn flushed(&self) -> Option<u64> {
        self.flushed.checked_sub(1)
    }

    /// Evicts the oldest entries from memory until at most `max_bytes` are left. Entries up to the index
    /// `checkpointed` go sooner, because only a follower that lags still needs them. Entries that are not on
    /// disk yet stay.
    pub(crate) fn shrink_tail(&mut self, max_bytes: usize, checkpointed: Option<u64>) {
        while (self.tail_bytes > max_bytes
            || (self.tail_bytes > CHECKPOINTED_TAIL_MAX_BYTES && Some(self.tail_first()) <= checkpointed))
            && self.tail_first() < self.flushed
        {
            self.drop_front();
        }
        assert!(self.tail_first() <= self.flushed.max(self.first), "the tail holds every unflushed entry");
    }

    /// A wrong tail would give Raft other entries than it has appended, so this also runs in release builds.
    fn check_tail(&self) {
        #[cfg(madsim)]
        if crate::testing::planted::skips_assertions() {
            return;
        }
        assert!(self.flushed <= self.next, "no entry is flushed beyond the log's end");
        assert!(self.tail_first() <= self.flushed.max(self.first), "every entry is on disk or in the tail");
        assert!(
            self.tail.front().is_none_or(|entry| entry.log_id.index == self.tail_first()),
            "the tail has no hole"
        );
        assert!(
            self.tail.back().is_none_or(|entry| entry.log_id.index + 1 == self.next),
            "the tail ends where the log ends"
        );
    }

    fn drop_front(&mut self) {
        let entry = self.tail.pop_front().expect("the tail has entries below its end");
        self.tail_bytes -= entry_bytes(&entry);
    }
}

/// Bytes that an entry takes in memory, roughly.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    const FLAT_BYTES: usize = 64;
    const NODE_BYTES: usize = 256;
    match &entry.payload {
        EntryPayload::Blank => FLAT_BYTES,
        EntryPayload::Normal(proposal) => FLAT_BYTES + proposal.0.len(),
        EntryPayload::Membership(membership) => FLAT_BYTES + membership.nodes().count() * NODE_BYTES,
    }
}

/// Converts any range of indexes to a half-open range.
pub fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

fn count(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

fn in_memory(entries: u64) -> usize {
    usize::try_from(entries).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use aspen_model::NodeId;
    use openraft::entry::RaftEntry;
    use openraft::testing::log_id;

    use super::*;
    use crate::types::TypeConfig;

    fn id(term: u64, index: u64) -> LogId {
        log_id::<TypeConfig>(term, NodeId(1), index)
    }

    fn blanks(term: u64, range: Range<u64>) -> Vec<Entry> {
        range.map(|index| Entry::new_blank(id(term, index))).collect()
    }

    #[test]
    fn an_append_that_leaves_a_hole_or_overwrites_is_refused() {
        let mut view = LogView::on_disk(None, Some(id(1, 9)));
        assert!(matches!(view.append(&blanks(1, 11..12)), Err(LogError::Gap { index: 11, next: 10 })));
        assert!(matches!(view.append(&blanks(1, 9..11)), Err(LogError::Gap { index: 9, next: 10 })));
        view.append(&blanks(1, 10..12)).unwrap();
        assert_eq!((view.indexes(), view.tail_first()), (0..12, 10));
    }

    #[test]
    fn only_what_is_on_disk_leaves_the_tail() {
        let mut view = LogView::default();
        view.append(&blanks(1, 0..4)).unwrap();
        let first_two = Position { epoch: 0, next: 2 };
        view.set_flushed(first_two);
        view.shrink_tail(usize::MAX, Some(0));
        assert_eq!(view.tail_first(), 1);
        view.shrink_tail(usize::MAX, Some(3));
        assert_eq!(view.tail_first(), 2);
        view.shrink_tail(0, None);
        assert_eq!((view.tail_first(), view.flushed()), (2, Some(1)));
        assert_eq!(view.read_tail(&(2..4), usize::MAX).len(), 2);
        assert_eq!(view.read_tail(&(2..4), 1).len(), 1, "one entry at least");
    }

    #[test]
    fn a_write_from_before_a_truncation_does_not_count_as_flushed() {
        let mut view = LogView::default();
        view.append(&blanks(1, 0..5)).unwrap();
        let before = view.position();
        assert!(view.truncate_after(Some(id(1, 1))).unwrap());
        view.append(&blanks(2, 2..4)).unwrap();
        view.set_flushed(before);
        assert_eq!(view.flushed(), None, "entries 2 and 3 are other ones now");
        view.set_flushed(view.position());
        assert_eq!(view.flushed(), Some(3));
    }

    #[test]
    fn committed_entries_are_not_truncated() {
        let mut view = LogView::on_disk(None, Some(id(1, 9)));
        view.committed = Some(id(1, 5));
        assert!(matches!(view.truncate_after(Some(id(1, 4))), Err(LogError::TruncatesCommitted { .. })));
        assert!(view.truncate_after(Some(id(1, 5))).unwrap());
        assert!(!view.truncate_after(Some(id(1, 7))).unwrap(), "nothing is there to remove");
        assert_eq!(view.last(), Some(id(1, 5)));
    }

    #[test]
    fn a_log_of_which_all_was_removed_goes_on_where_it_began() {
        let mut view = LogView::default();
        view.append(&blanks(1, 0..3)).unwrap();
        assert!(view.truncate_after(None).unwrap());
        assert!(matches!(view.append(&blanks(2, 3..4)), Err(LogError::Gap { index: 3, next: 0 })));
        view.append(&blanks(2, 0..2)).unwrap();
        assert_eq!(view.indexes(), 0..2);
    }

    #[test]
    fn a_purge_past_the_end_moves_the_end() {
        let mut view = LogView::default();
        view.append(&blanks(1, 0..3)).unwrap();
        view.purge(id(2, 9));
        assert_eq!((view.indexes(), view.last(), view.tail_bytes()), (10..10, Some(id(2, 9)), 0));
        assert!(matches!(view.append(&blanks(2, 0..1)), Err(LogError::Gap { .. })));
        view.append(&blanks(2, 10..11)).unwrap();
        assert_eq!(view.clamp(&(0..100)), 10..11);
    }
}
