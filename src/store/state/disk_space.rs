//! Accounts for the free space of the data directory's file system, and decides which writes may use it.
//!
//! A database cannot continue after a write fails on a full disk. So some space is kept in reserve, and
//! writes are refused before the disk is full. The final part of that reserve, called the last reserve, is
//! only for votes, checkpoints and a restart. Changes that free space must never be refused sooner than
//! changes that add data. Refusals end by themselves once there is space again.
//!
//! # Invariants
//!
//! - An admitted change counts against the free space, at its largest possible size, until a checkpoint has
//!   written it. Until then the file system does not see it. No admitted change uses the last reserve.
//! - Writes that add data are refused once only the reserve is free. Deletes and compactions may use the
//!   reserve, except for the last reserve.
//! - Once refused, writes that add data stay refused until the free space exceeds the reserve by a margin. If
//!   a temporary file caused the refusal, no margin is needed.
//! - A network file system may never answer. So no async task queries the free space, and `State` is not
//!   locked during a query.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::limits;
use bytesize::ByteSize;
use tokio::sync::Notify;

use crate::apply::{COPY_CEILING_BYTES, DELETE_CEILING_BYTES};
use crate::files::disk::Capacity;
use crate::files::durability::watermarks::Watermarks;
use crate::mutex::lock;
use crate::runtime;

/// The default reserve of free disk space is 1/N of the disk's size, where N is this number, clamped to a
/// minimum and a maximum. Writes that add data are refused once only the reserve is free. The reserve is kept
/// for deletes, which write before they free anything, for compactions, and for requests that were accepted
/// before the disk was found to be full.
const DISK_RESERVE_DIVISOR: u64 = 8;

/// The minimum for the default reserve of free disk space. If a quarter of the disk is less than this, that
/// quarter is the minimum instead. For comparison, the largest write grows the files by a few megabytes.
pub const DISK_RESERVE_DEFAULT_MIN_BYTES: u64 = 16 * 1024 * 1024;

/// The maximum for the default reserve of free disk space. It is enough for several of the largest requests,
/// and a larger reserve would only leave less space for data.
pub const DISK_RESERVE_DEFAULT_MAX_BYTES: u64 = 1024 * 1024 * 1024;

/// The "last reserve" is the final 1/N of the reserve of free disk space, where N is this number. Only votes,
/// checkpoints and a restart may use it. Deletes and a leader's entries are refused if they would need it.
pub const DISK_LAST_RESERVE_DIVISOR: u64 = 4;

/// Sets the margin for accepting writes again after the disk was full. The free space must exceed the reserve
/// by `reserve / DISK_RECOVERED_DIVISOR`. Without this margin, a nearly full disk would keep alternating
/// between full and healthy.
const DISK_RECOVERED_DIVISOR: u64 = 4;

/// The most disk space that one byte of a request can take until it is compacted. The factor covers three
/// effects. The byte is stored in both the log and the state. A database page can be twice as large as its
/// content. A page exists twice while it is being copied.
pub const DISK_BYTES_PER_REQUEST_BYTE: u64 = 6;

/// The most disk space that one byte of a deleted key can take until the deletion is compacted. Two rows hold
/// the key, their pages can be twice as large as their content, and those pages are copied.
pub const DISK_BYTES_PER_DELETED_BYTE: u64 = 6;

/// The most bytes by which one request can grow the files on disk. It assumes a request of the maximum size
/// that also deletes and copies as much as is allowed.
const REQUEST_GROWTH_MAX_BYTES: u64 = limits::ENTRY_MAX_BYTES as u64 * DISK_BYTES_PER_REQUEST_BYTE
    + (DELETE_CEILING_BYTES + limits::DELETE_CEILING_KEYS * limits::KV_OVERHEAD_BYTES + COPY_CEILING_BYTES)
        as u64
        * DISK_BYTES_PER_DELETED_BYTE;

/// On a nearly full disk, the free space is measured again whenever requests have asked for this many bytes
/// since the last measurement. An old measurement can be wrong, because other programs also use the disk.
const DISK_PROBE_EVERY_BYTES: u64 = 256 * 1024;

/// How long a task waits for a measurement of the free space before it continues with the previous result.
/// Even a network file system answers within this time if it is healthy.
pub(crate) const DISK_PROBE_WAIT_MS: u64 = 200;

const _: () = assert!(DISK_RESERVE_DEFAULT_MIN_BYTES < DISK_RESERVE_DEFAULT_MAX_BYTES);

/// Queries the size and the free space of the file system. It may block.
pub type Probe = Box<dyn Fn() -> io::Result<Capacity> + Send + Sync>;

/// The long-term effect of a change on the disk's usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// The change adds data.
    Adds,
    /// The change frees space or adds no data, although writing it takes a little space at first.
    Frees,
}

/// There is too little disk space for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoSpace {
    /// The measured free space, minus the space that already accepted changes may still take.
    pub free_bytes: u64,
    /// The reserved space that applies to this change. For a change that adds data, that is the disk's whole
    /// reserve. For any other change, it is only the part of the reserve that is kept for votes, checkpoints
    /// and a restart.
    pub kept_bytes: u64,
    /// The most space that the change may take.
    pub needed_bytes: u64,
}

impl NoSpace {
    /// Converts this shortage to the I/O error for a file that does not fit onto the disk.
    pub(crate) fn into_error(self) -> io::Error {
        let [needed, free, kept] = [self.needed_bytes, self.free_bytes, self.kept_bytes].map(ByteSize);
        let reason = format!("it needs up to {needed}, with {free} free and {kept} reserved");
        io::Error::new(io::ErrorKind::StorageFull, reason)
    }
}

/// How full the disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fullness {
    /// There is enough free space, and writes that add data are accepted.
    Ok,
    /// The free space has fallen below the reserve, so writes that add data are refused.
    Reserve,
    /// The free space has fallen into the final part of the reserve, which is kept for votes, checkpoints and
    /// a restart. Deletes and a leader's entries are now refused, as well as writes that add data.
    LastReserve,
}

/// The result of a measurement of the free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Measurement {
    /// How full the disk is.
    pub fullness: Fullness,
    /// The free space that the file system reported.
    pub free_bytes: u64,
    /// The size of the reserve: the free space below which writes that add data are refused.
    pub reserve_bytes: u64,
}

/// Tracks the free disk space of one data directory, and decides whether a change fits. If no file system is
/// monitored, every change fits.
#[derive(derive_more::Debug)]
#[debug("Space({:?})", self.last_measurement())]
pub struct Space(Option<Watched>);

struct Watched {
    probe: Probe,
    /// The configured reserve: the free space below which writes that add data are refused. If it is `None`,
    /// a default that depends on the disk's size is used.
    reserve_bytes: Option<u64>,
    /// Supplies the count of the state's checkpoints. When that count grows, the estimates in
    /// `State::unsaved` can be dropped.
    watermarks: Arc<Watermarks>,
    state: Mutex<State>,
    /// Whether the last measurement failed, so that repeated failures are logged only once. The mutex is held
    /// during each measurement, so that an older result never replaces a newer one.
    probe_failed: Mutex<bool>,
    /// Held by the blocking thread that measures the free space for an async task. Other tasks wait for this
    /// lock before they start a thread, so a hanging disk blocks only one thread.
    refreshing: Arc<tokio::sync::Mutex<()>>,
    /// Notified when the refusal of writes begins or ends.
    refusal_changed: Notify,
}

#[derive(Debug)]
struct State {
    capacity: Capacity,
    /// The most space that the admitted changes in flight may take.
    in_flight_bytes: u64,
    /// Upper estimates of the disk space for changes that have finished, but may not be checkpointed yet. A
    /// change is added to element 0. When a measurement notices a new checkpoint, element 0 moves to element
    /// 1, and the old element 1 is dropped. An estimate thus lasts for two checkpoints, because the first may
    /// have begun before the change finished.
    unsaved: [u64; 2],
    /// The number of checkpoints at the last measurement.
    checkpoints: u64,
    /// The space that changes have asked for since the last measurement.
    requested_since_probe: u64,
    /// Whether writes that add data are refused.
    refusing: bool,
    /// Whether a temporary file has taken space on a nearly full disk. While this is set, refused writes are
    /// accepted again as soon as the free space is back at the reserve. The usual margin above the reserve is
    /// not required.
    is_use_temporary: bool,
}

impl Space {
    /// Unlimited space, in which every change fits.
    pub fn unlimited() -> Self {
        Self(None)
    }

    /// Monitors a file system. If it reports no size, as ramfs and some FUSE file systems do, its space
    /// counts as unlimited. The call blocks.
    ///
    /// # Errors
    /// If the file system cannot be queried.
    pub fn watch(probe: Probe, reserve_bytes: Option<u64>, watermarks: Arc<Watermarks>) -> io::Result<Self> {
        let capacity = probe()?;
        if capacity.total_bytes == 0 {
            tracing::warn!(
                "the file system of the data directory reports no size, so the node cannot refuse writes before it is full, and exits then. Monitor its free space"
            );
            return Ok(Self::unlimited());
        }
        let state = State {
            capacity,
            in_flight_bytes: 0,
            unsaved: [0; 2],
            checkpoints: watermarks.checkpoints(),
            requested_since_probe: 0,
            refusing: false,
            is_use_temporary: false,
        };
        let watched = Watched {
            probe,
            reserve_bytes,
            watermarks,
            state: Mutex::new(state),
            probe_failed: Mutex::new(false),
            refreshing: Arc::default(),
            refusal_changed: Notify::new(),
        };
        watched.measure();
        Ok(Self(Some(watched)))
    }

    /// Measures the free space. Returns `None` if the space is unlimited. It blocks.
    pub fn measure(&self) -> Option<Measurement> {
        self.0.as_ref()?.measure();
        self.last_measurement()
    }

    /// Measures the free space on another thread, and waits for the result for a limited time. Call it
    /// periodically.
    pub async fn refresh(self: &Arc<Self>) {
        let Some(watched) = &self.0 else { return };
        let measure = async {
            let turn = watched.refreshing.clone().lock_owned().await;
            let space = Arc::clone(self);
            let measure = move || {
                let _turn = turn;
                space.measure();
            };
            runtime::blocking(measure).await
        };
        tokio::time::timeout(Duration::from_millis(DISK_PROBE_WAIT_MS), measure).await.ok();
    }

    /// Refreshes the measurement of the free space before a change of `needed_bytes`, but only in these
    /// cases:
    ///
    /// - The change would otherwise be refused.
    /// - The disk is nearly full, and changes have asked for `DISK_PROBE_EVERY_BYTES` since the last
    ///   measurement.
    pub(crate) async fn refresh_for(self: &Arc<Self>, growth: Growth, needed_bytes: u64) {
        if self.0.as_ref().is_some_and(|watched| watched.needs_probe(growth, needed_bytes)) {
            self.refresh().await;
        }
    }

    /// Claims `needed_bytes` of disk space for log entries from the leader. The bytes count as used until a
    /// checkpoint has written the entries' changes. Returns false, and claims nothing, if they do not fit.
    pub fn take_entries(&self, needed_bytes: u64) -> bool {
        let Some(watched) = &self.0 else { return true };
        let mut state = lock(&watched.state);
        if watched.fits(&state, Growth::Frees, needed_bytes).is_err() {
            return false;
        }
        state.unsaved[0] = state.unsaved[0].saturating_add(needed_bytes);
        true
    }

    /// Whether writing a checkpoint might let a refused change fit. Finished changes count at their largest
    /// possible size until a checkpoint has written them, and at their real size afterwards.
    pub fn would_checkpoint_help(&self, growth: Growth) -> bool {
        self.0.as_ref().is_some_and(|watched| {
            let state = lock(&watched.state);
            let is_final = growth == Growth::Adds && state.refusing;
            !is_final && state.unsaved != [0; 2]
        })
    }

    /// Waits until the node starts or stops refusing writes for lack of disk space.
    pub async fn refusal_changed(&self) {
        match &self.0 {
            Some(watched) => watched.refusal_changed.notified().await,
            None => std::future::pending().await,
        }
    }

    /// The result of the last measurement.
    pub fn last_measurement(&self) -> Option<Measurement> {
        let watched = self.0.as_ref()?;
        Some(watched.last_measurement(&lock(&watched.state)))
    }

    /// The free space above the reserve, as of the last measurement. That is how much can be used before
    /// writes that add data are refused. It is `u64::MAX` if the space is unlimited.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.last_measurement().map_or(u64::MAX, |found| found.free_bytes.saturating_sub(found.reserve_bytes))
    }

    /// Whether there is enough disk space even for the request that would grow the files most.
    pub fn fits_any_request(&self) -> bool {
        self.0.as_ref().is_none_or(|watched| watched.fits_any_request(&lock(&watched.state)))
    }

    /// Reserves `needed_bytes` of disk space for a change. The bytes count as used until the returned guard
    /// is dropped and a later checkpoint has written the change.
    ///
    /// # Errors
    ///
    /// [`NoSpace`].
    pub fn reserve(self: &Arc<Self>, growth: Growth, needed_bytes: u64) -> Result<ReservedSpace, NoSpace> {
        if let Some(watched) = &self.0 {
            let mut state = lock(&watched.state);
            watched.fits(&state, growth, needed_bytes)?;
            state.in_flight_bytes = state.in_flight_bytes.saturating_add(needed_bytes);
        }
        Ok(ReservedSpace { space: Arc::clone(self), bytes: needed_bytes })
    }

    /// Checks that `needed_bytes` fit without using the space that is reserved for votes, checkpoints and a
    /// restart. It relies on the last measurement, and does not measure again.
    pub(crate) fn fits(&self, needed_bytes: u64) -> Result<(), NoSpace> {
        let Some(watched) = &self.0 else { return Ok(()) };
        watched.fits(&lock(&watched.state), Growth::Frees, needed_bytes)
    }

    /// Measures the free space, and checks that `needed_bytes` fit without using the space that is reserved
    /// for votes, checkpoints and a restart. The call blocks.
    ///
    /// # Errors
    ///
    /// [`NoSpace`], with the free and the reserved bytes.
    pub fn fits_now(&self, needed_bytes: u64) -> Result<(), NoSpace> {
        self.measure();
        self.fits(needed_bytes)
    }

    /// Measures the free space, and returns whether `needed_bytes` can be used without causing writes to be
    /// refused. The whole reserve must remain free, plus the margin that is needed to accept writes again.
    /// The call blocks.
    pub(crate) fn fits_beside_writes(&self, needed_bytes: u64) -> bool {
        let Some(watched) = &self.0 else { return true };
        watched.measure();
        let state = lock(&watched.state);
        state.free() >= watched.recovered_mark(&state).saturating_add(needed_bytes)
    }

    /// Checks that a write of `needed_bytes` to a temporary file fits onto the disk. It calls
    /// [`Self::note_temporary_use`], and then [`Self::fits_now`].
    pub(crate) fn admit_temporary(&self, needed_bytes: u64) -> Result<(), NoSpace> {
        self.note_temporary_use();
        self.fits_now(needed_bytes)
    }

    /// Records that a temporary file is taking space, if the disk is nearly full. Should that file cause
    /// writes to be refused, they are accepted again as soon as the free space reaches the reserve. The usual
    /// margin above the reserve is not required.
    pub(crate) fn note_temporary_use(&self) {
        let Some(watched) = &self.0 else { return };
        let mut state = lock(&watched.state);
        state.is_use_temporary |=
            !state.refusing && state.capacity.free_bytes < watched.recovered_mark(&state);
    }
}

impl Watched {
    /// Adds `needed_bytes` to the space requested since the last measurement. Returns whether the free space
    /// must be measured again before this change is admitted or refused.
    fn needs_probe(&self, growth: Growth, needed_bytes: u64) -> bool {
        let mut state = lock(&self.state);
        state.requested_since_probe = state.requested_since_probe.saturating_add(needed_bytes);
        if state.requested_since_probe >= DISK_PROBE_EVERY_BYTES && !self.fits_any_request(&state) {
            // The counter is reset before the measurement, so that the changes which follow do not wait for a
            // measurement too.
            state.requested_since_probe = 0;
            return true;
        }
        // If the change seems not to fit, measure before refusing it. A checkpoint may since have written
        // changes that still count at their estimated size.
        self.fits(&state, growth, needed_bytes).is_err()
    }

    fn measure(&self) {
        let mut probe_failed = lock(&self.probe_failed);
        // Read the checkpoint count and the estimate for unsaved changes before querying the free space. In
        // the other order, a checkpoint could finish after the query. Its changes' estimate would then be
        // dropped, although the measured free space does not reflect them yet.
        let checkpoints = self.watermarks.checkpoints();
        let before = lock(&self.state).unsaved[0];
        let asked = (self.probe)();
        let mut state = lock(&self.state);
        let had_failed = std::mem::replace(&mut *probe_failed, asked.is_err());
        match asked {
            Ok(capacity) => {
                let meanwhile = state.unsaved[0] - before;
                state.capacity = capacity;
                state.unsaved = match checkpoints - state.checkpoints {
                    0 => state.unsaved,
                    1 => [meanwhile, before],
                    _ => [meanwhile, 0],
                };
                state.checkpoints = checkpoints;
            }
            // While measurements fail, admitted changes keep counting at their estimated size. That
            // underestimates the free space, which is safe.
            Err(_) if had_failed => {}
            Err(error) => tracing::warn!("cannot determine the free space of the data directory: {error}"),
        }
        state.requested_since_probe = 0;
        self.update_refusal(&mut state);
    }

    fn update_refusal(&self, state: &mut State) {
        let (reserve, _) = self.reserves(state);
        state.is_use_temporary &= state.capacity.free_bytes < self.recovered_mark(state);
        let recovered = if state.is_use_temporary { reserve } else { self.recovered_mark(state) };
        let refusing = state.capacity.free_bytes < if state.refusing { recovered } else { reserve };
        if refusing != state.refusing {
            state.refusing = refusing;
            state.is_use_temporary &= refusing;
            self.refusal_changed.notify_one();
        }
    }

    fn fits_any_request(&self, state: &State) -> bool {
        self.fits(state, Growth::Adds, REQUEST_GROWTH_MAX_BYTES).is_ok()
    }

    fn fits(&self, state: &State, growth: Growth, needed_bytes: u64) -> Result<(), NoSpace> {
        let (reserve, last) = self.reserves(state);
        let free = state.free();
        let beside_last = free >= last.saturating_add(needed_bytes);
        let (fits, kept_bytes) = match growth {
            Growth::Adds => (!state.refusing && free >= reserve && beside_last, reserve),
            Growth::Frees => (beside_last, last),
        };
        if fits { Ok(()) } else { Err(NoSpace { free_bytes: free, kept_bytes, needed_bytes }) }
    }

    fn last_measurement(&self, state: &State) -> Measurement {
        let (reserve_bytes, last) = self.reserves(state);
        let fullness = match state.capacity.free_bytes {
            free if free < last => Fullness::LastReserve,
            _ if state.refusing => Fullness::Reserve,
            _ => Fullness::Ok,
        };
        Measurement { fullness, free_bytes: state.capacity.free_bytes, reserve_bytes }
    }

    /// The free space that is needed, once writes are refused, before they are accepted again: the reserve
    /// plus a margin.
    fn recovered_mark(&self, state: &State) -> u64 {
        let (reserve, _) = self.reserves(state);
        reserve.saturating_add(reserve / DISK_RECOVERED_DIVISOR)
    }

    /// Returns two sizes in bytes. The first is the reserve, the free space below which writes that add data
    /// are refused. The second is the final part of that reserve, which only votes, checkpoints and a restart
    /// may use.
    fn reserves(&self, state: &State) -> (u64, u64) {
        let reserve = self.reserve_bytes.unwrap_or_else(|| default_reserve(state.capacity.total_bytes));
        (reserve, reserve / DISK_LAST_RESERVE_DIVISOR)
    }
}

impl State {
    fn free(&self) -> u64 {
        let counted = self.unsaved.iter().fold(self.in_flight_bytes, |sum, bytes| sum.saturating_add(*bytes));
        self.capacity.free_bytes.saturating_sub(counted)
    }
}

/// The free space to keep in reserve if none is configured: a fixed fraction of the disk's size, clamped to a
/// minimum and a maximum.
fn default_reserve(total_bytes: u64) -> u64 {
    let least = DISK_RESERVE_DEFAULT_MIN_BYTES.min(total_bytes / 4);
    (total_bytes / DISK_RESERVE_DIVISOR).clamp(least, DISK_RESERVE_DEFAULT_MAX_BYTES)
}

/// A guard for the disk space that is reserved for a change in flight. After the guard is dropped, the space
/// still counts as used until a checkpoint has written the change.
#[derive(Debug)]
#[must_use = "the room is held only as long as this lives"]
pub struct ReservedSpace {
    space: Arc<Space>,
    bytes: u64,
}

impl Drop for ReservedSpace {
    fn drop(&mut self) {
        if let Some(watched) = &self.space.0 {
            let mut state = lock(&watched.state);
            state.in_flight_bytes =
                state.in_flight_bytes.checked_sub(self.bytes).expect("it was counted when it came in");
            state.unsaved[0] = state.unsaved[0].saturating_add(self.bytes);
        }
    }
}

#[cfg(test)]
mod tests;
