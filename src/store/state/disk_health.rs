//! Reports the health of a node's disk, from its free space and the latency of its syncs.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::{DiskState, DiskStatus, limits};
use tokio::sync::OwnedMutexGuard;

use super::StateReader;
use super::disk_space::{
    DISK_BYTES_PER_REQUEST_BYTE, DISK_PROBE_WAIT_MS, Fullness, Growth, NoSpace, ReservedSpace, Space,
};
use crate::files::durability::fsync_monitor::{
    HEARTBEAT_GAP_MAX_MS, SYNC_SLOW_MS, SYNC_STALLED_MS, SyncMonitor,
};
use crate::files::durability::watermarks::Watermarks;
use crate::mutex::lock;
use crate::runtime;

/// The pause between two periodic measurements of the free disk space. Between measurements, the estimated
/// size of each write is subtracted from the last result.
pub const DISK_WATCH_INTERVAL_MS: u64 = 500;

/// How long a follower with a nearly full disk waits for space before it refuses the leader's entries. The
/// leader then sends them again. This wait is shorter than the leader's timeout for the call that sends the
/// entries.
const DISK_APPEND_WAIT_MS: u64 = 2_000;

/// After this node refuses the leader's entries or snapshot for lack of disk space, it reports that refusal
/// for this long. A leader that still has the data sends it again much sooner, and each new refusal restarts
/// the period.
const REFUSAL_VALID: Duration = Duration::from_secs(60);

const _: () = assert!(DISK_WATCH_INTERVAL_MS + DISK_PROBE_WAIT_MS < HEARTBEAT_GAP_MAX_MS);
const _: () = assert!(SYNC_STALLED_MS + DISK_WATCH_INTERVAL_MS < limits::REQUEST_TIMEOUT_MS);

/// Tracks the free space and the sync latency of the data directory's disk, and reserves space on it for
/// writes.
pub struct DiskHealth {
    space: Arc<Space>,
    watermarks: Arc<Watermarks>,
    state: StateReader,
    /// Held while a checkpoint is written to resolve a shortage of space, so that only one such checkpoint
    /// runs at a time. The disk may hang, so the writing thread keeps the lock even after its caller has
    /// given up. Other callers wait for the lock, and then usually need no checkpoint of their own.
    saving: Arc<tokio::sync::Mutex<()>>,
    /// Set while this node refuses the leader's entries or snapshot for lack of disk space. It holds the
    /// `NoSpace` error of the first refusal, and the time of the last refusal. It is cleared when entries or
    /// a snapshot are accepted.
    refused: Mutex<Option<(NoSpace, Instant)>>,
    medium: &'static str,
}

impl DiskHealth {
    /// Creates a monitor that reads the free space from `space`, and the sync times from `watermarks`.
    /// `state` is used to write a checkpoint when space is short.
    pub fn new(space: Arc<Space>, watermarks: Arc<Watermarks>, state: StateReader) -> Self {
        Self { space, watermarks, state, saving: Arc::default(), refused: Mutex::default(), medium: "disk" }
    }

    /// Makes messages say "in-memory storage" instead of "disk".
    #[must_use]
    pub fn in_memory(self) -> Self {
        Self { medium: "in-memory storage", ..self }
    }

    /// The word for this node's storage in messages: "disk" or "in-memory storage".
    pub fn medium(&self) -> &'static str {
        self.medium
    }

    /// Reserves disk space for a change; see [`Space::reserve`]. Earlier changes that are still only in
    /// memory count against the free space at their largest possible size. If that estimate may be why the
    /// new change does not fit, this writes a checkpoint to learn their real size, and tries again.
    ///
    /// # Errors
    /// [`NoSpace`].
    pub async fn reserve(&self, growth: Growth, needed_bytes: u64) -> Result<ReservedSpace, NoSpace> {
        self.space.refresh_for(growth, needed_bytes).await;
        let refused = self.space.reserve(growth, needed_bytes);
        if refused.is_ok() || !self.space.would_checkpoint_help(growth) {
            return refused;
        }
        let saving = self.saving.clone().lock_owned().await;
        let refused = self.space.reserve(growth, needed_bytes);
        if refused.is_ok() || !self.space.would_checkpoint_help(growth) {
            return refused;
        }
        self.checkpoint(saving).await;
        self.space.reserve(growth, needed_bytes)
    }

    /// Writes a checkpoint and then measures the free space. Changes that were only in memory then count at
    /// their real size on disk, instead of an estimate. A failure is only logged here, because the store
    /// itself raises the alarm that makes the node exit.
    async fn checkpoint(&self, saving: OwnedMutexGuard<()>) {
        let state = self.state.clone();
        let space = self.space.clone();
        let saved = runtime::blocking(move || {
            let _saving = saving;
            // Checkpoint twice. If a write finishes while a checkpoint runs, the space accounting keeps that
            // write's estimate until the next checkpoint. The second checkpoint clears such estimates, and
            // has little or nothing to write.
            let saved = state.checkpoint().and_then(|_| state.checkpoint());
            space.measure();
            saved
        });
        match saved.await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::warn!("the checkpoint to measure free space failed: {error}");
            }
            Err(error) => tracing::error!("the checkpoint was interrupted: {error}"),
        }
    }

    /// The tracker of the disk's free space.
    pub fn space(&self) -> &Arc<Space> {
        &self.space
    }

    /// The monitor that times the disk's syncs.
    pub fn syncs(&self) -> &SyncMonitor {
        self.watermarks.syncs()
    }

    /// The disk's status, based on the last measurement of its free space and on how long the sync in
    /// progress has taken.
    pub fn status(&self, now: Instant) -> DiskStatus {
        let found = self.space.last_measurement();
        let sync = self.watermarks.syncs().in_progress(now).map_or(Duration::ZERO, |(_, time)| time);
        let state = if self.watermarks.syncs().is_stalled(now) {
            DiskState::Stalled
        } else {
            match found.map(|found| found.fullness) {
                Some(Fullness::LastReserve) => DiskState::Exhausted,
                Some(Fullness::Reserve) => DiskState::Full,
                _ if sync >= Duration::from_millis(SYNC_SLOW_MS) => DiskState::Slow,
                _ => DiskState::Well,
            }
        };
        DiskStatus {
            state,
            free_bytes: found.map(|found| found.free_bytes),
            reserve_bytes: found.map(|found| found.reserve_bytes),
            sync_ms: u64::try_from(sync.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// If the disk sync in progress has taken at least `SYNC_STALLED_MS`, returns how long it has taken.
    /// Nothing can be made durable during such a stall.
    pub fn hanging(&self, now: Instant) -> Option<Duration> {
        let stalled = Duration::from_millis(SYNC_STALLED_MS);
        let (_, time) = self.watermarks.syncs().in_progress(now)?;
        (time >= stalled).then_some(time)
    }

    /// Reserves disk space to append `bytes` of entries from the leader, and waits up to
    /// `DISK_APPEND_WAIT_MS` for that space if necessary. Returns whether the entries fit.
    pub async fn space_for_entries(&self, bytes: u64) -> bool {
        let needed_bytes = bytes.saturating_mul(DISK_BYTES_PER_REQUEST_BYTE);
        self.space.refresh_for(Growth::Frees, needed_bytes).await;
        // Making space may involve writing a checkpoint. The timeout covers that too, because the disk may
        // hang.
        let bound = Duration::from_millis(DISK_APPEND_WAIT_MS);
        let has_room = self.space.take_entries(needed_bytes)
            || tokio::time::timeout(bound, self.take_once_there_is_room(needed_bytes)).await.is_ok();
        self.note_refusal(if has_room { None } else { self.space.fits(needed_bytes).err() });
        has_room
    }

    /// Measures the free space, and checks that a leader's snapshot of at most `needed_bytes` fits.
    ///
    /// # Errors
    /// [`NoSpace`].
    pub async fn space_for_snapshot(&self, needed_bytes: u64) -> Result<(), NoSpace> {
        // Measure again, because the last measurement may count the file of an interrupted snapshot transfer
        // as used space.
        self.space.refresh().await;
        let fits = self.space.fits(needed_bytes);
        self.note_refusal(fits.err());
        fits
    }

    /// If this node is refusing the leader's entries or snapshot for lack of disk space, returns the shortage
    /// at the first refusal. Returns `None` once that data fits, once other data was accepted, or after
    /// `REFUSAL_VALID` without another refusal.
    pub fn refusal(&self, now: Instant) -> Option<NoSpace> {
        let mut refused = lock(&self.refused);
        refused.take_if(|(first, last)| {
            now.saturating_duration_since(*last) >= REFUSAL_VALID
                || self.space.fits(first.needed_bytes).is_ok()
        });
        refused.map(|(first, _)| first)
    }

    fn note_refusal(&self, no_room: Option<NoSpace>) {
        let mut refused = lock(&self.refused);
        *refused = no_room.map(|no_room| (refused.map_or(no_room, |(first, _)| first), Instant::now()));
    }

    async fn take_once_there_is_room(&self, needed_bytes: u64) {
        loop {
            if self.space.would_checkpoint_help(Growth::Frees) {
                let saving = self.saving.clone().lock_owned().await;
                self.checkpoint(saving).await;
            }
            if self.space.take_entries(needed_bytes) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(DISK_WATCH_INTERVAL_MS)).await;
            self.space.refresh().await;
        }
    }
}
