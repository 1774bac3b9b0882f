//! Verifies the log of a stopped node: each record, and that the records are consistent.

use std::ops::Range;
use std::path::{Path, PathBuf};

use openraft::vote::RaftLeaderId;

use super::index::LogCatalog;
use super::replay::{Replayed, UnmarkedEnd, replay};
use super::segment::Segment;
use super::{files, open};
use crate::apply::batch::{APPLY_BATCH_MAX_BYTES, APPLY_BATCH_MAX_ENTRIES};
use crate::files::corruption::{FaultLocation, StorageFault};
use crate::files::disk::{Disk, RealDisk};
use crate::limits::VERIFY_FINDINGS_MAX_COUNT;
use crate::types::{Entry, LogId, Vote};

/// A stopped node's log that has passed verification, and whose entries can be read.
pub(crate) struct VerifiedLog {
    path: PathBuf,
    catalog: LogCatalog,
    pub(crate) facts: LogSummary,
    pub(crate) unmarked_end: Option<UnmarkedEnd>,
}

/// What a verified log holds: its vote, the IDs of its last committed, last purged and last entries, and its
/// entry count.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogSummary {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// The ID of the last entry, or of the last purged entry if the log is empty.
    pub(crate) last: Option<LogId>,
    pub(crate) entries: u64,
}

impl VerifiedLog {
    /// Reads and verifies the entire log in the directory `path`, without changing it. If the log is corrupt
    /// or inconsistent, returns the faults that were found.
    pub(crate) fn of(path: &Path) -> Result<Self, Vec<StorageFault>> {
        let unreadable = |error| vec![StorageFault::of_io(path, FaultLocation::File, &error)];
        let (segments, _) = files::list(&RealDisk, path).map_err(unreadable)?;
        let open = |path: &PathBuf| match RealDisk.open(path) {
            Ok(file) => Segment::open(path, file),
            Err(error) => Err(StorageFault::of_io(path, FaultLocation::File, &error)),
        };
        let Replayed { catalog, unmarked_end, .. } = replay(path, segments.iter().map(open).collect())?;
        let last = open::last_id(&catalog).map_err(|damage| vec![damage])?;
        let facts = LogSummary {
            vote: catalog.start.vote,
            committed: catalog.committed,
            purged: catalog.start.purged,
            last,
            entries: catalog.start.next - catalog.first(),
        };
        let verified = Self { path: path.to_owned(), catalog, facts, unmarked_end };
        let damage = verified.check_consistency().map_err(|damage| vec![damage])?;
        if damage.is_empty() { Ok(verified) } else { Err(damage) }
    }

    /// Reads the entries in `range`, as many as fit into one batch, but at least one.
    pub(crate) fn entries(&self, range: Range<u64>) -> Result<Vec<Entry>, StorageFault> {
        let (first, next) = (self.catalog.first(), self.catalog.start.next);
        let start = range.start.clamp(first, next);
        let most = start.saturating_add(APPLY_BATCH_MAX_ENTRIES as u64);
        self.catalog.read(&(start..range.end.min(next).min(most).max(start)), APPLY_BATCH_MAX_BYTES)
    }

    /// Returns the ID of the entry at `index`, or `None` if the log has no entry there. This also works for
    /// the index of the last purged entry, whose ID is still known.
    pub(crate) fn id_at(&self, index: u64) -> Result<Option<LogId>, StorageFault> {
        if let Some(purged) = self.facts.purged.filter(|purged| purged.index == index) {
            return Ok(Some(purged));
        }
        Ok(self.entries(index..index + 1)?.first().map(|entry| entry.log_id))
    }

    /// Checks that the entries' IDs ascend, that the committed ID matches its entry, and that the vote's term
    /// is not below the last entry's. The replay has already verified the checksums.
    fn check_consistency(&self) -> Result<Vec<StorageFault>, StorageFault> {
        let LogSummary { vote, committed, purged, last, .. } = self.facts;
        let mut problems = Vec::new();
        let mut before = purged;
        let mut next = self.catalog.first();
        while next < self.catalog.start.next {
            for entry in self.entries(next..u64::MAX)? {
                if let Some(before) = before.filter(|before| entry.log_id <= *before) {
                    problems.push(format!("entry {} is out of order after {before}", entry.log_id));
                }
                before = Some(entry.log_id);
                next += 1;
            }
        }
        if let Some(committed) = committed.filter(|committed| Some(*committed) > purged)
            && self.id_at(committed.index)? != Some(committed)
        {
            problems.push(format!(
                "entry {committed} is committed, but the log has a different entry at that index"
            ));
        }
        let term = vote.map_or(0, |vote| vote.leader_id.term());
        if let Some(last) = last.filter(|last| last.leader_id.term > term) {
            problems
                .push(format!("the stored vote has term {term}, which is older than the last entry {last}"));
        }
        problems.truncate(VERIFY_FINDINGS_MAX_COUNT);
        Ok(problems
            .into_iter()
            .map(|problem| StorageFault::new(&self.path, FaultLocation::File, problem))
            .collect())
    }
}
