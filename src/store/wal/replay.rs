//! Reads a log from its first record to its last, and distinguishes a torn last write from corruption.
//!
//! A write begins only after the previous write was synced. So an invalid write has one of two causes:
//!
//! - If another write follows it, acknowledged records are corrupt.
//! - If no write follows, the power failed during the write. It was never acknowledged, and is ignored.
//!
//! Once the last write is synced, an empty write called a commit marker is added after it (see `format`). So
//! corruption of the last write is detected too.
//!
//! Each segment but the last ends with a `Close` record, which is on disk before the next segment is written
//! to. A `Close` record without a following segment therefore shows that a segment is missing.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::format::{Header, Location, Record, SECTOR_BYTES};
use super::index::LogCatalog;
use super::segment::{NoWrite, Segment, Write};
use crate::files::corruption::{FaultLocation, Kind, StorageFault};
use crate::limits::VERIFY_FINDINGS_MAX_COUNT;

/// The result of reading and verifying all of a log's segments.
pub(super) struct Replayed {
    pub(super) catalog: LogCatalog,
    pub(super) last: LastWrite,
    /// The next segment, if it was already prepared.
    pub(super) next: Option<Arc<Segment>>,
    /// Files of purged segments.
    pub(super) left_over: Vec<Arc<Segment>>,
    /// Files that are not valid segments, and that the log does not need.
    pub(super) invalid_files: Vec<StorageFault>,
    pub(super) unmarked_end: Option<UnmarkedEnd>,
}

/// A warning that the log does not end with a commit marker, the empty write that follows the last synced
/// write. Either a crash tore the last write, or the last write was overwritten together with its marker. The
/// two cases cannot be distinguished.
#[derive(Debug, thiserror::Error)]
#[error(
    "the log ends abruptly after entry {0}. After a crash or power failure during a write this is expected, and no acknowledged write is lost. Otherwise the end of the log was overwritten, and this node may have lost its last writes: check the disk"
)]
pub(crate) struct UnmarkedEnd(u64);

/// The log's last intact write that holds records, with its segment, offset and bytes. A commit marker holds
/// no records, so it does not count.
pub(super) struct LastWrite {
    pub(super) segment: Arc<Segment>,
    pub(super) begins: u64,
    pub(super) bytes: Vec<u8>,
    /// Whether the write closes its segment. The next segment is then still empty.
    pub(super) closes: bool,
}

struct Replay<'d> {
    dir: &'d Path,
    catalog: LogCatalog,
    last: Option<LastWrite>,
    damage: Vec<StorageFault>,
    is_marked: bool,
    invalid_files: Vec<StorageFault>,
}

/// Reads and verifies the log in `dir`, and builds the catalog of its entries. Each item of `files` is an
/// open segment, or the error from opening it. If the log is corrupt or unreadable, returns the faults that
/// were found.
pub(super) fn replay(
    dir: &Path,
    files: Vec<Result<Segment, StorageFault>>,
) -> Result<Replayed, Vec<StorageFault>> {
    let mut segments = BTreeMap::new();
    let mut left_over = Vec::new();
    let mut invalid_files = Vec::new();
    for file in files {
        match file {
            Ok(unused) if unused.number == Header::UNUSED => left_over.push(Arc::new(unused)),
            Ok(segment) => {
                if let Some(twin) = segments.insert(segment.number, Arc::new(segment)) {
                    let problem =
                        format!("another file also claims to be segment {} of the log", twin.number);
                    return Err(vec![StorageFault::new(&twin.path, FaultLocation::File, problem)]);
                }
            }
            Err(damage) if damage.kind == Kind::Damaged => invalid_files.push(damage),
            Err(newer_or_unreadable) => return Err(vec![newer_or_unreadable]),
        }
    }
    // Keep only the newest segments with consecutive numbers, and treat those before a gap as purged. If they
    // were not purged, `Replay::check` reports the missing entries.
    let mut run: Vec<Arc<Segment>> = Vec::new();
    while let Some((number, _)) = segments.last_key_value()
        && run.last().is_none_or(|above| above.number == number + 1)
    {
        run.extend(segments.pop_last().map(|(_, segment)| segment));
    }
    run.reverse();
    left_over.extend(segments.into_values());
    let mut replay = Replay {
        dir,
        catalog: LogCatalog::default(),
        last: None,
        damage: Vec::new(),
        is_marked: false,
        invalid_files,
    };
    let next = replay.read(run).unwrap_or_else(|failure| {
        replay.damage.push(failure);
        None
    });
    replay.check();
    match (replay.damage.is_empty(), replay.last) {
        (true, Some(last)) => {
            let end = replay.catalog.start.next.checked_sub(1);
            let unmarked_end = end.filter(|_| !replay.is_marked).map(UnmarkedEnd);
            Ok(Replayed {
                catalog: replay.catalog,
                last,
                next,
                left_over,
                invalid_files: replay.invalid_files,
                unmarked_end,
            })
        }
        _ => Err(replay.damage),
    }
}

impl Replay<'_> {
    /// Reads the consecutive segments of `run` into the catalog, until the log ends. Returns the following
    /// segment, which is prepared but still empty, if there is one.
    fn read(&mut self, run: Vec<Arc<Segment>>) -> Result<Option<Arc<Segment>>, StorageFault> {
        let mut run = run.into_iter().peekable();
        while let Some(segment) = run.next() {
            if self.damage.is_empty() {
                self.catalog.begin(Arc::clone(&segment));
            }
            let goes_on = self.read_segment(&segment, run.peek())?;
            if !goes_on {
                return Ok(run.next());
            }
            if run.peek().is_none() {
                self.report_missing(&format!("segment {} of the log is missing", segment.number + 1));
            }
        }
        Ok(None)
    }

    /// Reads a segment's writes into the catalog, and records any corruption in `damage`. Returns whether the
    /// log continues in the next segment.
    fn read_segment(
        &mut self,
        segment: &Arc<Segment>,
        next: Option<&Arc<Segment>>,
    ) -> Result<bool, StorageFault> {
        let mut at = SECTOR_BYTES;
        while self.damage.len() < VERIFY_FINDINGS_MAX_COUNT {
            let torn = match segment.read_write_at(at)? {
                Ok(write) if !write.records.is_empty() => {
                    let end = write.end;
                    if self.apply(segment, at, write) {
                        return Ok(true);
                    }
                    at = end;
                    continue;
                }
                Ok(mark) => {
                    self.catalog.committed = mark.head.committed;
                    None
                }
                Err(torn) => Some(torn),
            };
            let behind = segment.next_write_after(at)?;
            let is_used = |next: &Arc<Segment>| Ok(next.read_write_at(SECTOR_BYTES)?.is_ok());
            let goes_on = behind.is_some() || next.map_or(Ok(false), is_used)?;
            if !goes_on && torn.as_ref().is_none_or(NoWrite::may_be_torn) {
                (self.catalog.end, self.is_marked) = (at, torn.is_none());
                return Ok(false);
            }
            self.damage.push(segment.damage_of(&torn.unwrap_or_else(|| NoWrite::at(at))));
            match behind {
                Some(behind) => at = behind,
                None => return Ok(goes_on),
            }
        }
        Ok(false)
    }

    /// Adds a write to the catalog. Returns whether it closes the segment.
    fn apply(&mut self, segment: &Arc<Segment>, begins: u64, write: Write) -> bool {
        let closes = matches!(write.records.last(), Some((_, Record::Close)));
        if self.damage.is_empty() {
            self.catalog.committed = write.head.committed;
            for (location, record) in &write.records {
                self.apply_record(segment, *location, record);
            }
            let segment = Arc::clone(segment);
            self.last = Some(LastWrite { segment, begins, bytes: write.bytes, closes });
        }
        closes
    }

    fn apply_record(&mut self, segment: &Segment, location: Location, record: &Record) {
        let catalog = &mut self.catalog;
        match record {
            Record::Start(start) if self.last.is_none() => catalog.start = *start,
            Record::Start(_) | Record::Close => {}
            Record::Vote(vote) => catalog.start.vote = Some(*vote),
            Record::Truncate(next) => catalog.truncate(*next),
            Record::Purge(to) => catalog.purge(*to),
            Record::Entry(entry) => {
                let (index, next) = (entry.log_id.index, catalog.start.next);
                if !catalog.append(index, location) {
                    let problem = format!("found entry {index} where entry {next} was expected");
                    self.damage.push(StorageFault::new(
                        &segment.path,
                        FaultLocation::Offset(location.range().start),
                        problem,
                    ));
                }
            }
        }
    }

    /// Detects missing segments, which checksums cannot reveal. Checks that the log has at least one write,
    /// begins right after its last purged entry, and includes its last committed entry.
    fn check(&mut self) {
        if !self.damage.is_empty() {
            return;
        }
        let LogCatalog { start, committed, .. } = &self.catalog;
        let (first, expected) = (self.catalog.first(), start.purged.map_or(0, |purged| purged.index + 1));
        if self.last.is_none() {
            self.report_missing("the log's first segment is missing");
        } else if first != expected {
            self.report_missing(&format!("the log starts at entry {first}, expected {expected}"));
        } else if let Some(committed) = committed.filter(|committed| committed.index >= start.next) {
            let problem = format!(
                "entry {} is committed, but the log ends before entry {}",
                committed.index, start.next
            );
            self.damage.push(StorageFault::new(self.dir, FaultLocation::File, problem));
        }
    }

    /// Reports a missing part of the log. If some files are not valid segments, they are reported as the
    /// cause instead.
    fn report_missing(&mut self, problem: &str) {
        if self.invalid_files.is_empty() {
            self.damage.push(StorageFault::new(self.dir, FaultLocation::File, problem));
        }
        self.damage.append(&mut self.invalid_files);
    }
}
