//! Measures how long the disk takes to make a write durable, including syncs that have not finished.
//!
//! Syncs run through [`SyncMonitor::time`]. Writes run through [`SyncMonitor::watch`], because a write that
//! grows a file may sync too. A hanging sync may never return, so the start time of each sync is published
//! for other tasks to check. Callers must wrap only the disk operation, because any other work would count as
//! disk latency.
//!
//! A freeze of the process (SIGSTOP, a paused virtual machine) adds at most `HEARTBEAT_GAP_MAX_MS` to the
//! durations here. It is detected as a long gap between two calls of [`SyncMonitor::heartbeat`].
//!
//! # Invariants
//!
//! Each file has one writer. So at most one write to it is in progress, and any sync during that write is a
//! part of it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::mutex::lock;

/// Time after which a sync counts as slow. No healthy disk takes as long.
pub const SYNC_SLOW_MS: u64 = 1_000;

/// A sync that takes this long counts as stalled, which makes a leader transfer its leadership. This is
/// shorter than a client's timeout for a write, and far longer than an election or a brief burst of heavy
/// disk load.
pub const SYNC_STALLED_MS: u64 = 3_000;

/// Time for which a disk still counts as stalled after a stalled sync has ended. A failing disk rarely stalls
/// only once.
const DISK_COOL_DOWN_MS: u64 = 30_000;

/// A gap between two calls of `SyncMonitor::heartbeat` counts as running time up to this length. For the rest
/// of a longer gap, the process is assumed to have been frozen. So a freeze adds at most this much to the
/// measured duration of a sync.
pub(crate) const HEARTBEAT_GAP_MAX_MS: u64 = 750;

/// The number of log syncs that are averaged to get the usual duration of a sync. One checkpoint slows down
/// far fewer syncs than this, so it hardly moves the average.
const USUAL_SYNCS_COUNT: u32 = 256;

const _: () = assert!(HEARTBEAT_GAP_MAX_MS < SYNC_SLOW_MS && SYNC_SLOW_MS < SYNC_STALLED_MS);

/// A file whose syncs are watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncedFile {
    /// The Raft log.
    Log,
    /// The state's database file, which is synced at each checkpoint.
    State,
}

impl SyncedFile {
    const ALL: [Self; 2] = [Self::Log, Self::State];

    /// The file's name in metrics and logs. Must stay stable.
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::State => "state",
        }
    }
}

/// Times the syncs of one data directory's log and state, to detect a slow or stalled disk.
#[derive(Debug)]
pub struct SyncMonitor {
    clock: Mutex<RunningClock>,
    /// For each `SyncedFile`, the `clock` time at which its current write or sync began, or 0 if none is in
    /// progress.
    since_us: [AtomicU64; 2],
    /// When the last stalled sync ended, or 0 if there was none.
    stalled_us: AtomicU64,
    /// The moving average duration of log syncs, in microseconds. It is 0 before the first sync.
    log_average_us: AtomicU64,
    log: Mutex<LogSyncs>,
    /// For each `SyncedFile`, the histogram metric of its sync durations.
    seconds: [metrics::Histogram; 2],
}

/// The number and the durations of the log's syncs since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogSyncs {
    pub(crate) count: u64,
    /// The total duration of all log syncs.
    pub(crate) time: Duration,
    /// The usual duration of a log sync: a moving average over about `USUAL_SYNCS_COUNT` syncs.
    pub(crate) usual: Duration,
}

impl LogSyncs {
    fn add(&mut self, took: Duration) {
        self.count += 1;
        self.time += took;
        let averaged = u32::try_from(self.count).unwrap_or(u32::MAX).min(USUAL_SYNCS_COUNT);
        self.usual = (self.usual * (averaged - 1) + took) / averaged;
    }
}

/// A clock that leaves out the time in which the process was frozen, as by SIGSTOP. Such time shows as a long
/// gap between two heartbeats.
#[derive(Debug)]
struct RunningClock {
    last_heartbeat: Instant,
    /// This clock's reading at the last heartbeat, which is the total time that the process had run unfrozen
    /// by then.
    running: Duration,
    /// The most that the clock advances after a heartbeat, until the next one. It is unlimited before
    /// heartbeats begin and after they end.
    gap_max: Duration,
}

impl RunningClock {
    fn at(&self, now: Instant) -> Duration {
        self.running + now.saturating_duration_since(self.last_heartbeat).min(self.gap_max)
    }

    fn restart(&mut self, now: Instant, gap_max: Duration) {
        *self = Self { last_heartbeat: now, running: self.at(now), gap_max };
    }
}

impl Default for SyncMonitor {
    fn default() -> Self {
        // Register the slow-sync counters with a value of zero, so that monitoring sees the first slow sync
        // as an increase.
        SyncedFile::ALL.into_iter().for_each(|file| count_slow(file, 0));
        let clock =
            RunningClock { last_heartbeat: Instant::now(), running: Duration::ZERO, gap_max: Duration::MAX };
        Self {
            clock: Mutex::new(clock),
            since_us: Default::default(),
            stalled_us: AtomicU64::new(0),
            log_average_us: AtomicU64::new(0),
            log: Mutex::default(),
            seconds: SyncedFile::ALL
                .map(|file| metrics::histogram!("aspen_storage_fsync_seconds", "file" => file.name())),
        }
    }
}

impl SyncMonitor {
    /// Records that the process is running and not frozen. The caller repeats this at intervals well below
    /// `HEARTBEAT_GAP_MAX_MS`, until it calls [`Self::end_heartbeats`].
    pub fn heartbeat(&self, now: Instant) {
        lock(&self.clock).restart(now, Duration::from_millis(HEARTBEAT_GAP_MAX_MS));
    }

    /// Tells the monitor that `heartbeat` will not be called again. From now on, all elapsed time is
    /// measured, and missing heartbeats are not taken to mean that the process is frozen.
    pub fn end_heartbeats(&self, now: Instant) {
        lock(&self.clock).restart(now, Duration::MAX);
    }

    /// Runs `write`, and marks `file` as having a write in progress until it returns. A write may sync, so
    /// this lets other tasks detect a hanging disk.
    pub fn watch<T>(&self, file: SyncedFile, write: impl FnOnce() -> T) -> T {
        let _under_way = InProgress::begin(self, file);
        write()
    }

    /// Runs a sync and times it.
    pub fn time<T>(&self, file: SyncedFile, sync: impl FnOnce() -> T) -> T {
        let began = self.running(Instant::now());
        let synced = self.watch(file, sync);
        let ended = Instant::now();
        let took = self.running(ended).saturating_sub(began);
        // This sync may be one of several in a longer write, and `note_progress` may have restarted that
        // write's timer during the sync. In that case, count only the time since the restart.
        let took = self.under_way_to(file, ended).map_or(took, |last| took.min(last));
        self.seconds[file as usize].record(took);
        if file == SyncedFile::Log {
            let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            let average_us =
                self.log_average_us().map_or(took_us, |before| before - before / 8 + took_us / 8);
            self.log_average_us.store(average_us.max(1), Ordering::Relaxed);
            lock(&self.log).add(took);
        } else {
            metrics::histogram!("etcd_disk_backend_commit_duration_seconds").record(took);
        }
        synced
    }

    /// Restarts the timer of a write in progress on `file`. A write that takes several syncs calls this after
    /// one of them has returned, so that their combined duration is not mistaken for a stalled disk.
    pub(crate) fn note_progress(&self, file: SyncedFile, now: Instant) {
        if let Some(took) = self.under_way_to(file, now) {
            self.finish(file, took, now);
            self.since_us[file as usize].store(self.number(now), Ordering::Release);
        }
    }

    /// The moving average of the durations of the log's syncs, in microseconds. The newest sync has a weight
    /// of one eighth.
    pub fn log_average_us(&self) -> Option<u64> {
        Some(self.log_average_us.load(Ordering::Relaxed)).filter(|average| *average > 0)
    }

    pub(crate) fn of_log(&self) -> LogSyncs {
        *lock(&self.log)
    }

    /// Returns the file whose current write or sync has been running the longest, and for how long. Returns
    /// `None` if no write or sync is in progress.
    pub fn in_progress(&self, now: Instant) -> Option<(SyncedFile, Duration)> {
        let files = SyncedFile::ALL.into_iter();
        let times = files.filter_map(|file| Some((file, self.under_way_to(file, now)?)));
        times.max_by_key(|(_, time)| *time)
    }

    /// For how long a write to this file has been in progress, if one is.
    pub fn under_way_to(&self, file: SyncedFile, now: Instant) -> Option<Duration> {
        self.elapsed(&self.since_us[file as usize], now)
    }

    /// Whether a write or sync has been in progress for at least `SYNC_STALLED_MS`.
    pub fn hangs(&self, now: Instant) -> bool {
        self.in_progress(now).is_some_and(|(_, time)| time >= stalled())
    }

    /// Whether the disk counts as stalled. It does while a write or sync has been running for at least
    /// `SYNC_STALLED_MS`, and for `DISK_COOL_DOWN_MS` after such an operation ends.
    pub fn is_stalled(&self, now: Instant) -> bool {
        let cool_down = Duration::from_millis(DISK_COOL_DOWN_MS);
        self.hangs(now) || self.elapsed(&self.stalled_us, now).is_some_and(|since| since < cool_down)
    }

    /// The time since the timestamp in `noted`, not counting time in which the process was frozen. Returns
    /// `None` if `noted` is 0, which means unset.
    fn elapsed(&self, noted: &AtomicU64, now: Instant) -> Option<Duration> {
        let noted = noted.load(Ordering::Acquire).checked_sub(1)?;
        Some(self.running(now).saturating_sub(Duration::from_micros(noted)))
    }

    fn running(&self, now: Instant) -> Duration {
        lock(&self.clock).at(now)
    }

    /// Converts `now` to the timestamp that is stored in `since_us` and `stalled_us`: the running clock's
    /// microseconds plus one, so that 0 can mean unset.
    fn number(&self, now: Instant) -> u64 {
        u64::try_from(self.running(now).as_micros()).expect("microseconds of any uptime fit 64 bits") + 1
    }

    fn finish(&self, file: SyncedFile, took: Duration, now: Instant) {
        self.since_us[file as usize].store(0, Ordering::Release);
        if took < Duration::from_millis(SYNC_SLOW_MS) {
            return;
        }
        count_slow(file, 1);
        tracing::warn!(
            file = file.name(),
            "a write to the {} took {} ms: storage is slow. Check its health and what else is using it",
            file.name(),
            took.as_millis()
        );
        if took >= stalled() {
            self.stalled_us.store(self.number(now), Ordering::Release);
        }
    }
}

fn count_slow(file: SyncedFile, syncs: u64) {
    metrics::counter!("aspen_storage_slow_fsyncs_total", "file" => file.name()).increment(syncs);
}

fn stalled() -> Duration {
    Duration::from_millis(SYNC_STALLED_MS)
}

/// A guard that marks a write or sync as in progress until the guard is dropped. Using a guard ends the
/// measurement even if redb panics on a corrupt file.
struct InProgress<'a> {
    syncs: &'a SyncMonitor,
    file: SyncedFile,
    /// Whether this guard started the measurement. It is false for a sync that is nested in a write.
    is_outermost: bool,
}

impl<'a> InProgress<'a> {
    fn begin(syncs: &'a SyncMonitor, file: SyncedFile) -> Self {
        let since_us = &syncs.since_us[file as usize];
        let is_outermost = since_us.load(Ordering::Acquire) == 0;
        if is_outermost {
            since_us.store(syncs.number(Instant::now()), Ordering::Release);
        }
        Self { syncs, file, is_outermost }
    }
}

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        if self.is_outermost {
            let now = Instant::now();
            let took = self.syncs.under_way_to(self.file, now).unwrap_or_default();
            self.syncs.finish(self.file, took, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: SyncedFile = SyncedFile::Log;

    #[test]
    fn sync_is_seen_while_it_hangs() {
        let syncs = SyncMonitor::default();
        assert_eq!(syncs.in_progress(Instant::now()), None);
        let hanging = InProgress::begin(&syncs, LOG);
        let started = Instant::now();
        let later = |ms| started + Duration::from_millis(ms);
        let (file, time) = syncs.in_progress(later(1_200)).unwrap();
        assert!(file == LOG && time >= Duration::from_millis(1_200), "{file:?} for {time:?}");
        assert!(!syncs.is_stalled(later(SYNC_STALLED_MS / 2)));
        assert!(syncs.hangs(later(SYNC_STALLED_MS + 10)));
        syncs.time(SyncedFile::State, || {
            assert_eq!(syncs.in_progress(later(2_000)).unwrap().0, LOG, "the one that hangs for longest");
        });
        drop(hanging);
        assert_eq!(syncs.in_progress(later(60_000)), None);
        assert!(!syncs.is_stalled(later(60_000)), "it took no time after all");
    }

    #[test]
    fn disk_counts_as_stalled_for_a_while_after_it_came_back() {
        let syncs = SyncMonitor::default();
        let ended = Instant::now();
        syncs.finish(LOG, Duration::from_millis(SYNC_STALLED_MS), ended);
        let cool_down = Duration::from_millis(DISK_COOL_DOWN_MS);
        let almost = ended + cool_down - Duration::from_millis(10);
        assert!(syncs.is_stalled(almost) && !syncs.hangs(almost));
        assert!(!syncs.is_stalled(ended + cool_down + Duration::from_millis(10)));
    }

    #[test]
    fn pause_of_the_process_is_not_counted_and_a_hang_after_it_is() {
        let syncs = SyncMonitor::default();
        let _sync = InProgress::begin(&syncs, LOG);
        let paused = Instant::now();
        syncs.heartbeat(paused);
        let before = syncs.under_way_to(LOG, paused).unwrap();
        let resumed = paused + Duration::from_secs(60);
        let counted = Some(before + Duration::from_millis(HEARTBEAT_GAP_MAX_MS));
        assert_eq!(syncs.under_way_to(LOG, resumed), counted, "before the next heartbeat");
        syncs.heartbeat(resumed);
        assert_eq!(syncs.under_way_to(LOG, resumed), counted, "after it");

        let later = |beats| resumed + Duration::from_millis(500) * beats;
        (1..=6).for_each(|beat| syncs.heartbeat(later(beat)));
        assert!(syncs.hangs(later(6)));
    }

    #[test]
    fn sync_within_a_write_counts_from_the_start_of_the_write_and_does_not_end_it() {
        let syncs = SyncMonitor::default();
        syncs.watch(LOG, || {
            let began = syncs.since_us[LOG as usize].load(Ordering::Acquire);
            syncs.time(LOG, || assert_eq!(syncs.since_us[LOG as usize].load(Ordering::Acquire), began));
            assert_eq!(syncs.since_us[LOG as usize].load(Ordering::Acquire), began, "more may follow");
        });
        assert_eq!(syncs.in_progress(Instant::now()), None);
    }

    #[test]
    fn several_slow_syncs_in_one_write_are_no_stall() {
        let syncs = SyncMonitor::default();
        let _write = InProgress::begin(&syncs, LOG);
        let began = Instant::now();
        let after = |count| began + Duration::from_secs(2) * count;
        (1..=3).for_each(|count| syncs.note_progress(LOG, after(count)));
        assert!(!syncs.is_stalled(after(4)));
        assert!(syncs.hangs(after(5)));
    }

    #[test]
    fn the_average_leaves_out_the_syncs_that_began_a_segment() {
        let syncs = SyncMonitor::default();
        let _write = InProgress::begin(&syncs, LOG);
        syncs.time(LOG, || {
            lock(&syncs.clock).running += Duration::from_secs(3_600);
            syncs.note_progress(LOG, Instant::now());
        });
        assert!(syncs.log_average_us().unwrap() < 3_600_000_000);
    }

    #[test]
    fn sync_that_panics_is_over() {
        let syncs = SyncMonitor::default();
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            syncs.time(LOG, || panic!("a damaged file, for a test"));
        }));
        assert!(panicked.is_err());
        assert_eq!(syncs.in_progress(Instant::now() + Duration::from_secs(9)), None);
    }
}
