//! Throttles background work, to limit how much it delays the Raft log's syncs.
//!
//! The work is done in steps, and each step's bytes are written back to the disk. So the work leaves no dirty
//! pages that the kernel would later write in a burst. This module measures the log's syncs and the state's
//! growth, and sleeps between steps. The `pacing` module decides how long to sleep.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub(crate) use super::pacing::STEP_MAX_BYTES;
use super::pacing::{Step, ThrottlePolicy};
use crate::files::durability::fsync_monitor::{LogSyncs, SyncedFile};
use crate::files::durability::watermarks::Watermarks;
use crate::mutex::lock_anyway;

/// Counters from which a throttle computes how much the node's files have grown during background work. The
/// state's database file grows because the work keeps a read transaction open, which prevents the reuse of
/// pages. The Raft log grows because it is not purged meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    /// The size of the state's database file when it was last measured.
    pub(crate) file_bytes: AtomicU64,
    /// Bytes of requests applied since the store was opened.
    pub(crate) applied_bytes: AtomicU64,
}

impl Sizes {
    fn load(&self) -> (u64, u64) {
        (self.file_bytes.load(Ordering::Relaxed), self.applied_bytes.load(Ordering::Relaxed))
    }
}

/// Divides one background job into steps, and pauses between them so that the job does not hold up the log's
/// syncs.
pub(crate) struct Throttle {
    watermarks: Arc<Watermarks>,
    sizes: Arc<Sizes>,
    first_sizes: (u64, u64),
    policy: ThrottlePolicy,
    last_step_ended: Instant,
    /// The running totals of the log's syncs (count and duration), as they were at the end of the last step.
    log: LogSyncs,
    step_began: Instant,
    /// The bytes that this step has processed so far.
    counted_bytes: usize,
}

impl Throttle {
    pub(crate) fn begin(watermarks: Arc<Watermarks>, sizes: Arc<Sizes>) -> Self {
        let now = Instant::now();
        let log = watermarks.syncs().of_log();
        let first_sizes = sizes.load();
        let policy = ThrottlePolicy::new(first_sizes.0, log.usual);
        Self {
            watermarks,
            sizes,
            first_sizes,
            policy,
            last_step_ended: now,
            log,
            step_began: now,
            counted_bytes: 0,
        }
    }

    /// Limits how much the state may grow before the work stops pausing, to a fraction of `spare_bytes`.
    /// `spare_bytes` is the spare disk space.
    pub(crate) fn within(self, spare_bytes: u64) -> Self {
        Self { policy: self.policy.within(spare_bytes), ..self }
    }

    /// Marks the work as low-priority: its pauses are longer, and continue however much the state grows. Use
    /// this only if the work keeps no read view of the state open and no caller waits for it.
    pub(crate) fn unhurried(self) -> Self {
        Self { policy: self.policy.unhurried(), ..self }
    }

    /// The bytes that the current step may still process before it must end.
    pub(crate) fn left_bytes(&self) -> usize {
        self.policy.step_bytes.saturating_sub(self.counted_bytes)
    }

    /// Adds processed bytes to the current step, and returns whether the step has reached its size.
    pub(crate) fn count(&mut self, bytes: usize) -> bool {
        self.counted_bytes += bytes;
        self.left_bytes() == 0
    }

    /// Starts timing a step, so that the time since the last step counts as a pause and not as work.
    pub(crate) fn begin_step(&mut self) {
        self.step_began = Instant::now();
    }

    /// Ends a step, and blocks until the next one may begin.
    pub(crate) fn end_step(&mut self) {
        let pause = self.next_pause();
        // The simulation skips the pause. It has only one thread, and its virtual time does not advance while
        // that thread sleeps.
        if !cfg!(madsim) {
            std::thread::sleep(pause);
        }
        self.begin_step();
    }

    /// Like [`Self::end_step`], but sleeps asynchronously.
    pub(crate) async fn end_step_in_task(&mut self) {
        let pause = self.next_pause();
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        self.begin_step();
    }

    fn next_pause(&mut self) -> Duration {
        let now = Instant::now();
        let syncs = self.watermarks.syncs();
        let log = syncs.of_log();
        let ((file, applied), (first_file, first_applied)) = (self.sizes.load(), self.first_sizes);
        let (policy, pause) = self.policy.after(Step {
            took: now - self.step_began,
            elapsed: now - self.last_step_ended,
            log_syncs: u32::try_from(log.count - self.log.count).unwrap_or(u32::MAX),
            log_sync_time: log.time - self.log.time,
            is_log_syncing: syncs.under_way_to(SyncedFile::Log, now).is_some(),
            grown_bytes: file.saturating_sub(first_file).max(applied - first_applied),
        });
        (self.policy, self.log, self.last_step_ended, self.counted_bytes) = (policy, log, now, 0);
        pause
    }
}

/// A throttle that several writers share, for background work that writes several files one after another.
#[derive(Clone)]
pub(crate) struct SharedThrottle(Arc<Mutex<Throttle>>);

impl From<Throttle> for SharedThrottle {
    fn from(throttle: Throttle) -> Self {
        Self(Arc::new(Mutex::new(throttle)))
    }
}

/// A writer for background work. Each time it has written a step's worth of bytes, it flushes them to the
/// disk and then pauses for as long as its throttle demands.
pub(crate) struct ThrottledWriter<W, S> {
    file: W,
    sync: S,
    throttle: SharedThrottle,
}

impl<W: Write, S: Fn() -> io::Result<()>> ThrottledWriter<W, S> {
    /// Creates a throttled writer for `file`. `sync` is called after each step, to flush the written bytes to
    /// the disk.
    pub(crate) fn new(throttle: impl Into<SharedThrottle>, file: W, sync: S) -> Self {
        Self { file, sync, throttle: throttle.into() }
    }
}

impl<W: Write, S: Fn() -> io::Result<()>> Write for ThrottledWriter<W, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut throttle = lock_anyway(&self.throttle.0);
        // Write only as much of the buffer as the current step of the throttle still allows.
        let written = self.file.write(&bytes[..bytes.len().min(throttle.left_bytes())])?;
        if throttle.count(written) {
            (self.sync)()?;
            throttle.end_step();
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_paced_file_is_synced_step_by_step() {
        let (mut written, syncs) = (Vec::new(), Cell::new(0));
        let mut throttled =
            ThrottledWriter::new(Throttle::begin(Arc::default(), Arc::default()), &mut written, || {
                syncs.set(syncs.get() + 1);
                Ok(())
            });
        throttled.write_all(&vec![7; 3 * STEP_MAX_BYTES]).unwrap();
        assert_eq!(written.len(), 3 * STEP_MAX_BYTES);
        assert_eq!(syncs.get(), 4 + 2, "four steps grow to the largest size");
    }

    #[test]
    fn work_pauses_once_the_log_is_synced_and_until_the_file_or_the_log_has_grown() {
        let pauses = |throttle: &mut Throttle| {
            throttle.step_began -= Duration::from_millis(10);
            !throttle.next_pause().is_zero()
        };
        let (watermarks, sizes) = (Arc::<Watermarks>::default(), Arc::<Sizes>::default());
        for size in [&sizes.applied_bytes, &sizes.file_bytes] {
            let mut throttle = Throttle::begin(watermarks.clone(), sizes.clone());
            assert!(!pauses(&mut throttle));
            watermarks.syncs().time(SyncedFile::Log, || ());
            assert!(pauses(&mut throttle));
            watermarks.syncs().time(SyncedFile::Log, || ());
            size.store(1 << 30, Ordering::Relaxed);
            assert!(!pauses(&mut throttle));
        }
    }
}
