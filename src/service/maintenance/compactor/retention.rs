//! Decides which history the automatic compaction discards by default.
//!
//! Revisions carry no time. A revision's age counts from when this process first saw it applied, on the monotonic
//! clock. That is never before it was written, so after a restart or on a node that lagged history only looks younger
//! than it is.
//!
//! # Invariants
//! - Unless a disk is short of space, a revision stays readable for `min_age` after it was the newest one.
//! - History older than `min_age` is compacted once all history exceeds `HISTORY_DEFAULT_REVISIONS` by a
//!   tenth, or the old part exceeds `OLD_MAX_BYTES` by a tenth.

use std::collections::VecDeque;
use std::time::Duration;

use aspen_model::Revision;
use aspen_model::limits::HISTORY_DEFAULT_REVISIONS;
use aspen_store::state::HistoryCursor;
use tokio::time::Instant;

use super::CHECK_INTERVAL_MS;

/// The most revisions whose times are remembered. With a long `min_age`, not every check adds a sample.
const SAMPLES_MAX_COUNT: u32 = 4_096;

/// The most bytes of overwritten and deleted values in history that is older than `min_age`. Every snapshot
/// copies them.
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

/// The revision to compact at, if the history is more than a tenth over `keep` revisions.
pub(super) fn over_count(Extent { newest, compacted }: Extent, keep: u64) -> Option<Revision> {
    (newest.0.saturating_sub(compacted.0) > keep + keep / 10).then(|| Revision(newest.0 - keep))
}

/// The limit of the history in bytes, given the reserve of a disk that is short of space.
pub(super) fn max_bytes(short_disk_reserve: Option<u64>) -> u64 {
    short_disk_reserve
        .map_or(OLD_MAX_BYTES, |reserve| OLD_MAX_BYTES.min(reserve / SHORT_DISK_RESERVE_DIVISOR))
}

/// What one node knows of the age and the size of the history.
pub(super) struct Retention {
    /// Age below which history is kept.
    min_age: Duration,
    /// When revisions were first seen, the oldest first: at most one for each check within `min_age`.
    recent: VecDeque<(Instant, Revision)>,
    /// A revision that existed `min_age` ago.
    old: Revision,
    sizes: Option<Sizes>,
}

impl Retention {
    pub(super) fn new(min_age: Duration) -> Self {
        Self { min_age, recent: VecDeque::new(), old: Revision::default(), sizes: None }
    }

    /// Notes the newest revision of this moment.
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
        // Revisions that the limit on their number discards anyway are not measured.
        let start = HistoryCursor::after(by_count.max(extent.compacted));
        let end = HistoryCursor::after(limit);
        // Earlier measurements are dropped if they end outside this range. For example, those taken while a
        // disk was short of space include recent history.
        let sizes = self.sizes.take().filter(|sizes| (start..=end).contains(&sizes.measured));
        let sizes = self.sizes.insert(sizes.unwrap_or_else(|| Sizes::starting_at(start)));
        sizes.forget_up_to(start.revision());
        // A long history is measured over several checks, and compacted as that goes on.
        let until = Instant::now() + Duration::from_millis(CHECK_INTERVAL_MS);
        while sizes.measured < end && Instant::now() < until {
            let (cursor, bytes) = measure(sizes.measured, limit).await?;
            sizes.add(cursor, bytes);
        }
        sizes.trim_to(max_bytes(short_disk_reserve));
        Ok(Some(by_count.max(sizes.over)).filter(|due| *due > extent.compacted))
    }
}

/// The bytes that compactions would free.
struct Sizes {
    measured: HistoryCursor,
    /// Revisions, the oldest first, each with the bytes that a compaction there frees beyond the one before.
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
