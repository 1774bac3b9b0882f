//! Verifies the state file of a stopped node. It checks every row, and compares the stored counts of keys,
//! leases and sessions with the actual rows.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use aspen_model::{NodeId, Revision};

use crate::apply::batch;
use crate::files::corruption::{FaultLocation, StorageFault};
use crate::files::db::read_only;
use crate::files::disk::{Disk, RealDisk};
use crate::limits::VERIFY_FINDINGS_MAX_COUNT;
use crate::mvcc::admissions;
use crate::mvcc::check::check_row;
use crate::mvcc::error::StateError;
use crate::mvcc::head::{self, Head};
use crate::mvcc::lineage::Lineage;
use crate::mvcc::table::Table;
use crate::mvcc::tables::{DiskTables, TableWriter, Tables};
use crate::types::{LogId, StoredMembership};
use crate::wal::verify::VerifiedLog;

/// A summary of a verified state file: its applied log position, revisions, key and row counts, and
/// membership.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateFileSummary {
    pub(crate) applied: Option<LogId>,
    pub(crate) lineage: Option<Lineage>,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) keys: u64,
    pub(crate) records: u64,
    pub(crate) membership: StoredMembership,
}

/// Opens a state without changing its file, and checks all of it.
pub(crate) fn verify_file(path: &Path) -> Result<StateFileSummary, Vec<StorageFault>> {
    verify_file_on(&RealDisk, path, 0)
}

/// Like [`verify_file`], but on the given disk and with a page cache.
pub(crate) fn verify_file_on(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
) -> Result<StateFileSummary, Vec<StorageFault>> {
    let tables = open(disk, path, cache_bytes).map_err(|damage| vec![damage])?;
    let mut damage = Vec::new();
    match check_tables(path, &Tables::on(tables), &mut damage) {
        Ok(facts) if damage.is_empty() => return Ok(facts),
        Ok(_) => {}
        Err(error) => damage.push(as_damage(path, &error)),
    }
    Err(damage)
}

/// What a state would hold once the rest of its log is applied: its revision, its number of keys, and the
/// members that are to be removed.
pub(crate) struct Replayed {
    pub(crate) revision: Revision,
    pub(crate) keys: u64,
    pub(crate) departures: BTreeMap<NodeId, Option<NodeId>>,
}

/// Applies the rest of the log, including uncommitted entries, to the state file at `path`, and returns a
/// summary of the result. `applied` is the last entry that the file already includes. The entries are applied
/// in memory, so no file is changed.
pub(crate) fn after_replay(
    path: &Path,
    applied: Option<LogId>,
    log: &VerifiedLog,
) -> Result<Replayed, StorageFault> {
    let failed = |error: StateError| as_damage(path, &error);
    let mut tables = TableWriter::on(open(&RealDisk, path, 0)?);
    let mut next = applied.map_or(0, |applied| applied.index + 1);
    while log.facts.last.is_some_and(|last| next <= last.index) {
        let entries = log.entries(next..u64::MAX)?;
        next = entries.last().expect("the log has no hole up to its last entry").log_id.index + 1;
        batch::replay(&mut tables, entries).map_err(failed)?;
    }
    let head = Head::load(&tables).map_err(failed)?;
    let departures = admissions::departures(&tables).map_err(failed)?;
    Ok(Replayed { revision: head.revisions.current, keys: head.keys, departures })
}

fn open(disk: &dyn Disk, path: &Path, cache_bytes: usize) -> Result<Arc<DiskTables>, StorageFault> {
    let database = Arc::new(read_only::open_on(disk, path, cache_bytes)?);
    DiskTables::open(&database, database.clone()).map_err(|error| as_damage(path, &error))
}

fn as_damage(path: &Path, error: &StateError) -> StorageFault {
    error.damage_in(path).unwrap_or_else(|| StorageFault::new(path, FaultLocation::File, error))
}

fn check_tables(
    path: &Path,
    tables: &Tables,
    damage: &mut Vec<StorageFault>,
) -> Result<StateFileSummary, StateError> {
    let membership = head::load_membership(tables)?;
    let head = Head::load(tables)?;
    let mut facts = StateFileSummary {
        applied: head::load_applied(tables)?,
        lineage: Lineage::load(tables)?,
        revision: head.revisions.current,
        compacted: head.revisions.compacted,
        membership,
        ..StateFileSummary::default()
    };
    let restoring = head::load_restoring(tables)?;
    let mut sessions = [0_u64; 2];
    let mut staged = [0_u64; 2];
    let mut leases = 0;
    for table in Table::ALL {
        for row in tables.all_rows(table)? {
            let (key, value) = row?;
            facts.records += 1;
            match table {
                Table::Keys => facts.keys += 1,
                Table::Sessions => sessions[0] += 1,
                Table::SessionOrder => sessions[1] += 1,
                Table::Leases => leases += 1,
                Table::StagedKeys => staged[0] += 1,
                Table::StagedChanges => staged[1] += 1,
                _ => {}
            }
            if let Err(error) = check_row(tables, &head, table, &key, &value) {
                damage.push(as_damage(path, &error));
                if damage.len() >= VERIFY_FINDINGS_MAX_COUNT {
                    return Ok(facts);
                }
            }
        }
    }
    if facts.keys != head.keys {
        let problem = format!("the key count is {}, but {} keys are stored", head.keys, facts.keys);
        damage.push(StorageFault::new(path, FaultLocation::row(Table::Meta, b"head"), problem));
    }
    if leases != head.leases {
        let problem = format!("the lease count is {}, but {leases} leases are stored", head.leases);
        damage.push(StorageFault::new(path, FaultLocation::row(Table::Meta, b"head"), problem));
    }
    if sessions != [head.sessions.count; 2] {
        let problem = format!(
            "the session count is {}, but {} sessions are stored and {} are in the session order",
            head.sessions.count, sessions[0], sessions[1]
        );
        damage.push(StorageFault::new(path, FaultLocation::row(Table::Meta, b"head"), problem));
    }
    let counted = restoring.map_or(0, |restoring| restoring.staged.keys);
    if staged != [counted; 2] {
        let problem =
            format!("the restore's key count is {counted}, but {} keys are staged", staged[0].min(staged[1]));
        damage.push(StorageFault::new(path, FaultLocation::row(Table::Meta, b"restoring"), problem));
    }
    if facts.compacted > facts.revision {
        let problem = format!(
            "the compacted revision {} is above the current revision {}",
            facts.compacted, facts.revision
        );
        damage.push(StorageFault::new(path, FaultLocation::row(Table::Meta, b"head"), problem));
    }
    Ok(facts)
}
