//! Decides how large the next step of background work is, and how long to pause before it. This module reads
//! no clock.
//!
//! While the Raft log is being written, steps are short, because a log sync has to wait until the current
//! step's bytes are on disk. If log syncs take longer than usual, the extra time counts as a debt, which the
//! work pays off by pausing. This also covers delays that the work causes indirectly, for example if another
//! process on the same disk receives the snapshot that the work sends.
//!
//! # Invariants
//!
//! - There is no pause while the log is idle.
//! - A pause is at most a fixed multiple of the step's duration or of `STEP_TARGET`, so the work finishes
//!   under any load.
//! - Pauses prolong the work, and the state's files grow meanwhile. Once that growth reaches a limit (the
//!   allowance), there are no more pauses. Low-priority (unhurried) work has no such limit.

use std::time::Duration;

/// Bytes of the largest step. Larger ones are no faster.
pub(crate) const STEP_MAX_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of the smallest step. A sync of fewer bytes takes just as long.
pub(super) const STEP_MIN_BYTES: usize = 256 * 1024;

/// The duration that one step of background work aims for while the Raft log is being written. About half of
/// it is spent waiting for the disk.
const STEP_TARGET: Duration = Duration::from_millis(10);

/// Time without a sync after which the log counts as idle.
const IDLE_AFTER: Duration = Duration::from_millis(250);

/// Background work aims to delay the Raft log's syncs by at most a quarter of the time that it runs,
/// including its pauses. If it has delayed them more, it pauses to make up for that.
const LOG_DELAY_DIVISOR: u32 = 4;

/// While background work is throttled, it pauses after each step for 1/N of the step's duration, where N is
/// this number, even if it has delayed no log sync. This leaves CPU time for client requests. Otherwise
/// pauses would depend only on log sync times, which do not reveal that requests are waiting for a core.
const PAUSE_MIN_DIVISOR: u32 = 4;

/// The longest pause that makes up for delayed log syncs, as a multiple of the step's duration or of
/// `STEP_TARGET`, whichever is longer. Pauses need a limit, because the log's syncs may be slow for reasons
/// other than the background work.
const PAUSE_MAX_FACTOR: u32 = 4;

/// The shortest pause of low-priority (unhurried) work, as a multiple of a step's duration.
const UNHURRIED_PAUSE_FACTOR: u32 = 9;

/// Upper limit on a single pause of background work, and on the debt: the pause time that the work still owes
/// for having delayed log syncs. The limit keeps one disk stall from slowing the work for long. It also keeps
/// a snapshot's receiver from timing out during a pause.
const DEBT_MAX: Duration = Duration::from_secs(1);

/// A background job stops pausing once the state has grown by 1/N of the size that its file had when the job
/// began, where N is this number. Disks are sized for far more growth than that.
const ALLOWANCE_DIVISOR: u64 = 4;

/// However small the state is, it may grow by this much before background work stops pausing, unless disk
/// space is short. That is about as much as two checkpoints of the state database write.
const ALLOWANCE_MIN_BYTES: u64 = 64 * 1024 * 1024;

/// Background work stops pausing, at the latest, when the state has grown by 1/N of the spare disk space,
/// where N is this number. The rest of the spare space is a margin: both the state's file and the log grow,
/// and they keep growing after the pauses end.
const SPARE_DIVISOR: u64 = 4;

/// The measurements of one step of background work, including the pause before it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Step {
    /// The time of the step alone.
    pub(super) took: Duration,
    /// The time of the step and of the pause before it.
    pub(super) elapsed: Duration,
    /// The number of log syncs that completed during the step and the pause before it.
    pub(super) log_syncs: u32,
    /// The total duration of the syncs counted in `log_syncs`.
    pub(super) log_sync_time: Duration,
    pub(super) is_log_syncing: bool,
    /// The growth of the state since the work began.
    pub(super) grown_bytes: u64,
}

/// Chooses the step sizes and the pauses of one background job, from how much the job delays the log's syncs.
#[derive(Clone, Copy, Debug)]
pub(super) struct ThrottlePolicy {
    /// The size of the next step.
    pub(super) step_bytes: usize,
    usual_sync: Duration,
    allowance_bytes: u64,
    is_unhurried: bool,
    /// Time since the log was last written.
    quiet: Duration,
    /// The pause time that the work still owes for having delayed log syncs. Pausing this long brings the
    /// syncs' total delay down to `1 / LOG_DELAY_DIVISOR` of the time that the work has run, including its
    /// pauses.
    debt: Duration,
}

impl ThrottlePolicy {
    /// The initial policy for a state of `state_bytes`, on a node whose log usually syncs in `usual_sync`.
    pub(super) fn new(state_bytes: u64, usual_sync: Duration) -> Self {
        Self {
            step_bytes: STEP_MIN_BYTES,
            usual_sync,
            allowance_bytes: (state_bytes / ALLOWANCE_DIVISOR).max(ALLOWANCE_MIN_BYTES),
            is_unhurried: false,
            quiet: IDLE_AFTER,
            debt: Duration::ZERO,
        }
    }

    /// Limits how much the state may grow before the work stops pausing, to at most
    /// `spare_bytes / SPARE_DIVISOR`. `spare_bytes` is the spare disk space.
    pub(super) fn within(self, spare_bytes: u64) -> Self {
        Self { allowance_bytes: self.allowance_bytes.min(spare_bytes / SPARE_DIVISOR), ..self }
    }

    /// Marks the work as low-priority: its pauses are longer, and continue however much the state grows. Use
    /// this only if the work keeps no read view of the state open and no caller waits for it.
    pub(super) fn unhurried(self) -> Self {
        Self { allowance_bytes: u64::MAX, is_unhurried: true, ..self }
    }

    /// Returns the policy as updated by a finished step, and the pause before the next step.
    pub(super) fn after(self, step: Step) -> (Self, Duration) {
        let is_written = step.log_syncs > 0 || step.is_log_syncing;
        let quiet = if is_written { Duration::ZERO } else { self.quiet + step.elapsed };
        let larger = (2 * self.step_bytes).min(STEP_MAX_BYTES);
        if quiet >= IDLE_AFTER || step.grown_bytes >= self.allowance_bytes {
            return (Self { step_bytes: larger, quiet, debt: Duration::ZERO, ..self }, Duration::ZERO);
        }
        let owed = self.debt + step.log_sync_time * LOG_DELAY_DIVISOR;
        let paid = step.elapsed + self.usual_sync * step.log_syncs * LOG_DELAY_DIVISOR;
        let debt = owed.saturating_sub(paid).min(DEBT_MAX);
        let longest = step.took.max(STEP_TARGET) * PAUSE_MAX_FACTOR;
        let shortest = if self.is_unhurried {
            step.took * UNHURRIED_PAUSE_FACTOR
        } else {
            step.took / PAUSE_MIN_DIVISOR
        };
        let pause = debt.min(longest).max(shortest).min(DEBT_MAX);

        let on_target = self.step_bytes as u128 * STEP_TARGET.as_micros() / step.took.as_micros().max(1);
        let step_bytes = usize::try_from(on_target).unwrap_or(usize::MAX).clamp(STEP_MIN_BYTES, larger);
        (Self { step_bytes, quiet, debt, ..self }, self.shortened(pause, step.grown_bytes))
    }

    /// Shortens a pause as the state's growth nears the limit at which pausing stops. The pause is unchanged
    /// up to half of that limit, and then falls linearly to zero, so that clients' writes slow down
    /// gradually.
    fn shortened(self, pause: Duration, grown_bytes: u64) -> Duration {
        let left = 1.0 - grown_bytes as f64 / self.allowance_bytes as f64;
        pause.mul_f64((2.0 * left).min(1.0))
    }
}

#[cfg(test)]
mod tests;
