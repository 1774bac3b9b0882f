//! Decides which history the automatic compaction discards by default.
//!
//! The age of a revision comes from no stored timestamp. It counts from when this process first saw the revision applied, on the
//! monotonic clock. That is never before the revision was written. So after a restart, or on a node that lagged, history can
//! look younger than it is, but never older.
//!
//! # Invariants
//! - Unless a disk is short of space, a revision stays readable for `min_age` after it was the newest one.
//! - History older than `min_age` is compacted once the whole history exceeds `HISTORY_DEFAULT_REVISIONS` by a tenth, or the
//!   part older than `min_age` exceeds `OLD_MAX_BYTES` by a tenth.

use std::collections::VecDeque;
use std::time::Duration;

use aspen_model::Revision;
use aspen_model::limits::HISTORY_DEFAULT_REVISIONS;
use aspen_store::state::HistoryCursor;
use tokio::time::Instant;

use super::CHECK_INTERVAL_MS;

/// The most samples that are kept, each a revision and the time when it was first seen. If `min_age` is long, some periodic
/// checks add no sample, to stay within this number.
const SAMPLES_MAX_COUNT: u32 = 4_096;

/// The most bytes of overwritten and deleted values that are kept in history older than `min_age`. They are limited because
/// every snapshot copies them.
const OLD_MAX_BYTES: u64 = 256 * 1024 * 1024;

/// While a disk is short of space, the history is limited to that disk's reserve divided by this number.
const SHORT_DISK_RESERVE_DIVISOR: u64 = 4;

/// The measured sizes of consecutive revisions are summed into chunks of at least this size, so that a few hundred sums suffice.
const CHUNK_MIN_BYTES: u64 = 512 * 1024;

/// The revisions that can be read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) newest: Revision,
    pub(super) compacted: Revision,
}

/// The revision to compact at in order to keep `keep` revisions, or `None` unless the history exceeds that number by more than 10%.
pub(super) fn over_count(Extent { newest, compacted }: Extent, keep: u64) -> Option<Revision> {
    (newest.0.saturating_sub(compacted.0) > keep + keep / 10).then(|| Revision(newest.0 - keep))
}

/// The most bytes of history to keep. `short_disk_reserve` is set while a disk is short of space, to the bytes that this disk
/// keeps free for deletes and compaction.
pub(super) fn max_bytes(short_disk_reserve: Option<u64>) -> u64 {
    short_disk_reserve
        .map_or(OLD_MAX_BYTES, |reserve| OLD_MAX_BYTES.min(reserve / SHORT_DISK_RESERVE_DIVISOR))
}

/// What one node knows of the age and the size of the history.
pub(super) struct Retention {
    /// Age below which history is kept.
    min_age: Duration,
    /// Samples from the last `min_age`, the oldest first. Each is a time and the revision that was the newest then. Each
    /// periodic check adds at most one.
    recent: VecDeque<(Instant, Revision)>,
    /// A revision that existed `min_age` ago.
    old: Revision,
    sizes: Option<Sizes>,
}

impl Retention {
    pub(super) fn new(min_age: Duration) -> Self {
        Self { min_age, recent: VecDeque::new(), old: Revision::default(), sizes: None }
    }

    /// Records that `newest` is the newest revision right now, so that its age is known later.
    pub(super) fn note(&mut self, newest: Revision) {
        let now = Instant::now();
        let spacing = self.min_age / SAMPLES_MAX_COUNT;
        if self.recent.back().is_none_or(|(seen, last)| *last != newest && now - *seen >= spacing) {
            self.recent.push_back((now, newest));
        }
        while let Some(&(seen, revision)) = self.recent.front()
            && now - seen >= self.min_age
        {
            self.old = revision;
            self.recent.pop_front();
        }
    }

    /// Whether a compaction at this revision may discard history of the last `min_age`.
    pub(super) fn is_recent(&self, revision: Revision) -> bool {
        revision > self.old
    }

    /// The revision to compact at now, if any. `measure` is [`aspen_store::state::StateReader::measure_history`].
    pub(super) async fn due<E, F: Future<Output = Result<(HistoryCursor, u64), E>>>(
        &mut self,
        extent: Extent,
        short_disk_reserve: Option<u64>,
        measure: impl Fn(HistoryCursor, Revision) -> F,
    ) -> Result<Option<Revision>, E> {
        let limit = if short_disk_reserve.is_some() { extent.newest } else { self.old };
        let by_count = over_count(extent, HISTORY_DEFAULT_REVISIONS).unwrap_or_default().min(limit);
        // Do not measure the size of revisions that the limit on the number of revisions discards anyway.
        let start = HistoryCursor::after(by_count.max(extent.compacted));
        let end = HistoryCursor::after(limit);
        // Reuse the sizes measured by earlier checks only if that measuring stopped between `start` and `end`. For example, it
        // went past `end`, into recent history, if a disk was short of space then.
        let sizes = self.sizes.take().filter(|sizes| (start..=end).contains(&sizes.measured));
        let sizes = self.sizes.insert(sizes.unwrap_or_else(|| Sizes::starting_at(start)));
        sizes.forget_up_to(start.revision());
        // Measure for one check interval at most. A long history takes several checks, and each compacts by what has been
        // measured so far.
        let until = Instant::now() + Duration::from_millis(CHECK_INTERVAL_MS);
        while sizes.measured < end && Instant::now() < until {
            let (cursor, bytes) = measure(sizes.measured, limit).await?;
            sizes.add(cursor, bytes);
        }
        sizes.trim_to(max_bytes(short_disk_reserve));
        Ok(Some(by_count.max(sizes.over)).filter(|due| *due > extent.compacted))
    }
}

/// The measured sizes of the history: how many bytes a compaction at various revisions would free.
struct Sizes {
    measured: HistoryCursor,
    /// Revisions at which to compact, the oldest first. Each comes with the additional bytes that compacting there frees,
    /// compared with compacting at the previous listed revision.
    chunks: VecDeque<(Revision, u64)>,
    /// The revision at which a compaction brings the measured history back within its limit in bytes.
    over: Revision,
}

impl Sizes {
    fn starting_at(measured: HistoryCursor) -> Self {
        Self { measured, chunks: VecDeque::new(), over: Revision::default() }
    }

    fn forget_up_to(&mut self, compacted: Revision) {
        self.chunks.retain(|(revision, _)| *revision > compacted);
    }

    fn add(&mut self, measured: HistoryCursor, bytes: u64) {
        self.measured = measured;
        match self.chunks.back_mut() {
            _ if bytes == 0 => {}
            Some(last) if last.1 < CHUNK_MIN_BYTES => *last = (measured.revision(), last.1 + bytes),
            _ => self.chunks.push_back((measured.revision(), bytes)),
        }
    }

    fn trim_to(&mut self, max_bytes: u64) {
        let mut total: u64 = self.chunks.iter().map(|(_, bytes)| bytes).sum();
        if total <= max_bytes + max_bytes / 10 {
            return;
        }
        while total > max_bytes
            && let Some((revision, bytes)) = self.chunks.pop_front()
        {
            (self.over, total) = (revision, total - bytes);
        }
    }
}

#[cfg(test)]
mod tests;
