//! The catalog of the log on disk: its segments, and where each entry is in them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::format::{Location, Start, as_len};
use super::segment::Segment;
use crate::files::corruption::StorageFault;
use crate::types::{Entry, LogId};

/// Maps each entry to its segment and offset.
#[derive(Debug, Default)]
pub(super) struct LogCatalog {
    /// The log's current vote, last purged entry and next index. They are written as the `Start` record of
    /// the next segment.
    pub(super) start: Start,
    pub(super) committed: Option<LogId>,
    /// The location of each entry, in the order of their indexes and without gaps. The last entry's index is
    /// one less than `start.next`.
    entries: VecDeque<Stored>,
    /// The segments, whose numbers are consecutive.
    segments: VecDeque<Arc<Segment>>,
    /// The offset in the last segment just past the last synced write.
    pub(super) end: u64,
}

#[derive(Clone, Copy, Debug)]
struct Stored {
    segment: u64,
    location: Location,
}

/// A segment, and the locations of consecutive entries in it.
pub(super) type Run = (Arc<Segment>, Vec<Location>);

impl LogCatalog {
    /// Adds a new last segment, to which later entries are appended.
    pub(super) fn begin(&mut self, segment: Arc<Segment>) {
        let follows = self.segments.back().is_none_or(|last| last.number + 1 == segment.number);
        assert!(follows, "segments have consecutive numbers");
        self.segments.push_back(segment);
    }

    /// Records the location of a new entry in the last segment. Returns false, and does nothing, if `index`
    /// is not the log's next index.
    pub(super) fn append(&mut self, index: u64, location: Location) -> bool {
        let segment = self.segments.back().expect("a log has a segment").number;
        // The first entry of a log that is empty and was never purged may have any index.
        let follows = index == self.start.next || self.start.next == 0 && self.start.purged.is_none();
        if follows {
            self.entries.push_back(Stored { segment, location });
            self.start.next = index + 1;
        }
        follows
    }

    /// Removes the entries from `next` on.
    pub(super) fn truncate(&mut self, next: u64) {
        self.entries.truncate(as_len(next.saturating_sub(self.first())));
        self.start.next = next;
    }

    /// Removes the entries up to and including `to`.
    pub(super) fn purge(&mut self, to: LogId) {
        let gone = (to.index + 1).saturating_sub(self.first()).min(self.entries.len() as u64);
        self.entries.drain(..as_len(gone));
        self.start.purged = Some(to);
        self.start.next = self.start.next.max(to.index + 1);
    }

    /// Removes and returns the oldest segments if they no longer hold any entry. The last segment is always
    /// kept.
    pub(super) fn release(&mut self) -> Vec<Arc<Segment>> {
        let needed = self.entries.front().map_or(u64::MAX, |entry| entry.segment);
        let unneeded = self.segments.iter().take_while(|segment| segment.number < needed).count();
        self.segments.drain(..unneeded.min(self.segments.len() - 1)).collect()
    }

    /// Index of the first entry.
    pub(super) fn first(&self) -> u64 {
        self.start.next - self.entries.len() as u64
    }

    /// Returns the locations of the first entries in `range`, grouped by segment. It includes as many entries
    /// as fit into `max_bytes`, but at least one if `range` is not empty.
    pub(super) fn locations(&self, range: &Range<u64>, max_bytes: usize) -> Vec<Run> {
        if range.is_empty() {
            return Vec::new();
        }
        let from = as_len(range.start - self.first());
        let to = as_len(range.end - self.first());
        let mut bytes = 0;
        let mut runs = Vec::<Run>::new();
        for (n, entry) in self.entries.range(from..to).enumerate() {
            bytes += as_len(entry.location.bytes.into());
            if n > 0 && bytes > max_bytes {
                break;
            }
            match runs.last_mut().filter(|(segment, _)| segment.number == entry.segment) {
                Some((_, locations)) => locations.push(entry.location),
                None => {
                    let segment = self.segment(entry.segment).expect("a segment with entries stays");
                    runs.push((Arc::clone(segment), vec![entry.location]));
                }
            }
        }
        runs
    }

    /// Reads entries of a range, as many as fit into `max_bytes`, but at least one.
    pub(super) fn read(&self, range: &Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageFault> {
        read(&self.locations(range, max_bytes))
    }

    /// The segment in which the log ends.
    pub(super) fn last_segment(&self) -> Arc<Segment> {
        Arc::clone(self.segments.back().expect("a log has a segment"))
    }

    /// Returns the first segment whose number is at least `number`, and the offset at which its synced writes
    /// end. The offset is `u64::MAX` for every segment but the log's last.
    pub(super) fn segment_from(&self, number: u64) -> Option<(Arc<Segment>, u64)> {
        let segment = self.segments.iter().find(|segment| segment.number >= number)?;
        let is_last = self.segments.back().is_some_and(|last| last.number == segment.number);
        Some((Arc::clone(segment), if is_last { self.end } else { u64::MAX }))
    }

    fn segment(&self, number: u64) -> Option<&Arc<Segment>> {
        let first = self.segments.front()?.number;
        self.segments.get(as_len(number.checked_sub(first)?))
    }
}

/// Reads entries from disk, and verifies their checksums.
pub(super) fn read(runs: &[Run]) -> Result<Vec<Entry>, StorageFault> {
    let mut entries = Vec::with_capacity(runs.iter().map(|(_, locations)| locations.len()).sum());
    runs.iter().try_for_each(|(segment, locations)| segment.entries(locations, &mut entries))?;
    Ok(entries)
}
