//! `aspen-node verify`, `repair`, `recover` and `resume`: the commands that work on the data directory of a
//! stopped node.
//!
//! All of them take the same lock as a running node, and run as the user who owns the directory
//! (`offline/drop_privileges.rs`). The storage code does the work. This module describes the results, and the
//! steps that are left to the operator.

mod advice;
pub mod command;
mod drop_privileges;

use std::fmt::Write;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aspen_membership::recovery::record::{Record, Recovery};
use aspen_model::clock::now_ms;
use aspen_model::{Peer, key_count};
use aspen_store::files::disk::{Disk, METADATA_FILE, RealDisk};
use aspen_store::metadata::Metadata;
use aspen_store::offline::migration::{self, MigrationError};
use aspen_store::offline::recover::{self, RecoverError, RecoveryPlan};
use aspen_store::offline::repair::{self, Action, Plan, RepairError, Repaired};
use aspen_store::offline::verify::{self, Check, Outcome as FileOutcome, Report, VerifyError};
use aspen_store::suggest::quoted;
use aspen_transport::peer::split::record_file::{self, RECORD_FILE};
use bytesize::ByteSize;
use comfy_table::{CellAlignment, Table, presets};
use indicatif::{ProgressBar, ProgressStyle};

use self::advice::JoinsBy;
use super::data_dir::{self, DataDirError};
pub use crate::Host;

/// The result of an offline command such as `verify` or `repair`: its output, and whether it succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The text to print for the operator.
    pub text: String,
    /// False if the command found a problem and did not fix it. After a dry run of `repair`, it is false only
    /// if the problem cannot be repaired.
    pub is_healthy: bool,
}

/// Why an operation was refused or failed.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// A running node holds the lock on the data directory.
    #[error(
        "the node that uses {} is running{}: stop it first",
        dir.display(), pid.map_or(String::new(), |pid| format!(" as process {pid}"))
    )]
    Running {
        dir: PathBuf,
        /// The node's process ID, if it is known.
        pid: Option<u32>,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(DataDirError),
    /// The directory cannot be checked.
    #[error("{}: {source}", dir.display())]
    Verify { dir: PathBuf, source: Box<VerifyError> },
    /// The repair failed partway.
    #[error("{}: {source}", dir.display())]
    Repair { dir: PathBuf, source: Box<RepairError> },
    /// The data directory has an earlier release's format, and migrating it failed.
    #[error("{}: {source}", dir.display())]
    Migration { dir: PathBuf, source: Box<MigrationError> },
    /// The file that records recoveries (`aspen-node recover`) of this node's cluster could not be read or
    /// written.
    #[error("cannot update {}: {source}. Check the disk, then run this command again", dir.join(RECORD_FILE).display())]
    Record { dir: PathBuf, source: std::io::Error },
    /// The recovery was refused or failed.
    #[error("{}: {source}", dir.display())]
    Recover { dir: PathBuf, source: Box<RecoverError> },
}

impl OfflineError {
    /// Whether the operation was refused before it changed anything.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::Repair { .. } | Self::Migration { .. } | Self::Record { .. } => false,
            Self::Recover { source, .. } => source.is_refusal(),
            _ => true,
        }
    }
}

impl From<DataDirError> for OfflineError {
    fn from(error: DataDirError) -> Self {
        match error {
            DataDirError::InUse { path, pid } => Self::Running { dir: path, pid },
            other => Self::DataDir(other),
        }
    }
}

/// Checks the files of a stopped node's data directory for corruption. The outcome has the report, as JSON if
/// `as_json` is set.
///
/// # Errors
/// If the directory could not be checked. Corruption is reported in the outcome instead.
pub fn verify(dir: &Path, as_json: bool) -> Result<Outcome, OfflineError> {
    let _lock = enter(dir, false)?;
    let verified =
        quietly(|| migration::verify(Path::new(HERE)).map_or_else(|| verify::verify(Path::new(HERE)), Ok));
    let verified =
        verified.map_err(|source| OfflineError::Verify { dir: dir.to_owned(), source: Box::new(source) })?;
    let report = Report { data_dir: dir.to_owned(), ..verified };
    let is_healthy = report.damage.is_empty();
    let text = if as_json {
        serde_json::to_string_pretty(&report).expect("a report has only what JSON can hold")
    } else {
        describe(dir, &report)
    };
    Ok(Outcome { text, is_healthy })
}

/// Repairs a corrupt data directory, by rebuilding its state database or by setting corrupt snapshots aside.
/// If no repair is possible, the outcome tells the operator what to do instead. With `is_dry`, it only
/// describes the repair.
///
/// # Errors
///
/// If the directory could not be checked, or the repair failed partway.
pub fn repair(dir: &Path, is_dry: bool, host: Host) -> Result<Outcome, OfflineError> {
    let _lock = enter(dir, !is_dry)?;
    if let Some(report) = quietly(|| migration::verify(Path::new(HERE))) {
        return Ok(unmigrated(dir, &report, "there is nothing to repair"));
    }
    let plan = quietly(|| repair::plan(Path::new(HERE)));
    let plan =
        plan.map_err(|source| OfflineError::Verify { dir: dir.to_owned(), source: Box::new(source) })?;
    let mut text = describe(dir, &plan.report);
    text.push('\n');
    let is_unrepairable = matches!(plan.action, Action::Wait { .. } | Action::Rejoin { .. });
    if is_dry || is_unrepairable || plan.action == Action::Nothing {
        text.push_str(&describe_plan(dir, &plan, host));
        let is_healthy = !is_unrepairable;
        return Ok(Outcome { text, is_healthy });
    }
    let bar = progress_bar();
    let repaired = quietly(|| {
        plan.carry_out(|done, all| {
            bar.set_length(all);
            bar.set_position(done);
        })
    });
    bar.finish_and_clear();
    let repaired =
        repaired.map_err(|source| OfflineError::Repair { dir: dir.to_owned(), source: Box::new(source) })?;
    text.push_str(&describe_repair(&plan, &repaired));
    Ok(Outcome { text, is_healthy: true })
}

/// Recovers from the permanent loss of a majority. Without `yes`, it only describes what this surviving node
/// holds and what may be lost. With `yes`, it makes the node the only member of a new cluster.
///
/// # Errors
/// If the node cannot be recovered, or the recovery failed partway.
pub fn recover(dir: &Path, yes: bool, host: Host) -> Result<Outcome, OfflineError> {
    let _lock = enter(dir, yes)?;
    let mut text = String::new();
    if let Some(report) = quietly(|| migration::verify(Path::new(HERE))) {
        if !yes || !report.damage.is_empty() {
            return Ok(unmigrated(dir, &report, RECOVERY_MIGRATES));
        }
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let migrated =
            quietly(|| migration::migrate(&disk, Path::new(HERE), &mut |_| ControlFlow::Continue(())));
        migrated
            .map_err(|source| OfflineError::Migration { dir: dir.to_owned(), source: Box::new(source) })?;
        text.push_str("The directory was migrated from the format of release 0.1.0.\n");
    }
    let failed = |source| OfflineError::Recover { dir: dir.to_owned(), source: Box::new(source) };
    let plan = quietly(|| recover::plan(Path::new(HERE))).map_err(failed)?;
    text.push_str(&survivor(dir, &plan));
    text.push('\n');
    if yes {
        let joins_by = joins_by();
        if !plan.is_alone() {
            note_recovery(&plan).map_err(|source| OfflineError::Record { dir: dir.to_owned(), source })?;
        }
        let recovered = quietly(|| plan.carry_out()).map_err(failed)?;
        text.push_str(&advice::new_cluster(&plan, &recovered, joins_by, host));
    } else if plan.is_alone() {
        text.push_str(&format!(
            "Node {} is the only member, so it has a quorum by itself. Nothing was changed.\n\
             If this is an older copy of its data, add --yes. The cluster then gets a new ID, and repeats no revision.",
            plan.node_id
        ));
    } else {
        text.push_str(&what_recovery_does(dir, &plan));
    }
    Ok(Outcome { text, is_healthy: true })
}

/// Saves a record of this recovery, with the addresses of the old cluster's other members. The node later
/// needs those addresses to tell the members to stop. So call this before the recovery removes them from the
/// membership.
fn note_recovery(plan: &RecoveryPlan) -> std::io::Result<()> {
    let stored = Metadata::read_only(Path::new(HERE)).map_err(std::io::Error::other)?;
    let Some((stored, from)) = stored.zip(plan.from).filter(|_| !plan.is_unfinished) else { return Ok(()) };
    let lost = plan.members.iter().filter(|member| member.node_id != plan.node_id).map(|member| {
        // Prefer the addresses in the node's metadata, which are newer than those in the membership.
        let known = stored.peers().into_iter().find(|peer| peer.info.public_key == member.info.public_key);
        Peer { node_id: member.node_id, info: known.map_or_else(|| member.info.clone(), |peer| peer.info) }
    });
    let mut record = record_file::load(Path::new(HERE)).unwrap_or_default();
    record.note_own(
        Recovery { at_ms: now_ms(), from, node_id: plan.node_id, key: stored.public_key() },
        lost.collect(),
    );
    record_file::save(&record, Path::new(HERE))
}

/// Lets a member serve again after it has stopped because of a recovery. A member stops serving when it
/// learns that `aspen-node recover` has turned another member into a new cluster. This function records in
/// `dir` that the operator wants to keep the old cluster instead.
///
/// # Errors
///
/// If the node is running, or this decision cannot be stored.
pub fn resume(dir: &Path) -> Result<Outcome, OfflineError> {
    let _lock = enter(dir, false)?;
    let failed = |source| OfflineError::Record { dir: dir.to_owned(), source };
    let mut record = record_file::load(Path::new(HERE)).map_err(failed)?;
    let Some(Recovery { from, node_id, .. }) = record.keep_cluster().pop() else {
        let text =
            format!("There is nothing to resume: no recovery has stopped a node in {}.", dir.display());
        return Ok(Outcome { text, is_healthy: true });
    };
    record_file::save(&record, Path::new(HERE)).map_err(failed)?;
    let text = format!(
        "This node keeps cluster {from}, which lacks the writes made on node {node_id} since its recovery. Next:\n\
         \x20 1. Stop node {node_id} and any node that has joined it, or both clusters will accept writes.\n\
         \x20 2. Start this node. The other old members resume when they reach it.\n\
         \x20 3. Join the machines of step 1 again, with empty data directories."
    );
    Ok(Outcome { text, is_healthy: true })
}

/// Returns how a node with an empty data directory would join this node's cluster: through a list of members
/// in the settings, or with a join ticket. This node's data directory must be the working directory.
fn joins_by() -> JoinsBy {
    let has_list = match record_file::load(Path::new(HERE)) {
        Ok(record) if record != Record::default() => record.has_list,
        // Earlier releases do not record whether the settings list the members, so infer it from how the
        // cluster was bootstrapped.
        _ => quietly(|| Metadata::read_only(Path::new(HERE)).ok().flatten())
            .is_some_and(|stored| stored.founding().is_some() || !stored.roster().keys.is_empty()),
    };
    if has_list { JoinsBy::List } else { JoinsBy::Ticket }
}

const RECOVERY_MIGRATES: &str = "With --yes the directory is migrated, and its node becomes the only member of a new cluster.\n\
    Writes that only other members hold are lost, so recover the survivor whose last log entry is the highest:\n\
    compare the term first, then the index (T1-N1.52 is term 1, index 52). Nothing was changed.";

/// Formats the report on a data directory that still has an earlier release's format. The text `if_intact` is
/// appended if no corruption was found.
fn unmigrated(dir: &Path, report: &Report, if_intact: &str) -> Outcome {
    let is_healthy = report.damage.is_empty();
    let end = if is_healthy { if_intact } else { "nothing was changed" };
    Outcome { text: format!("{}\n{end}", describe(dir, report)), is_healthy }
}

/// The relative (empty) path of the data directory. It is valid once `enter` has made that directory the
/// working directory.
const HERE: &str = "";

/// Makes the data directory at `path` the working directory, and locks it. If the process runs as root, it
/// switches to the directory's owner.
///
/// A copied directory may have no lock file. The file is then created if `is_to_change` is set, and otherwise
/// this returns `None` without locking.
fn enter(path: &Path, is_to_change: bool) -> Result<Option<File>, DataDirError> {
    let dir = drop_privileges::enter(path)?;
    let locked =
        if is_to_change { data_dir::lock(&dir, path).map(Some) } else { data_dir::lock_if_there(&dir, path) };
    super::medium::refuse_offline_tools(locked, path)
}

/// Runs `run` with panic messages suppressed. The database library panics on corrupt files, and the storage
/// code catches such a panic and reports it as corruption.
fn quietly<T>(run: impl FnOnce() -> T) -> T {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let outcome = run();
    std::panic::set_hook(hook);
    outcome
}

/// Returns a progress bar that is shown only on a terminal.
fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {pos} of {len} log entries applied, {eta} left")
        .expect("the template is valid");
    ProgressBar::new(0).with_style(style)
}

/// Formats a report as text for the operator.
fn describe(dir: &Path, report: &Report) -> String {
    let mut lines = Vec::new();
    let node = report.node_id.map_or("unknown node".to_owned(), |id| format!("node {id}"));
    let cluster = report.cluster_id.map_or("in no known cluster".to_owned(), |id| format!("of cluster {id}"));
    lines.push(format!("{}: {node} {cluster}", dir.display()));
    if let (Some(revision), Some(keys)) = (report.revision, report.keys) {
        let index = |index: Option<u64>| index.map_or("none".to_owned(), |index| index.to_string());
        lines.push(format!(
            "revision {revision}, {}, applied index {}, committed index {}",
            key_count(keys),
            index(report.applied_index),
            index(report.committed_index)
        ));
    }
    lines.push(String::new());
    lines.push(table(&report.checks));
    lines.push(String::new());
    for note in &report.notes {
        lines.push(format!("note: {note}"));
    }
    for damage in &report.damage {
        let what = if damage.is_corruption() { "problem" } else { "failure" };
        lines.push(format!("{what}: {damage}"));
    }
    let corrupt_count = report.damage.iter().filter(|damage| damage.is_corruption()).count();
    match corrupt_count {
        0 if report.damage.is_empty() => lines.push("no corruption found".to_owned()),
        0 => lines.push("no corruption found in the files that could be read".to_owned()),
        1 => lines.push("corruption found: 1 problem".to_owned()),
        count => lines.push(format!("corruption found: {count} problems")),
    }
    lines.join("\n") + "\n"
}

fn table(checks: &[Check]) -> String {
    let mut table = Table::new();
    let rows = checks.iter().map(|check| {
        let result = match check.outcome {
            FileOutcome::Whole => "ok",
            FileOutcome::Damaged => "CORRUPT",
            FileOutcome::Unreadable => "UNREADABLE",
            FileOutcome::Missing => "MISSING",
            FileOutcome::Absent => "absent, not needed",
        };
        let (records, bytes) = (check.records.to_string(), ByteSize(check.bytes).to_string());
        // Show a different description of the metadata file than the one in `check.holds`. That field cannot
        // change, because it is part of the released JSON report.
        let contents = if check.file == Path::new(METADATA_FILE) { "identity, peers" } else { check.holds };
        [check.file.display().to_string(), contents.to_owned(), records, bytes, result.to_owned()]
    });
    table.load_style(presets::NOTHING);
    table.set_header(["FILE", "CONTENTS", "RECORDS", "SIZE", "RESULT"]).add_rows(rows);
    for number in [2, 3] {
        if let Some(column) = table.column_mut(number) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}

/// Describes to the operator what a repair would do.
fn describe_plan(dir: &Path, plan: &Plan, host: Host) -> String {
    match &plan.action {
        Action::Nothing => "there is nothing to repair".to_owned(),
        Action::SetSnapshotsAside { files } => {
            let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
            format!("would rename {}; the node creates a new snapshot automatically", names.join(", "))
        }
        Action::RebuildState { snapshot, from, to, .. } => {
            format!("would rebuild state.redb from {}", sources(snapshot.as_deref(), *from, *to))
        }
        Action::Wait { reason } => format!(
            "cannot be repaired now: {reason}.\n\
             This is an I/O error, so the data may be intact. Check the disk and the file's permissions, then run this\n\
             command again. If the file stays unreadable, its data is lost, and the following applies.\n{}",
            advice::replacement(dir, &plan.report, joins_by(), host)
        ),
        Action::Rejoin { reason } => {
            format!(
                "cannot be repaired: {reason}.\n{}",
                advice::replacement(dir, &plan.report, joins_by(), host)
            )
        }
    }
}

fn sources(snapshot: Option<&Path>, from: u64, to: u64) -> String {
    let entries = to.checked_sub(1).filter(|_| to > from).map(|last| format!("log entries {from} to {last}"));
    match (snapshot.map(Path::display), entries) {
        (Some(snapshot), Some(entries)) => format!("the snapshot {snapshot} and {entries}"),
        (Some(snapshot), None) => format!("the snapshot {snapshot}; no committed entry follows it"),
        (None, Some(entries)) => entries,
        (None, None) => "nothing: the log has no committed entry".to_owned(),
    }
}

/// Describes to the operator what a completed repair has done.
fn describe_repair(plan: &Plan, repaired: &Repaired) -> String {
    let mut text = String::new();
    if let Action::RebuildState { snapshot, from, to, .. } = &plan.action {
        let sources = sources(snapshot.as_deref(), *from, *to);
        writeln!(text, "rebuilt state.redb from {sources}").expect("writing to a string succeeds");
    }
    for kept in &repaired.kept {
        writeln!(
            text,
            "kept the corrupt file as {}; delete it once the node is serving again",
            kept.display()
        )
        .expect("writing to a string succeeds");
    }
    text.push_str("you can start the node now. If its disk is failing, replace the node instead");
    text
}

/// Describes to the operator what the surviving node holds, and what a recovery from it may lose.
fn survivor(dir: &Path, plan: &RecoveryPlan) -> String {
    let RecoveryPlan { report, node_id, from, members, last, committed, revision, keys, .. } = plan;
    let mut lines = Vec::new();
    let cluster = from.map_or("an unknown cluster".to_owned(), |id| format!("cluster {id}"));
    lines.push(format!("{}: node {node_id} of {cluster}", dir.display()));
    if plan.is_unfinished {
        lines.push("an earlier recovery was interrupted; this one completes it".to_owned());
    }
    lines.push(String::new());
    lines.push("members, as last known to this node:".to_owned());
    for member in members {
        let role = if member.is_voter { "voter" } else { "learner" };
        let this = if member.node_id == *node_id { ", this node" } else { "" };
        let addresses: Vec<String> = member.info.addresses.iter().map(ToString::to_string).collect();
        lines.push(format!("  {:>4}  {role}{this}  {}", member.node_id, addresses.join(", ")));
    }
    lines.push(String::new());
    lines.push("this node has:".to_owned());
    let index = |index: Option<u64>| index.map_or("none".to_owned(), |index| index.to_string());
    let id = |id: &Option<_>| id.as_ref().map_or("none".to_owned(), ToString::to_string);
    lines.push(format!("  revision {revision} with {}, once its whole log is applied", key_count(*keys)));
    lines.push(format!("  last log entry {}; last entry known to be committed {}", id(last), id(committed)));
    if report.applied_index < last.map(|last| last.index) {
        let applied = index(report.applied_index);
        lines.push(format!("  entries up to {applied} in state.redb; the next start applies the rest"));
    }
    lines.push(String::new());
    lines.push("what may be lost:".to_owned());
    if plan.is_outvoted {
        lines.push("  the right values of some keys. The other members have proved this node's data wrong, so prefer another survivor or a backup.".to_owned());
    }
    let voters = members.iter().filter(|member| member.is_voter).count();
    if plan.is_excluded {
        lines.push("  all writes that only the other members have. They have shown that this node lacks some of their history.".to_owned());
    } else if members.iter().any(|member| member.node_id == *node_id && member.is_voter) && voters == 1 {
        lines.push("  nothing: this node is the only voter, so it has every acknowledged write unless its disk was rolled back".to_owned());
    } else {
        lines.push(format!(
            "  any writes that the other members committed after entry {}; this node cannot know whether there are any.",
            index(last.map(|last| last.index))
        ));
        lines.push(
            "  If other nodes survived, run `aspen-node recover --data-dir DIR` on each without --yes, and pick the highest last log entry:"
                .to_owned(),
        );
        lines.push("  compare the term first, then the index (T1-N1.52 is term 1, index 52).".to_owned());
    }
    if let Some((first, last)) = plan.uncommitted() {
        let entries = match first == last {
            true => format!("Entry {first} is"),
            false => format!("Entries {first} to {last} are"),
        };
        lines.push(format!(
            "{entries} not known to be committed, but will be kept: a majority may have acknowledged such entries."
        ));
        lines.push(
            "Entries that never reached a majority were never acknowledged, so keeping them is safe."
                .to_owned(),
        );
    }
    lines.join("\n") + "\n"
}

fn what_recovery_does(dir: &Path, plan: &RecoveryPlan) -> String {
    format!(
        "With --yes, node {id} becomes the only member of a new cluster with a new cluster ID. It keeps all of its data,\n\
         and its revision jumps past any revision that the other members may have reached. They cannot rejoin with\n\
         their data: each needs an empty data directory and a new node ID. If a majority of the voters can still come\n\
         back, start them instead: then nothing is lost.\n\n\
         Nothing was changed. To recover this node, run:\n\
         \x20 aspen-node recover --data-dir {dir} --yes",
        id = plan.node_id,
        dir = quoted(dir)
    )
}
