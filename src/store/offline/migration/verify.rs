//! Verifies a data directory of release 0.1.0 that is not migrated yet, without changing it. It reads
//! everything that a migration would read.

use std::ops::ControlFlow;
use std::path::Path;

use super::directory::{MIGRATED_STATE_FILE, Stage, stage_of, state_ahead_of_log};
use super::error::{MigrationError, if_corrupt};
use super::log::{OLD_LOG_FILE, OldLog};
use super::progress::Progress;
use super::state::OldState;
use crate::files::corruption::{StorageFault, panic_as_corruption};
use crate::files::disk::{METADATA_FILE, RealDisk};
use crate::offline::verify::{Outcome, Report, state};
use crate::state::store::STATE_FILE;
use crate::wal::LOG_DIR;
use crate::wal::verify::VerifiedLog;

const METADATA: &str = "whose directory it is";
const LOG: &str = "log and votes";
const STATE: &str = "keys, history, sessions";

/// Verifies a directory that release 0.1.0 wrote, or whose migration was interrupted. Returns `None` for any
/// other directory.
pub fn verify(dir: &Path) -> Option<Report> {
    let mut report = Report::empty(dir);
    let stage = match stage_of(&RealDisk, dir).transpose()? {
        Ok((stage, metadata)) => {
            (report.node_id, report.cluster_id) = (Some(metadata.node_id()), metadata.cluster_id());
            record(&mut report, METADATA_FILE, METADATA, Ok(metadata.record_count()));
            stage
        }
        Err(damage) => {
            record(&mut report, METADATA_FILE, METADATA, Err(damage));
            Stage::Old
        }
    };
    match stage {
        Stage::Old => verify_old(dir, report),
        Stage::Committed => Some(verify_migrated(dir, report)),
    }
}

fn verify_old(dir: &Path, mut report: Report) -> Option<Report> {
    let state = OldState::open(&RealDisk, dir).transpose()?;
    let log = OldLog::open(&RealDisk, dir);
    let mut ignore = |_: &str| ControlFlow::Continue(());
    let mut progress = Progress::new(&mut ignore);
    report.notes.push(
        "release 0.1.0 wrote this directory. The next start migrates it, and replaces its snapshots"
            .to_owned(),
    );

    let entries = log.as_ref().map_err(StorageFault::clone).and_then(|log| {
        reading(&dir.join(OLD_LOG_FILE), || log.copy(&mut progress, |_| Ok(())))?;
        report.committed_index = log.committed.map(|committed| committed.index);
        report.notes.extend(log.last.map(|last| format!("the last log entry is {last}")));
        Ok(log.count())
    });
    record(&mut report, OLD_LOG_FILE, LOG, entries);

    let rows = state.and_then(|state| {
        let found = reading(&dir.join(STATE_FILE), || state.convert(&mut progress, &mut |_, _, _| Ok(())))?;
        report.applied_index = state.applied()?.map(|applied| applied.index);
        (report.revision, report.keys) = (Some(found.revision), Some(found.keys));
        if let Ok(log) = &log {
            state_ahead_of_log(&RealDisk, dir, &state, log)?;
        }
        Ok(found.rows)
    });
    record(&mut report, STATE_FILE, STATE, rows);
    if report.damage.iter().any(StorageFault::is_corruption) {
        report.notes.push(if_corrupt(dir));
    }
    Some(report)
}

fn verify_migrated(dir: &Path, mut report: Report) -> Report {
    report
        .notes
        .push("a migration from release 0.1.0 was interrupted; the next start completes it".to_owned());
    let first = |mut found: Vec<StorageFault>| found.swap_remove(0);
    let entries = VerifiedLog::of(&dir.join(LOG_DIR)).map(|log| log.facts.entries);
    record(&mut report, LOG_DIR, LOG, entries.map_err(first));
    let rows = state::verify_file(&dir.join(MIGRATED_STATE_FILE)).map(|state| state.records);
    record(&mut report, MIGRATED_STATE_FILE, STATE, rows.map_err(first));
    report
}

/// Runs a read-only part of the migration, and reports a panic in it as corruption of `file`.
fn reading<T>(file: &Path, read: impl FnOnce() -> Result<T, MigrationError>) -> Result<T, StorageFault> {
    panic_as_corruption(file, || match read() {
        Ok(found) => Ok(found),
        Err(MigrationError::Source(damage)) => Err(damage),
        Err(other) => unreachable!("nothing is written or stopped: {other}"),
    })
}

fn record(report: &mut Report, name: &str, holds: &'static str, records: Result<u64, StorageFault>) {
    let path = report.data_dir.join(name);
    match records {
        Ok(records) => report.add(&path, holds, records, Outcome::Whole),
        Err(damage) => {
            let outcome = if damage.is_corruption() { Outcome::Damaged } else { Outcome::Unreadable };
            report.damage.push(damage);
            report.add(&path, holds, 0, outcome);
        }
    }
}
