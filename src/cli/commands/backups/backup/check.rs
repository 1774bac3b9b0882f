//! `aspen backup --check`: prints what can be restored from a backup, or from the backup chains in a
//! directory.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aspen_backup::chain::{self, Checked, Report};
use aspen_backup::error::chain::{Fault, describe, first, time};
use aspen_backup::reader::check_file;
use aspen_backup::source::Source;
use bytesize::ByteSize;
use indicatif::HumanDuration;
use serde_json::json;

use super::{BackupArgs, BackupSummary, holes};
use crate::failure::{Exit, Failure};
use crate::terminal::Terminal;

/// Verifies a backup or a directory of chains, and prints what it contains.
pub(super) fn check(terminal: &mut Terminal<'_>, args: &BackupArgs) -> Result<Exit, Failure> {
    let path = &args.file;
    if chain::is_chain(path) {
        return check_directory(terminal, args);
    }
    let verified = check_file(&Source::new(path, &args.source.access())?.read_once(), &mut terminal.notes())?;
    if terminal.is_json() {
        terminal.json(&BackupSummary::new(&verified, path))?;
        return Ok(Exit::Done);
    }
    terminal.line(&format!("{} is intact: {}", path.display(), verified.describe()))?;
    if verified.is_of_etcd() {
        return Ok(Exit::Done);
    }
    let created = UNIX_EPOCH + Duration::from_millis(verified.header.origin.created_ms);
    let age = match SystemTime::now().duration_since(created) {
        Ok(age) => format!("{} ago", HumanDuration(age)),
        Err(_) => "at a time that is in the future on this machine's clock".to_owned(),
    };
    terminal.line(&format!("created by node {}, {age}", verified.header.origin.node_id))?;
    Ok(Exit::Done)
}

fn check_directory(terminal: &mut Terminal<'_>, args: &BackupArgs) -> Result<Exit, Failure> {
    let access = args.source.access();
    let mut chains = Vec::new();
    let mut singles = Vec::new();
    let mut printed = Ok(());
    // Keep checking if printing fails, so that the exit code still reports a corrupt backup.
    let mut print = |line: String| {
        if !terminal.is_json() && printed.is_ok() {
            printed = terminal.line(&line);
        }
    };
    let Checked { holes, mut failure, backups } = chain::check(&args.file, &access, &mut |report| {
        print(line(report));
        chains.push(to_json(report));
    })?;
    holes.iter().map(holes::line).for_each(&mut print);
    for path in &backups {
        match Source::new(path, &access).and_then(|source| check_file(&source, &mut |_| {})) {
            Ok(verified) => {
                print(format!("{} is intact: {}", path.display(), verified.describe()));
                singles.push(json!(BackupSummary::new(&verified, path)));
            }
            Err(error) => {
                print(error.to_string());
                singles.push(json!({ "file": path.to_string_lossy(), "fault": error.to_string() }));
                failure.get_or_insert(error);
            }
        }
    }
    if terminal.is_json() {
        let holes = Vec::from_iter(holes.iter().map(holes::to_json));
        printed = terminal.json(&json!({ "chains": chains, "holes": holes, "backups": singles }));
    }
    let printed = printed.and_then(|()| terminal.flush());
    failure.map_or(printed.map(|()| Exit::Done), |error| Err(error.into()))
}

fn line(report: &Report<'_>) -> String {
    let span = match report.last {
        Some(last) if last.time_ms < first(report.chain.id.base).time_ms => {
            format!("it restores {}", describe(last))
        }
        Some(last) => {
            format!("it restores {} to {}", describe(first(report.chain.id.base)), describe(last))
        }
        None => "it cannot be restored".to_owned(),
    };
    match &report.fault {
        None => format!("{} is intact: {span}, {}", report.name, ByteSize(report.chain.bytes())),
        Some(Fault::NoBase { .. }) => format!("{} has no full backup: {span}", report.name),
        Some(Fault::Locked(reason)) => format!("{} was not checked: {reason}", report.name),
        Some(fault) => format!("{} is broken: {span}; {fault}", report.name),
    }
}

fn to_json(report: &Report<'_>) -> serde_json::Value {
    let id = report.chain.id;
    json!({
        "chain": report.name,
        "cluster_id": id.cluster_id.to_string(),
        "first_revision": id.base.revision,
        "first_time": time(first(id.base).time_ms),
        "last_revision": report.last.map(|last| last.revision),
        "last_time": report.last.map(|last| time(last.time_ms)),
        "bytes": report.chain.bytes(),
        "fault": report.fault.as_ref().map(Fault::to_string),
    })
}
