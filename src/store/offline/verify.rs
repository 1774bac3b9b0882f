//! Verifies the whole data directory of a stopped node, without changing it.
//!
//! Every record of every file is verified. Then the files are compared: the state must match the log, and the
//! log must continue it. The caller holds the directory's lock, because a running node's files keep changing.

use std::path::{Path, PathBuf};
use std::{fs, io};

use aspen_model::{ClusterId, NodeId, PublicKey, Revision};
use serde::Serialize;

use crate::files::corruption::{FaultLocation, Kind, StorageFault};
use crate::files::db::{self, read_only};
use crate::files::disk::{METADATA_FILE, RealDisk};
use crate::integrity::foreign_state::KnownKeys;
use crate::limits::VERIFY_FINDINGS_MAX_COUNT;
use crate::metadata::{Metadata, MetadataError, Recovery};
use crate::state::store::{NEW_STATE_FILE, SHRUNK_STATE_FILE, SNAPSHOT_DIR, STATE_FILE};
use crate::suggest;
use crate::types::LogId;
use crate::wal::verify::VerifiedLog;
use crate::wal::{self, LOG_DIR};

pub(crate) mod snapshots;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod tests;

use snapshots::SnapshotSummary;
use state::StateFileSummary;

/// Why a directory was not checked.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// A newer Aspen wrote the directory.
    #[error(transparent)]
    NewerFormat(MetadataError),
    /// A newer Aspen wrote a file or a record in the directory.
    #[error("{0}. The check stopped there, and nothing was changed")]
    NewerRecord(StorageFault),
    /// The directory has no metadata, no log and no state.
    #[error(
        "not an Aspen data directory: it has none of metadata.redb, raft-log and state.redb. Set --data-dir to the data directory of a node"
    )]
    NoStore,
    /// A file operation failed.
    #[error("cannot read {}: {source}", path.display())]
    Io {
        /// The path that could not be read.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// The description that a snapshot file gets in the verification report, in the field [`Check::holds`].
pub(crate) const SNAPSHOT: &str = "snapshot";

/// The result of verifying a data directory.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// The directory.
    pub data_dir: PathBuf,
    /// The ID of the directory's node, if it can be read.
    pub node_id: Option<NodeId>,
    /// The cluster, if the node belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The index of the last log entry applied to the state, if the state can be read.
    pub applied_index: Option<u64>,
    /// The last log index known to be committed.
    pub committed_index: Option<u64>,
    /// The newest revision, if the state can be read.
    pub revision: Option<Revision>,
    /// The number of keys that exist at the newest revision, if the state can be read.
    pub keys: Option<u64>,
    /// What was checked, file by file.
    pub checks: Vec<Check>,
    /// The findings of corrupt, missing or unreadable data. It is empty if the directory is intact.
    pub damage: Vec<StorageFault>,
    /// Remarks for the operator that do not indicate corruption.
    pub notes: Vec<String>,
}

/// One file that was checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// The file's path, relative to the data directory.
    pub file: PathBuf,
    /// A description of what the file holds, such as `"snapshot"`.
    pub holds: &'static str,
    /// The number of records that were read from the file, or 0 if the file failed its own checks.
    pub records: u64,
    /// The file's length in bytes. For the log's directory, it is the total of its files.
    pub bytes: u64,
    /// The result of the check.
    pub outcome: Outcome,
}

/// The result of checking a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The file is intact.
    Whole,
    /// The file is corrupt.
    Damaged,
    /// The file cannot be read, so its condition is unknown.
    Unreadable,
    /// A required file does not exist.
    Missing,
    /// The file does not exist, and is not required.
    Absent,
}

/// The report on a data directory, with the verified log, state and snapshots that a repair or a recovery
/// works from.
pub(crate) struct Verification {
    pub(crate) report: Report,
    pub(crate) log: Option<VerifiedLog>,
    pub(crate) state: Option<StateFileSummary>,
    /// The intact snapshots, the newest last.
    pub(crate) snapshots: Vec<SnapshotSummary>,
    pub(crate) metadata_is_whole: bool,
    pub(crate) public_key: Option<PublicKey>,
    pub(crate) recovery: Option<Recovery>,
    pub(crate) log_is_whole: bool,
    known: Option<KnownKeys>,
}

/// Checks the data directory of a node that does not run.
///
/// # Errors
/// [`VerifyError`], if the check could not be done. Corruption is not an error, but a part of the report.
pub fn verify(dir: &Path) -> Result<Report, VerifyError> {
    Ok(verify_files(dir)?.report)
}

/// Verifies all files, and returns the report together with what a repair or a recovery needs.
pub(crate) fn verify_files(dir: &Path) -> Result<Verification, VerifyError> {
    let mut verification = Verification::new(dir)?;
    verification.metadata(dir)?;
    verification.log(dir);
    verification.state(dir);
    verification.snapshots(dir)?;
    if let Some(newer) = verification.report.damage.iter().find(|damage| damage.kind == Kind::Newer) {
        return Err(VerifyError::NewerRecord(newer.clone()));
    }
    verification.state_against_log(dir);
    Ok(verification)
}

impl Report {
    /// Creates a report for `dir` with no checks or findings yet.
    pub(crate) fn empty(dir: &Path) -> Self {
        Self { data_dir: dir.to_owned(), ..Self::default() }
    }

    pub(crate) fn add(&mut self, path: &Path, holds: &'static str, records: u64, outcome: Outcome) {
        let file = path.strip_prefix(&self.data_dir).unwrap_or(path).to_owned();
        let length = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.len());
        // If `path` is a directory, as the log is, its size is the total of its files.
        let bytes = fs::read_dir(path)
            .map_or_else(|_| length(path), |files| files.flatten().map(|file| length(&file.path())).sum());
        self.checks.push(Check { file, holds, records, bytes, outcome });
    }
}

impl Verification {
    fn new(dir: &Path) -> Result<Self, VerifyError> {
        let is_there = |name: &&str| dir.join(name).exists();
        if ![METADATA_FILE, LOG_DIR, STATE_FILE].iter().any(is_there) {
            return Err(VerifyError::NoStore);
        }
        let report = Report::empty(dir);
        Ok(Self {
            report,
            log: None,
            state: None,
            snapshots: Vec::new(),
            metadata_is_whole: false,
            public_key: None,
            recovery: None,
            log_is_whole: false,
            known: None,
        })
    }

    /// Whether the files checked so far show that the node has been in a cluster: they hold a cluster ID or a
    /// vote.
    fn is_member(&self) -> bool {
        self.report.cluster_id.is_some() || self.log.as_ref().is_some_and(|log| log.facts.vote.is_some())
    }

    fn add_faulty(&mut self, path: &Path, holds: &'static str, mut damage: Vec<StorageFault>) {
        damage.truncate(VERIFY_FINDINGS_MAX_COUNT);
        let outcome = if damage.iter().all(|damage| damage.kind == Kind::Failed) {
            Outcome::Unreadable
        } else {
            Outcome::Damaged
        };
        self.report.damage.append(&mut damage);
        self.report.add(path, holds, 0, outcome);
    }

    fn add_missing(&mut self, path: &Path, holds: &'static str, is_needed: bool) {
        if is_needed {
            self.report.damage.push(StorageFault::new(path, FaultLocation::File, "it is missing"));
        }
        self.report.add(path, holds, 0, if is_needed { Outcome::Missing } else { Outcome::Absent });
    }

    fn metadata(&mut self, dir: &Path) -> Result<(), VerifyError> {
        const HOLDS: &str = "whose directory it is";
        let path = dir.join(METADATA_FILE);
        if !path.exists() {
            self.add_missing(&path, HOLDS, true);
            return Ok(());
        }
        let inspected = read_only::open(&path).map(|database| Metadata::inspect(&path, database));
        match inspected {
            Ok(Ok(metadata)) => {
                self.report.node_id = Some(metadata.node_id());
                self.report.cluster_id = metadata.cluster_id();
                self.metadata_is_whole = true;
                self.known = Some(KnownKeys::of(&metadata));
                self.public_key = Some(metadata.public_key());
                self.recovery = metadata.recovery();
                if self.recovery.is_some() {
                    let command = suggest::offline_command("recover", dir);
                    let note = format!("a recovery was interrupted; `{command} --yes` completes it");
                    self.report.notes.push(note);
                }
                self.report.add(&path, HOLDS, metadata.record_count(), Outcome::Whole);
            }
            Ok(Err(newer @ MetadataError::NewerFormat { .. })) => {
                return Err(VerifyError::NewerFormat(newer));
            }
            Ok(Err(error)) => self.add_faulty(&path, HOLDS, vec![error.damage_in(&path)]),
            Err(damage) => self.add_faulty(&path, HOLDS, vec![damage]),
        }
        Ok(())
    }

    fn log(&mut self, dir: &Path) {
        const HOLDS: &str = "log and votes";
        let path = dir.join(LOG_DIR);
        if wal::exists(&RealDisk, &path).is_ok_and(|is_there| !is_there) {
            // The log is required if the node has been in a cluster. It is also required if a state file
            // exists, because a node with a state must have had a log.
            let is_needed = self.is_member() || dir.join(STATE_FILE).exists();
            self.add_missing(&path, HOLDS, is_needed);
            self.log_is_whole = !is_needed;
            return;
        }
        match VerifiedLog::of(&path) {
            Ok(log) => {
                self.report.committed_index = log.facts.committed.map(|committed| committed.index);
                self.report.add(&path, HOLDS, log.facts.entries, Outcome::Whole);
                self.report.notes.extend(log.unmarked_end.as_ref().map(ToString::to_string));
                self.log = Some(log);
                self.log_is_whole = true;
            }
            Err(damage) => self.add_faulty(&path, HOLDS, damage),
        }
    }

    fn state(&mut self, dir: &Path) {
        const HOLDS: &str = "keys, history, sessions";
        let path = dir.join(STATE_FILE);
        if !path.exists() {
            self.add_missing(&path, HOLDS, self.is_member() || !self.log_is_whole);
            return;
        }
        match state::verify_file(&path) {
            Ok(state) => {
                self.report.applied_index = state.applied.map(|applied| applied.index);
                self.report.revision = Some(state.revision);
                self.report.keys = Some(state.keys);
                self.report.add(&path, HOLDS, state.records, Outcome::Whole);
                self.state = Some(state);
            }
            Err(damage) => self.add_faulty(&path, HOLDS, damage),
        }
    }

    fn snapshots(&mut self, dir: &Path) -> Result<(), VerifyError> {
        const HOLDS: &str = SNAPSHOT;
        let path = dir.join(SNAPSHOT_DIR);
        let found = snapshots::list(&path).map_err(|source| VerifyError::Io { path, source })?;
        for path in found.finished {
            match snapshots::verify_file(&path) {
                Ok(facts) => {
                    self.report.add(&path, HOLDS, facts.records, Outcome::Whole);
                    self.snapshots.push(facts);
                }
                Err(damage) => self.add_faulty(&path, HOLDS, vec![damage]),
            }
        }
        let there = |names: [PathBuf; 2]| names.into_iter().filter(|path| path.exists());
        let states = there([NEW_STATE_FILE, SHRUNK_STATE_FILE].map(|name| dir.join(name)));
        let segments = wal::unfinished(&RealDisk, &dir.join(LOG_DIR));
        for path in found.unfinished.into_iter().chain(states).chain(segments) {
            self.report.notes.push(format!("{} is incomplete; the next start removes it", path.display()));
        }
        // Unlike the notes above, this note does not promise a removal. The next start removes an incomplete
        // metadata file only if it has to create the metadata.
        let metadata = Some(db::unfinished(&dir.join(METADATA_FILE))).filter(|path| path.exists());
        if let Some(path) = metadata {
            self.report.notes.push(format!("{} is incomplete and unused", path.display()));
        }
        Ok(())
    }

    fn is_foreign(&self, state: &StateFileSummary, log: &VerifiedLog) -> bool {
        let index = state.membership.log_id().map_or(0, |id| id.index);
        let logged = log.entries(index..index + 1).unwrap_or_default();
        let snapshot = self.snapshots.last().map(|snapshot| &snapshot.meta);
        self.known.as_ref().is_some_and(|known| known.is_foreign(&state.membership, logged.first(), snapshot))
    }

    /// Cross-checks the state against the log, and adds any mismatch to the report. The state must belong to
    /// this cluster and end at an entry that the log or a snapshot covers. If entries are missing between the
    /// state and the log, a snapshot must cover them.
    fn state_against_log(&mut self, dir: &Path) {
        let (Some(state), Some(log)) = (&self.state, &self.log) else { return };
        let applied = state.applied;
        let facts = &log.facts;
        let snapshot = self.snapshots.iter().filter_map(|snapshot| snapshot.meta.last_log_id).max();
        let covered = facts.last.max(snapshot);
        let is_foreign = self.is_foreign(state, log);
        if !is_foreign && (applied > covered || applied.map(|id| id.index) > covered.map(|id| id.index)) {
            return self.log_behind_state(dir, facts.last, applied);
        }
        let problem = if is_foreign {
            Some("the state belongs to another cluster".to_owned())
        } else if applied.map(|id| id.index) < facts.purged.map(|id| id.index) && snapshot < facts.purged {
            Some(format!(
                "the state ends at {}, but the log is purged up to {}",
                show(applied),
                show(facts.purged)
            ))
        } else {
            let same = applied.filter(|id| Some(id.index) > facts.purged.map(|purged| purged.index));
            let entry = same.and_then(|id| log.id_at(id.index).ok().flatten());
            entry.filter(|entry| Some(*entry) != applied).map(|entry| {
                format!("the state ends at {}, but the log has {entry} at that index", show(applied))
            })
        };
        let applied = applied.map_or(0, |id| id.index + 1);
        if problem.is_none()
            && let Some(committed) = facts.committed.filter(|committed| committed.index >= applied)
        {
            let sentence = format!(
                "committed log entries {applied} to {} are not in state.redb yet; the next start applies them",
                committed.index
            );
            self.report.notes.push(sentence);
        }
        if let Some(problem) = problem {
            self.mark_damaged(dir, STATE_FILE, FaultLocation::row("meta", b"applied"), problem);
            self.state = None;
        }
    }

    /// Reports that the log ends before the state's last applied entry. The log has then lost writes, so it
    /// is marked as corrupt, and a repair will not rebuild the state from it. If the log lacks its final
    /// commit marker and the node can still start, the report only gets a note instead.
    fn log_behind_state(&mut self, dir: &Path, last: Option<LogId>, applied: Option<LogId>) {
        let is_wiped = self.log.as_ref().is_some_and(|log| log.unmarked_end.is_some());
        let ends = format!("at {}, but the state is at {}", show(last), show(applied));
        let can_start = last < applied && last.map(|id| id.index) < applied.map(|id| id.index);
        if is_wiped && can_start {
            self.report.notes.push(format!("the log ends {ends}; the next start keeps the later writes"));
            return;
        }
        let mut problem = format!("it ends {ends}: it may be an older copy");
        if can_start {
            problem += ". If this is the cluster's only node, it needs no backup: start it, and it keeps the later writes";
        }
        self.mark_damaged(dir, LOG_DIR, FaultLocation::File, problem);
        self.log_is_whole = false;
    }

    /// Reports the file `name` as corrupt because it contradicts another file, even though it passed its own
    /// checks.
    fn mark_damaged(&mut self, dir: &Path, name: &str, place: FaultLocation, problem: String) {
        self.report.damage.push(StorageFault::new(&dir.join(name), place, problem));
        for check in self.report.checks.iter_mut().filter(|check| check.file == Path::new(name)) {
            check.outcome = Outcome::Damaged;
        }
    }
}

fn show(id: Option<LogId>) -> String {
    id.map_or("nothing".to_owned(), |id| id.to_string())
}
