//! Scrubs the log: reads each write from the disk again, and verifies it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Shared;
use super::format::{Record, SECTOR_BYTES};
use crate::files::corruption::{CorruptionAlarm, StorageFault};
use crate::limits::{SCRUB_STEP_MAX_BYTES, SCRUB_STEP_MAX_MS};

/// Scrubs the log step by step: reads its writes from disk again, to detect corruption.
#[derive(Clone, Debug)]
pub(crate) struct LogScrub {
    shared: Arc<Shared>,
}

/// The position of a write in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScrubPosition {
    segment: u64,
    offset: u64,
}

/// The result of one step of the log's scrub: how many entries and bytes it verified, and where to continue.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScrubbedWrites {
    /// The position of the next write to verify, or `None` at the end of the log.
    pub(crate) next: Option<ScrubPosition>,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl ScrubPosition {
    pub(crate) const START: Self = Self::start_of(0);

    const fn start_of(segment: u64) -> Self {
        Self { segment, offset: SECTOR_BYTES }
    }
}

impl LogScrub {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    pub(crate) fn alarm(&self) -> &CorruptionAlarm {
        &self.shared.alarm
    }

    /// Runs one step of the scrub: verifies the writes from `from` on, until the segment ends or the step
    /// reaches its limit on bytes or time. Corruption raises the log's alarm, and is returned as the error.
    pub(crate) fn writes(&self, from: ScrubPosition) -> Result<ScrubbedWrites, StorageFault> {
        self.check(from).inspect_err(|damage| self.shared.alarm.raise(damage.clone()))
    }

    fn check(&self, from: ScrubPosition) -> Result<ScrubbedWrites, StorageFault> {
        let mut done = ScrubbedWrites::default();
        let Some((segment, end)) = self.shared.lock().catalog.segment_from(from.segment) else {
            return Ok(done);
        };
        // If the segment of `from` was purged since the last step, start at the first write of the oldest
        // remaining segment.
        let mut at = if segment.number == from.segment { from.offset } else { SECTOR_BYTES };
        segment.file.evict_cached(at, SCRUB_STEP_MAX_BYTES as u64);
        let until = Instant::now() + Duration::from_millis(SCRUB_STEP_MAX_MS);
        while at < end {
            let write = segment.read_write_at(at)?.map_err(|no_write| segment.damage_of(&no_write))?;
            done.entries +=
                write.records.iter().filter(|(_, record)| matches!(record, Record::Entry(_))).count() as u64;
            done.bytes += write.end - at;
            at = write.end;
            if matches!(write.records.last(), Some((_, Record::Close))) {
                done.next = Some(ScrubPosition::start_of(segment.number + 1));
                return Ok(done);
            }
            if done.bytes >= SCRUB_STEP_MAX_BYTES as u64 || Instant::now() >= until {
                done.next = Some(ScrubPosition { segment: segment.number, offset: at });
                return Ok(done);
            }
        }
        Ok(done)
    }
}
