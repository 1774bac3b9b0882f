//! Scrubs the state: reads it again to detect corruption in the blocks of its file and in the rows of each
//! table. A scrub runs in short steps.
//!
//! # Invariants
//!
//! Every step except a table's last scans its rows twice: forwards to verify them, and backwards to check
//! that it finds the same number of rows.

use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Store;
use crate::files::corruption::{CorruptionAlarm, StorageFault, panic_as_corruption};
use crate::files::db::checksummed_file::ChecksummedFile;
use crate::limits::{SCRUB_STEP_MAX_BYTES, SCRUB_STEP_MAX_MS};
use crate::mvcc::check::{RowOrder, check_row};
use crate::mvcc::error::StateError;
use crate::mvcc::head::{self, Head};
use crate::mvcc::table::Table;
use crate::mvcc::tables::{DiskTables, RowBounds, Tables};
use crate::types::LogId;

/// A step of the scrub ends once it has verified this many bytes. The limit is small in tests, so that steps
/// end in the middle of a page.
const STEP_MAX_BYTES: u64 = if cfg!(test) { 1024 } else { SCRUB_STEP_MAX_BYTES as u64 };

/// The progress of one table's scrub, which is passed from each step to the next.
#[derive(Clone, Debug)]
pub(crate) struct TableScrub {
    order: RowOrder,
    state: Seen,
}

/// Whether all steps of one table's scrub have read the same checkpoint.
#[derive(Clone, Copy, Debug)]
enum Seen {
    Nothing,
    /// All steps have read the checkpoint with this last applied entry.
    One(Option<LogId>),
    Several,
}

/// The result of one step of a table's scrub: how many rows and bytes it verified, and where to continue.
#[derive(Debug, Default)]
pub(crate) struct ScrubbedRows {
    /// The position of the next step, or `None` at the end of the table.
    pub(crate) next: Option<TableScrub>,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

impl TableScrub {
    /// Starts a scrub at the first row of `table`.
    pub(crate) const fn begin(table: Table) -> Self {
        Self { order: RowOrder::begin(table), state: Seen::Nothing }
    }

    /// The table that is being scrubbed.
    pub(crate) const fn table(&self) -> Table {
        self.order.table()
    }

    fn see(&mut self, applied: Option<LogId>) {
        self.state = match self.state {
            Seen::Nothing => Seen::One(applied),
            Seen::One(same) if same == applied => Seen::One(applied),
            Seen::One(_) | Seen::Several => Seen::Several,
        };
    }
}

impl Store {
    /// The state's current file. Installing a snapshot or defragmenting replaces it.
    pub(crate) fn file(&self) -> ChecksummedFile {
        self.handle().file.clone()
    }

    pub(crate) fn alarm(&self) -> &CorruptionAlarm {
        &self.alarm
    }

    /// Runs one step of a table's scrub, which verifies the next rows. Corruption raises the store's alarm,
    /// and is returned as the error.
    pub(crate) fn scrub_rows(&self, scrub: TableScrub) -> Result<ScrubbedRows, StorageFault> {
        let path = &self.path;
        let checked = panic_as_corruption(path, || {
            let checked = self.handle().tables().and_then(|tables| check_rows(&tables, scrub));
            checked.or_else(|error| match error.damage_in(path) {
                Some(damage) => Err(damage),
                // The error is not corruption: the database is being closed while the scrub runs.
                None => Ok(ScrubbedRows::default()),
            })
        });
        checked.inspect_err(|damage| self.alarm.raise(damage.clone()))
    }
}

/// Verifies a table's next rows, until the table ends or the step reaches its limit on bytes or time.
fn check_rows(disk: &Arc<DiskTables>, mut scrub: TableScrub) -> Result<ScrubbedRows, StateError> {
    let tables = &Tables::on(disk.clone());
    let head = Head::load(tables)?;
    scrub.see(head::load_applied(tables)?);
    let table = scrub.table();
    let behind = scrub.order.last().map(<[u8]>::to_vec);
    let from = behind.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut done = ScrubbedRows::default();
    let until = Instant::now() + Duration::from_millis(SCRUB_STEP_MAX_MS);
    for row in disk.rows(table, (from, Bound::Unbounded))? {
        let (key, value) = row?;
        check_row(tables, &head, table, &key, &value)?;
        scrub.order.next(&key)?;
        done.records += 1;
        done.bytes += (key.len() + value.len()) as u64;
        if done.bytes >= STEP_MAX_BYTES || Instant::now() >= until {
            check_backward_scan(disk, table, (from, Bound::Included(&key)), done.records)?;
            done.next = Some(scrub);
            return Ok(done);
        }
    }
    // The table's row count can be checked only if all steps of the scrub have read the same checkpoint.
    // Otherwise the count is still checked whenever a snapshot is written.
    if let Seen::One(_) = scrub.state {
        scrub.order.ensure_all(tables)?;
    }
    Ok(done)
}

/// Checks that a backward scan of `rows` finds as many rows as the forward scan did (`forth`).
///
/// This detects a page that is at the wrong position in the database's B-tree. If a step of the scrub ends
/// inside such a page, its forward scan has seen only ascending keys, and noticed nothing. The next step
/// would continue after the last key seen, and so silently skip the rows that belong before that page's keys.
fn check_backward_scan(
    disk: &DiskTables,
    table: Table,
    rows: RowBounds<'_>,
    forth: u64,
) -> Result<(), StateError> {
    let mut back = 0;
    for row in disk.rows(table, rows)?.rev() {
        let (key, _) = row?;
        back += 1;
        if back > forth {
            let reason = "a range scan skips it: a page is misplaced";
            return Err(StateError::malformed(table, &key, reason));
        }
    }
    if back == forth {
        return Ok(());
    }
    let problem =
        format!("table '{table}' has {forth} rows in a forward scan, but {back} in a backward scan");
    Err(StateError::database(redb::Error::Corrupted(problem)))
}

#[cfg(test)]
mod tests;
