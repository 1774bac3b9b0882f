//! Reads the log of release 0.1.0. Its file, `raft.redb`, has a table of entries by index, and a table of
//! single values such as the vote.
//!
//! Entries, votes and log IDs have the same encoding as in this build.

use std::path::{Path, PathBuf};

use openraft::EntryPayload;
use openraft::vote::RaftLeaderId;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;

use super::error::MigrationError;
use super::progress::Progress;
use crate::apply::legacy::command::Command;
use crate::files::corruption::{FaultLocation, StorageFault};
use crate::files::db::read_only;
use crate::files::disk::Disk;
use crate::files::format::record;
use crate::types::{Entry, LogId, Vote};

/// The name of the old log's file in a data directory.
pub(super) const OLD_LOG_FILE: &str = "raft.redb";

const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const FACTS: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

/// The page cache size for the old log's database. The log is read once, in order, so the cache only has to
/// hold the B-tree's inner pages.
const CACHE_BYTES: usize = 4 * 1024 * 1024;

/// When the old log is copied, its entries are written to the new log in batches of about this many bytes.
const BATCH_BYTES: usize = 2 * 1024 * 1024;

/// The Raft log of release 0.1.0, opened read-only.
pub(super) struct OldLog {
    path: PathBuf,
    // This field is declared before `_database`, so that the read transaction ends before the database
    // closes.
    entries: ReadOnlyTable<u64, &'static [u8]>,
    _database: Database,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The ID of the last entry. If the log has no entries, it is the ID of the last purged entry.
    pub(super) last: Option<LogId>,
}

impl OldLog {
    pub(super) fn open(disk: &dyn Disk, dir: &Path) -> Result<Self, StorageFault> {
        let path = dir.join(OLD_LOG_FILE);
        let database = read_only::open_on(disk, &path, CACHE_BYTES)?;
        let transaction = database.begin_read().map_err(|error| unreadable(&path, error))?;
        let entries = transaction.open_table(ENTRIES).map_err(|error| unreadable(&path, error))?;
        let facts = transaction.open_table(FACTS).map_err(|error| unreadable(&path, error))?;
        let (vote, committed) = (fact(&path, &facts, "vote")?, fact(&path, &facts, "committed")?);
        let purged: Option<LogId> = fact(&path, &facts, "purged")?;
        let last = entries.last().map_err(|error| unreadable(&path, error))?;
        // The table may still hold purged entries that wait to be deleted. They do not count as the log's
        // last entry.
        let last = last.filter(|(index, _)| Some(index.value()) > purged.map(|purged| purged.index));
        let last = last.map(|(index, record)| decode(&path, index.value(), record.value())).transpose()?;
        let last = last.map(|entry| entry.log_id).or(purged);
        drop((facts, transaction));
        let log = Self { path, entries, _database: database, vote, committed, purged, last };
        log.check_facts()?;
        Ok(log)
    }

    fn check_facts(&self) -> Result<(), StorageFault> {
        if let Some(committed) = self.committed.filter(|committed| Some(*committed) > self.purged)
            && self.id_at(committed.index)? != Some(committed)
        {
            return Err(self.corrupt(format!("entry {committed} is committed, but missing from the log")));
        }
        let term = self.vote.map_or(0, |vote| vote.leader_id.term());
        match self.last.filter(|last| last.leader_id.term > term) {
            Some(last) => Err(self.corrupt(format!(
                "the stored vote has term {term}, which is older than the last entry {last}"
            ))),
            None => Ok(()),
        }
    }

    /// The number of entries that are not purged.
    pub(super) fn count(&self) -> u64 {
        next_index(self.last) - next_index(self.purged)
    }

    /// The log ID of the entry at `index`. The last purged entry's ID is still known. Returns `None` for any
    /// other entry that is not in the log.
    pub(super) fn id_at(&self, index: u64) -> Result<Option<LogId>, StorageFault> {
        if let Some(purged) = self.purged.filter(|purged| purged.index >= index) {
            return Ok((purged.index == index).then_some(purged));
        }
        let record = self.entries.get(index).map_err(|error| unreadable(&self.path, error))?;
        record.map(|record| Ok(decode(&self.path, index, record.value())?.log_id)).transpose()
    }

    /// Checks all entries, and passes them to `write` in batches.
    pub(super) fn copy(
        &self,
        progress: &mut Progress<'_>,
        mut write: impl FnMut(&[Entry]) -> Result<(), MigrationError>,
    ) -> Result<(), MigrationError> {
        progress.begin("copying log entries", self.count())?;
        let mut before = self.purged;
        let mut batch = Vec::new();
        let mut bytes = 0;
        for row in
            self.entries.range(next_index(self.purged)..).map_err(|error| unreadable(&self.path, error))?
        {
            let (index, record) = row.map_err(|error| unreadable(&self.path, error))?;
            let entry = decode(&self.path, index.value(), record.value())?;
            if entry.log_id.index != next_index(before) || Some(entry.log_id) <= before {
                let problem =
                    format!("found entry {} where entry {} was expected", entry.log_id, next_index(before));
                return Err(self.corrupt(problem).into());
            }
            before = Some(entry.log_id);
            bytes += record.value().len();
            batch.push(entry);
            if bytes >= BATCH_BYTES {
                write(&batch)?;
                (batch, bytes) = (Vec::new(), 0);
            }
            progress.advance()?;
        }
        write(&batch)
    }

    pub(super) fn corrupt(&self, problem: String) -> StorageFault {
        StorageFault::new(&self.path, FaultLocation::File, problem)
    }
}

/// The log index that follows the entry `id`, or 0 if `id` is `None`.
pub(super) fn next_index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

fn fact<T: DeserializeOwned>(
    path: &Path,
    facts: &ReadOnlyTable<&'static str, &'static [u8]>,
    name: &'static str,
) -> Result<Option<T>, StorageFault> {
    let Some(record) = facts.get(name).map_err(|error| unreadable(path, error))? else { return Ok(None) };
    record::verify_and_decode(name, record.value()).map(Some).map_err(|error| {
        StorageFault::of_record(path, FaultLocation::row("meta", name.as_bytes()), &error.problem)
    })
}

fn decode(path: &Path, index: u64, record: &[u8]) -> Result<Entry, StorageFault> {
    let place = || FaultLocation::Part(format!("entry {index}"));
    let entry: Entry = record::verify_and_decode("entry", record)
        .map_err(|error| StorageFault::of_record(path, place(), &error.problem))?;
    if entry.log_id.index != index {
        return Err(StorageFault::new(path, place(), format!("it holds entry {}", entry.log_id)));
    }
    match &entry.payload {
        EntryPayload::Normal(proposal) if !matches!(Command::decode(proposal), Ok(Some(_))) => {
            Err(StorageFault::new(path, place(), "it is not a valid command of release 0.1.0"))
        }
        _ => Ok(entry),
    }
}

fn unreadable(path: &Path, error: impl Into<redb::Error>) -> StorageFault {
    StorageFault::of_database(path, FaultLocation::File, &error.into())
}
