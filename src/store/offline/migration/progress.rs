//! Reports how far a migration is, and lets the caller stop it.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use super::error::MigrationError;

/// Time between two reports about the same stage.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Counts the rows that the current stage of a migration has processed, and reports the progress at
/// intervals.
pub(super) struct Progress<'r> {
    report: &'r mut dyn FnMut(&str) -> ControlFlow<()>,
    stage: &'static str,
    done: u64,
    total: u64,
    reported_at: Instant,
}

impl<'r> Progress<'r> {
    pub(super) fn new(report: &'r mut dyn FnMut(&str) -> ControlFlow<()>) -> Self {
        Self { report, stage: "", done: 0, total: 0, reported_at: Instant::now() }
    }

    /// Begins a stage of the migration, and reports it. `total` is the number of rows that the stage will
    /// process, or 0 if they are not counted.
    pub(super) fn begin(&mut self, stage: &'static str, total: u64) -> Result<(), MigrationError> {
        (self.stage, self.done, self.total) = (stage, 0, total);
        self.send()
    }

    /// Counts one processed row, and reports the progress if `REPORT_INTERVAL` has passed since the last
    /// report. Fails if the `report` callback stops the migration.
    pub(super) fn advance(&mut self) -> Result<(), MigrationError> {
        self.done += 1;
        if self.reported_at.elapsed() < REPORT_INTERVAL { Ok(()) } else { self.send() }
    }

    fn send(&mut self) -> Result<(), MigrationError> {
        self.reported_at = Instant::now();
        let count =
            if self.total == 0 { String::new() } else { format!(", {} of {}", self.done, self.total) };
        match (self.report)(&format!("migrating the data of release 0.1.0: {}{count}", self.stage)) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(MigrationError::Stopped),
        }
    }
}
