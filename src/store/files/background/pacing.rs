//! Decides how large the next step of background work is, and how long the pause before it. It reads no clock.
//!
//! While the log is written, steps are short, because a sync of the log waits for the step that is on its way to the disk. The
//! time that these syncs take beyond their usual time is a debt, which the work pays off with pauses. That includes delays
//! which the work causes through another process, such as a receiver on the same disk.
//!
//! # Invariants
//! - There is no pause while the log is idle.
//! - A pause is at most a fixed multiple of a step or `STEP_TARGET`, so the work ends under any load.
//! - There is no pause once the state has grown by its allowance, which is the most growth that pauses may
//!   cause.

use std::time::Duration;

/// Bytes of the largest step. Larger ones are no faster.
pub(crate) const STEP_MAX_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of the smallest step. A sync of fewer bytes takes just as long.
pub(super) const STEP_MIN_BYTES: usize = 256 * 1024;

/// Time that a step should take while the log is written. About half of it is spent on the disk.
const STEP_TARGET: Duration = Duration::from_millis(10);

/// Time without a sync after which the log counts as idle.
const IDLE_AFTER: Duration = Duration::from_millis(250);

/// Pauses aim to keep the total delay of the log's syncs below the elapsed time divided by this number.
const LOG_DELAY_DIVISOR: u32 = 4;

/// The shortest pause is a step's duration divided by this number. It leaves CPU time to requests, because
/// the log's sync times do not reveal waits for a core.
const PAUSE_MIN_DIVISOR: u32 = 4;

/// The longest pause as a multiple of a step. The log may be slow for reasons that no pause removes.
const PAUSE_MAX_FACTOR: u32 = 4;

/// The shortest pause of work that is in no hurry, as a multiple of a step.
const UNHURRIED_PAUSE_FACTOR: u32 = 9;

/// Limit of a pause and of the debt (the time owed for delaying the log), so that one stall of the disk is soon
/// forgotten and no receiver of a snapshot times out.
const DEBT_MAX: Duration = Duration::from_secs(1);

/// Work stops pausing once the state has grown by its file's size divided by this number. A disk is sized for far more.
const ALLOWANCE_DIVISOR: u64 = 4;

/// The growth after which work on a small state stops pausing. It is about two checkpoints.
const ALLOWANCE_MIN_BYTES: u64 = 64 * 1024 * 1024;

/// The growth that pauses may cause is at most the spare disk space divided by this number: the file and the log both
/// grow, and go on growing after the pauses have ended.
const SPARE_DIVISOR: u64 = 4;

/// What was observed from the end of one step to the end of the next.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Step {
    /// The time of the step alone.
    pub(super) took: Duration,
    /// The time of the step and of the pause before it.
    pub(super) elapsed: Duration,
    /// The number of the log's syncs that have completed.
    pub(super) log_syncs: u32,
    /// The total duration of those syncs.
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
    /// Time that must pass until the delay of the log's syncs is no more than the elapsed time divided by `LOG_DELAY_DIVISOR`.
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

    /// Limits the growth of the state that pauses may cause to a share of the spare disk space.
    pub(super) fn within(self, spare_bytes: u64) -> Self {
        Self { allowance_bytes: self.allowance_bytes.min(spare_bytes / SPARE_DIVISOR), ..self }
    }

    /// Takes longer pauses and ignores the state's growth. It is for work that holds no view, and that no
    /// caller waits for.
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

    /// Shortens a pause once the state has used half of its allowed growth, down to zero, so that writes do not slow down all at once.
    fn shortened(self, pause: Duration, grown_bytes: u64) -> Duration {
        let left = 1.0 - grown_bytes as f64 / self.allowance_bytes as f64;
        pause.mul_f64((2.0 * left).min(1.0))
    }
}

#[cfg(test)]
mod tests;
