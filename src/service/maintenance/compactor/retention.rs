//! The default policy that decides which history the automatic compaction discards.
//!
//! A revision's age is measured on the monotonic clock, from when this process first saw the revision
//! applied. That is never earlier than when the revision was written. Only the history from before the
//! process started gets its first ages from stored times ([`super::stored_ages`]).
//!
//! # Invariants
//!
//! - Unless a disk is short of space, a revision stays readable for `min_age` after it stopped being the
//!   newest one.
//! - History older than `min_age` is compacted if its own size exceeds `OLD_MAX_BYTES` by a tenth. It is also
//!   compacted if the entire history exceeds `HISTORY_DEFAULT_REVISIONS` revisions by a tenth.

use std::collections::VecDeque;
use std::time::Duration;

use aspen_model::Revision;
use aspen_model::limits::HISTORY_DEFAULT_REVISIONS;
use aspen_store::state::HistoryCursor;
use tokio::time::Instant;

use super::CHECK_INTERVAL_MS;

/// The most samples that are kept to track the age of revisions. A sample is a revision and the time when it
/// was first seen. If `min_age` is long, samples are taken less often to stay within this number.
const SAMPLES_MAX_COUNT: u32 = 4_096;

/// The most bytes of overwritten and deleted values that are kept in history older than `min_age`. They are
/// limited because every snapshot copies them.
const OLD_MAX_BYTES: u64 = 256 * 1024 * 1024;

/// While a disk is short of space, the history's size in bytes is limited to that disk's reserve divided by
/// this number. The reserve is the space that the disk keeps free for deletes and compaction.
const SHORT_DISK_RESERVE_DIVISOR: u64 = 4;

/// The history's size is tracked per chunk of consecutive revisions. A chunk grows until it covers at least
/// this many bytes, so that a few hundred chunks suffice.
const CHUNK_MIN_BYTES: u64 = 512 * 1024;

/// The range of revisions that can still be read: from the compacted revision to the newest one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) newest: Revision,
    pub(super) compacted: Revision,
}

/// Returns the revision at which to compact so that `keep` revisions remain. Returns `None` if the history is
/// no more than 10% longer than `keep`.
pub(super) fn over_count(Extent { newest, compacted }: Extent, keep: u64) -> Option<Revision> {
    (newest.0.saturating_sub(compacted.0) > keep + keep / 10).then(|| Revision(newest.0 - keep))
}

/// Returns the most bytes of history to keep. If a disk is short of space, pass its reserve (the bytes that
/// it keeps free for deletes and compaction) as `short_disk_reserve`. That can lower the limit.
pub(super) fn max_bytes(short_disk_reserve: Option<u64>) -> u64 {
    short_disk_reserve
        .map_or(OLD_MAX_BYTES, |reserve| OLD_MAX_BYTES.min(reserve / SHORT_DISK_RESERVE_DIVISOR))
}

/// What one node knows of the age and the size of the history.
#[derive(Default)]
pub(super) struct Retention {
    /// Age below which history is kept.
    min_age: Duration,
    /// Samples from the last `min_age`, the oldest first. Each is a time and the revision that was the newest
    /// then. Each periodic check adds at most one.
    recent: VecDeque<(Instant, Revision)>,
    /// Revisions from before this process started, the oldest first, each with the time when it reaches
    /// `min_age`.
    inherited: VecDeque<(Instant, Revision)>,
    /// The newest revision that is known to be at least `min_age` old.
    old: Revision,
    sizes: Option<Sizes>,
}

impl Retention {
    pub(super) fn new(min_age: Duration) -> Self {
        Self { min_age, ..Self::default() }
    }

    /// Records when revisions from before this process started reach `min_age`. The oldest must come first.
    pub(super) fn inherit(&mut self, ages: Vec<(Instant, Revision)>) {
        assert!(ages.is_sorted_by_key(|(old_at, _)| *old_at), "the oldest revision comes first");
        self.inherited = ages.into();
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
            self.old = self.old.max(revision);
            self.recent.pop_front();
        }
        while let Some(&(old_at, revision)) = self.inherited.front()
            && old_at <= now
        {
            self.old = self.old.max(revision);
            self.inherited.pop_front();
        }
    }

    /// Whether a compaction at this revision may discard history of the last `min_age`.
    pub(super) fn is_recent(&self, revision: Revision) -> bool {
        revision > self.old
    }

    /// Returns the revision at which the history should be compacted now, or `None` if it is within its
    /// limits on revisions and bytes. History younger than `min_age` is compacted only if a disk is short of
    /// space, which `short_disk_reserve` indicates. `measure` measures the history's size, and is
    /// [`aspen_store::state::StateReader::measure_history`].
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
        // Reuse the sizes measured in earlier checks only if that measurement stopped between `start` and
        // `end`. It can lie outside: for example, while a disk was short of space, recent history after `end`
        // was measured too.
        let sizes = self.sizes.take().filter(|sizes| (start..=end).contains(&sizes.measured));
        let sizes = self.sizes.insert(sizes.unwrap_or_else(|| Sizes::starting_at(start)));
        sizes.forget_up_to(start.revision());
        // Measure the history's size for at most one check interval. Measuring a long history takes several
        // checks, and each check decides what to compact from the sizes measured so far.
        let until = Instant::now() + Duration::from_millis(CHECK_INTERVAL_MS);
        while sizes.measured < end && Instant::now() < until {
            let (cursor, bytes) = measure(sizes.measured, limit).await?;
            sizes.add(cursor, bytes);
        }
        sizes.trim_to(max_bytes(short_disk_reserve));
        let due = Some(by_count.max(sizes.over)).filter(|due| *due > extent.compacted);
        debug_assert!(
            due.is_none_or(|due| due <= limit),
            "recent history stays unless a disk is short of space"
        );
        Ok(due)
    }
}

/// The measured sizes of the history: how many bytes a compaction at various revisions would free.
struct Sizes {
    measured: HistoryCursor,
    /// Candidate revisions to compact at, oldest first. Each is paired with the extra bytes that compacting
    /// there would free, compared with the previous candidate.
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
