//! Rebuilds a corrupt or missing state from the latest intact snapshot and the log after it.
//!
//! A state can be rebuilt by applying the log, but a log or a vote cannot be rebuilt. If the log or the vote
//! is corrupt, the node must not vote, because it may have lost an acknowledged entry or a vote. When in
//! doubt, a repair changes no file. It never deletes a corrupt file, but keeps it under another name. The
//! caller must hold the data directory's lock.
//!
//! # Invariants
//!
//! - Entries are applied only up to the last committed one, because later entries may still be truncated.
//! - The new state is verified completely before it replaces the old one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use aspen_model::Peer;

use super::verify::snapshots::SnapshotSummary;
use super::verify::state::StateFileSummary;
use super::verify::{self, Check, Outcome, Report, Verification, VerifyError, state};
use crate::copies::snapshot::SnapshotData;
use crate::copies::snapshot::files::open_finished;
use crate::files::corruption::StorageFault;
use crate::files::disk::{self, Disk, METADATA_FILE, RealDisk};
use crate::integrity::log_lineage::Position;
use crate::mvcc::error::StateError;
use crate::mvcc::lineage::Fingerprint;
use crate::state::store::{NEW_STATE_FILE, Rebuild, STATE_FILE};
use crate::types::{LogId, SnapshotMeta};
use crate::wal::LOG_DIR;
use crate::wal::verify::VerifiedLog;

/// Maximum number of corrupt copies that repairs keep of one file. A repair does not delete a corrupt file,
/// but renames it to `<name>.damaged-<n>`.
const REPAIR_KEPT_MAX_COUNT: u32 = 1_000;

/// Why a repair failed. A repair never deletes data.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The directory could not be verified.
    #[error(transparent)]
    Verify(#[from] VerifyError),
    /// A file operation failed.
    #[error("cannot {action} {}: {source}. Nothing was deleted: fix the cause, then run this command again", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// The log cannot be applied.
    #[error("the log cannot be applied to the new state: {0}. Nothing was replaced")]
    Apply(#[from] StateError),
    /// The log has become corrupt since it was verified, or the new state fails its verification.
    #[error("{0}. Nothing was replaced")]
    StorageFault(StorageFault),
    /// A corrupt file cannot be renamed, because earlier repairs have already kept `REPAIR_KEPT_MAX_COUNT`
    /// corrupt copies of it.
    #[error("there are already {} corrupt copies next to {}. Move some of them elsewhere", REPAIR_KEPT_MAX_COUNT, path.display())]
    TooManyKept {
        /// The file that was to be moved out of the way.
        path: PathBuf,
    },
}

/// The repair plan for a data directory: the result of verifying it, and the action that it needs.
pub struct Plan {
    /// The result of verifying the directory.
    pub report: Report,
    /// The repair that the directory needs.
    pub action: Action,
    /// The last log entry that the intact files show to be committed. The position may also include the log's
    /// running hash up to that entry, but only if the state is intact.
    pub committed: Option<Position>,
    /// The cluster's members as recorded in the state, if the state is intact.
    pub members: Vec<Peer>,
    log: Option<VerifiedLog>,
    base: Option<SnapshotSummary>,
}

/// The repair that a data directory needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The directory is intact.
    Nothing,
    /// Only snapshots are corrupt. The repair renames them so that they are not used, and the node later
    /// writes a new snapshot.
    SetSnapshotsAside {
        /// The corrupt snapshots.
        files: Vec<PathBuf>,
    },
    /// The state is corrupt or missing. The repair rebuilds it from a snapshot, if there is one, and the
    /// committed log entries.
    RebuildState {
        /// The snapshot to start from, or `None` to apply the log from its first entry.
        snapshot: Option<PathBuf>,
        /// First log index to apply.
        from: u64,
        /// The index after the last entry to apply.
        to: u64,
        /// Corrupt snapshots, which are moved out of the way.
        damaged_snapshots: Vec<PathBuf>,
    },
    /// No repair is possible yet: the log or the metadata is unreadable, but may be intact.
    Wait {
        /// Which file cannot be read, and why.
        reason: String,
    },
    /// No local repair is possible: the node must join the cluster again.
    Rejoin {
        /// Why no repair is possible.
        reason: String,
    },
}

/// The result of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repaired {
    /// The new paths of the corrupt files, which the repair renamed instead of deleting.
    pub kept: Vec<PathBuf>,
    /// The index of the last log entry applied to the rebuilt state. It is `None` if the state was not
    /// rebuilt, or has no entries applied.
    pub applied_index: Option<u64>,
}

/// Verifies a data directory, and plans its repair. It changes nothing.
///
/// # Errors
/// [`VerifyError`], if the directory cannot be verified.
pub fn plan(dir: &Path) -> Result<Plan, VerifyError> {
    let verification = verify::verify_files(dir)?;
    let (action, base) = decide(&verification);
    let (state, log) = (verification.state.as_ref(), verification.log.as_ref());
    let committed = state.and_then(|state| state.applied).max(log.and_then(|log| log.facts.committed));
    let committed =
        committed.map(|log_id| state.and_then(|state| position(state, log, log_id)).unwrap_or(log_id.into()));
    let members = state.into_iter().flat_map(|state| state.membership.nodes());
    let members = members.map(|(node_id, info)| Peer { node_id: *node_id, info: info.clone() }).collect();
    Ok(Plan { report: verification.report, action, committed, members, log: verification.log, base })
}

/// Returns `log_id` with the log's running hash up to that entry. It starts from the hash stored in the
/// state, and adds the log entries after the state's last applied one. Returns `None` if the state stores no
/// hash, or if the log does not lead from the state to `log_id`.
fn position(state: &StateFileSummary, log: Option<&VerifiedLog>, log_id: LogId) -> Option<Position> {
    let (mut last, mut lineage) = state.applied.zip(state.lineage)?;
    while last.index < log_id.index {
        let entries = log?.entries(last.index + 1..log_id.index + 1).ok()?;
        if entries.first()?.log_id.index != last.index + 1 {
            return None;
        }
        for entry in &entries {
            (last, lineage) = (entry.log_id, lineage.then(Fingerprint::of(entry)));
        }
    }
    (last == log_id).then_some(Position { log_id, lineage: Some((lineage.hash, lineage.anchor)) })
}

/// Whether a file is corrupt or unreadable.
fn is_lost(check: &Check) -> bool {
    matches!(check.outcome, Outcome::Damaged | Outcome::Unreadable)
}

fn decide(verification: &Verification) -> (Action, Option<SnapshotSummary>) {
    let report = &verification.report;
    let damaged_snapshots: Vec<PathBuf> = (report.checks.iter())
        .filter(|check| check.holds == verify::SNAPSHOT && is_lost(check))
        .map(|check| report.data_dir.join(&check.file))
        .collect();
    let rejoin = |reason: &str| (Action::Rejoin { reason: reason.to_owned() }, None);
    if report.damage.is_empty() {
        return (Action::Nothing, None);
    }
    let unreadable: Vec<&Path> = (report.checks.iter())
        .filter(|check| check.outcome == Outcome::Unreadable)
        .map(|check| check.file.as_path())
        .collect();
    let is_lost_for_good = |is_whole: bool, name: &str| !is_whole && !unreadable.contains(&Path::new(name));
    if is_lost_for_good(verification.metadata_is_whole, METADATA_FILE) {
        return rejoin(
            "the metadata is corrupt or missing, so it is unknown which node the log and the vote belong to",
        );
    }
    if is_lost_for_good(verification.log_is_whole, LOG_DIR) {
        return rejoin(
            "the log is corrupt or missing, so entries that this node acknowledged, or votes that it cast, may be lost",
        );
    }
    if !(verification.metadata_is_whole && verification.log_is_whole) {
        let is_in = |damage: &&StorageFault, name| damage.file.starts_with(report.data_dir.join(name));
        let mut findings = report.damage.iter();
        let first =
            findings.find(|damage| [METADATA_FILE, LOG_DIR].into_iter().any(|name| is_in(damage, name)));
        let reason = first.expect("a file that is not whole has a finding").to_string();
        return (Action::Wait { reason }, None);
    }
    if verification.state.is_some() {
        return (Action::SetSnapshotsAside { files: damaged_snapshots }, None);
    }
    let Some(log) = &verification.log else {
        return rejoin("there is no log to rebuild the state from");
    };
    match base(log, &verification.snapshots) {
        Ok(base) => {
            let from = base.as_ref().and_then(|base| base.meta.last_log_id).map_or(0, |last| last.index + 1);
            let to = log.facts.committed.map_or(0, |committed| committed.index + 1).max(from);
            let snapshot = base.as_ref().map(|base| base.path.clone());
            (Action::RebuildState { snapshot, from, to, damaged_snapshots }, base)
        }
        Err(reason) => rejoin(&reason),
    }
}

/// Chooses the snapshot from which to rebuild the state, which is the newest one. Returns `None` if there is
/// no snapshot and the log is not purged, so that the log alone suffices. Fails if no snapshot covers the
/// purged entries, or if the log and the snapshot have different log IDs at the snapshot's last index.
fn base(log: &VerifiedLog, snapshots: &[SnapshotSummary]) -> Result<Option<SnapshotSummary>, String> {
    let purged = log.facts.purged;
    let newest = snapshots.iter().max_by_key(|snapshot| snapshot.meta.last_log_id);
    let Some(newest) = newest.filter(|snapshot| snapshot.meta.last_log_id >= purged) else {
        return match purged {
            None => Ok(None),
            Some(purged) => Err(format!(
                "the log is purged up to entry {}, and no intact snapshot covers the purged entries",
                purged.index
            )),
        };
    };
    let Some(last) = newest.meta.last_log_id else { return Ok(None) };
    let in_log = log.id_at(last.index).map_err(|damage| damage.to_string())?;
    match in_log {
        Some(entry) if entry != last => Err(format!(
            "the snapshot ends at {last}, but the log has {entry} at that index: their histories differ"
        )),
        _ => Ok(Some(newest.clone())),
    }
}

impl Plan {
    /// Whether the plan is to rebuild the state, and the rebuild cannot lose writes. That requires the log to
    /// end with a commit marker, which shows that its end is intact. Without the marker, the log's end may
    /// have been overwritten, and the corrupt state may have held writes that the log lacks.
    pub fn is_lossless(&self) -> bool {
        matches!(self.action, Action::RebuildState { .. })
            && self.log.as_ref().is_some_and(|log| log.unmarked_end.is_none())
    }

    /// Runs the planned repair. While the state is rebuilt, `progress` receives the number of log entries
    /// applied so far, and the total number to apply.
    ///
    /// # Errors
    ///
    /// [`RepairError`]. Even a failed repair deletes no data.
    pub fn carry_out(&self, progress: impl FnMut(u64, u64)) -> Result<Repaired, RepairError> {
        let mut repaired = Repaired::default();
        match &self.action {
            Action::Nothing | Action::Wait { .. } | Action::Rejoin { .. } => {}
            Action::SetSnapshotsAside { files } => {
                for file in files {
                    repaired.kept.push(set_aside(file)?);
                }
            }
            Action::RebuildState { from, to, damaged_snapshots, .. } => {
                let new = self.rebuild(*from, *to, progress)?;
                let state = state::verify_file(&new)
                    .map_err(|mut damage| RepairError::StorageFault(damage.swap_remove(0)))?;
                let dir = &self.report.data_dir;
                let path = dir.join(STATE_FILE);
                if path.exists() {
                    repaired.kept.push(set_aside(&path)?);
                }
                rename(&new, &path)?;
                for file in damaged_snapshots {
                    repaired.kept.push(set_aside(file)?);
                }
                repaired.applied_index = state.applied.map(|applied| applied.index);
            }
        }
        Ok(repaired)
    }

    /// Builds a new state file next to the old one, and returns its path. It starts from the plan's snapshot,
    /// if any, and applies the log entries with indexes in `from..to`.
    fn rebuild(
        &self,
        from: u64,
        to: u64,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<PathBuf, RepairError> {
        let dir = &self.report.data_dir;
        let failed = |source| RepairError::Io { action: "create", path: dir.join(NEW_STATE_FILE), source };
        let base = self.base.as_ref().map(open_base).transpose()?;
        let mut rebuild =
            Rebuild::begin(dir, base.as_ref().map(|(meta, data)| (meta, data))).map_err(failed)?;
        let mut next = from;
        while next < to {
            progress(next - from, to - from);
            let log = self.log.as_ref().expect("a state is made anew from a log that is whole");
            let entries = log.entries(next..to).map_err(RepairError::StorageFault)?;
            let last: Option<LogId> = entries.last().map(|entry| entry.log_id);
            next = last.expect("the log has no hole up to its committed entry").index + 1;
            rebuild.apply(entries)?;
        }
        progress(to - from, to - from);
        Ok(rebuild.finish()?)
    }
}

fn open_base(base: &SnapshotSummary) -> Result<(SnapshotMeta, SnapshotData), RepairError> {
    open_finished(&RealDisk, &base.path).map_err(|error| RepairError::Io {
        action: "read",
        path: base.path.clone(),
        source: error.into(),
    })
}

/// Moves a corrupt file out of the way by giving it an unused name. Returns that name.
fn set_aside(path: &Path) -> Result<PathBuf, RepairError> {
    let name = path.file_name().expect("a file has a name").to_string_lossy();
    let mut names = (1..=REPAIR_KEPT_MAX_COUNT).map(|n| path.with_file_name(format!("{name}.damaged-{n}")));
    let free = names.find(|name| !name.exists());
    let kept = free.ok_or_else(|| RepairError::TooManyKept { path: path.to_owned() })?;
    rename(path, &kept)?;
    Ok(kept)
}

fn rename(from: &Path, to: &Path) -> Result<(), RepairError> {
    let synced = || RealDisk.sync_dir(disk::parent(to));
    fs::rename(from, to).and_then(|()| synced()).map_err(|source| RepairError::Io {
        action: "rename",
        path: from.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use aspen_model::{Admission, ClusterVersion, NodeId, Request};
    use openraft::EntryPayload;
    use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};

    use super::*;
    use crate::integrity::log_lineage::LogLineage;
    use crate::mvcc::encoding::encode_request;
    use crate::offline::verify::tests::store::{Open, id, run};
    use crate::types::{Entry, Vote};

    #[test]
    fn a_stopped_node_has_the_running_hash_of_a_running_one_even_without_its_log() {
        let raise = Request::new(Admission::raise_version(ClusterVersion::FIFTH));
        let requests = [raise, Request::put("k", "a"), Request::put("k", "b"), Request::put("k", "c")];
        let entry = |(index, request): (u64, Request)| Entry {
            log_id: id(index),
            payload: EntryPayload::Normal(encode_request(&request).unwrap()),
        };
        let entries: Vec<Entry> = (0..).zip(requests).map(entry).collect();
        let dir = tempfile::tempdir().unwrap();
        let mut open = Open::at(dir.path()).unwrap();
        let (applied, committed) = run(async {
            open.log.save_vote(&Vote::new_committed(2, NodeId(1))).await.unwrap();
            open.log.save_committed(Some(id(3))).await.unwrap();
            open.log.blocking_append(entries.clone()).await.unwrap();
            let applied = entries.into_iter().take(2).map(|entry| Ok((entry, None)));
            open.state.apply(futures::stream::iter(applied)).await.unwrap();
            assert!(open.state.reader().checkpoint().unwrap());
            let history = LogLineage::new(open.log.reader(), open.state.reader());
            (history.position(id(1)).await.unwrap(), history.position(id(3)).await.unwrap())
        });
        drop(open);
        assert!(applied.lineage.is_some() && committed.lineage.is_some());
        assert_eq!(plan(dir.path()).unwrap().committed, Some(committed));
        fs::remove_dir_all(dir.path().join(LOG_DIR)).unwrap();
        assert_eq!(plan(dir.path()).unwrap().committed, Some(applied));
    }
}
