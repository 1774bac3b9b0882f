//! Prints what the restore or the import of some keys does, as text or JSON.

use aspen_backup::undo::{Action, Change, Plan, Tally};
use aspen_model::key_count;
use serde_json::json;

use crate::error::CliError;
use crate::output::{Encoded, Terminal, readable};

/// An action's word in the list of a dry run, and its line in the summary.
fn texts(action: Action, tally: &Tally) -> (&'static str, &'static str) {
    // A file has no revision, so nothing has changed "since".
    let is_import = tally.source_revision.is_none();
    match action {
        Action::Create if is_import => ("add", "added"),
        Action::Overwrite if is_import => ("change", "changed"),
        Action::KeepChanged if is_import => {
            ("keep value", "kept with a different value; add --overwrite to write the file's")
        }
        Action::KeepNew if is_import && tally.selects_all => ("keep extra", "kept, although not in the file"),
        Action::KeepNew if is_import => {
            ("keep extra", "kept, although not in the file; use --replace to delete")
        }
        Action::KeepChanged if tally.selects_all => ("keep changed", "changed since, and kept"),
        Action::KeepNew if tally.selects_all => ("keep new", "created since, and kept"),
        Action::Create => ("create", "created"),
        Action::Overwrite => ("overwrite", "overwritten"),
        Action::Delete => ("delete", "deleted"),
        Action::Unchanged => ("unchanged", "already equal"),
        Action::KeepChanged => ("keep changed", "changed since, and kept; add --replace to overwrite"),
        Action::KeepNew => ("keep new", "created since, and kept; add --replace to delete"),
        Action::LeaseEnded => ("lease ended", "left out, because the lease has ended; see --grant-leases"),
        Action::Conflict => ("conflict", "written by a client meanwhile, and kept"),
        Action::TooLarge => ("too large", "too large for one write"),
    }
}

/// Lists the keys that differ. Values are not printed, because they can be secrets.
pub(super) fn preview(terminal: &mut Terminal<'_>, plan: &mut Plan) -> Result<(), CliError> {
    if terminal.is_json() {
        return preview_as_json(terminal, plan);
    }
    while let Some(Change { action, key, lease, .. }) = plan.pop()? {
        let is_leased = plan.tally.source_revision.is_none() && lease != 0;
        let word = if is_leased { "keep leased" } else { texts(action, &plan.tally).0 };
        terminal.line(&format!("{word:12}  {}", readable(&key)))?;
    }
    let keys = key_count(plan.tally.changed());
    terminal.line(&match plan.tally.source_revision {
        Some(source) => format!("would restore {keys} as of revision {source}; nothing was changed"),
        None => format!("would import {keys}; nothing was changed"),
    })?;
    print_counts(terminal, &plan.tally)
}

fn preview_as_json(terminal: &mut Terminal<'_>, plan: &mut Plan) -> Result<(), CliError> {
    write!(terminal.stdout, r#"{{"differences":["#)?;
    let mut has_any = false;
    while let Some(Change { action, key, .. }) = plan.pop()? {
        writeln!(terminal.stdout, "{}", if has_any { "," } else { "" })?;
        terminal.json_element(&Encoded::new(|encoding| {
            Ok(json!({ "action": action, "key": encoding.encode(&key, &"key")? }))
        })?)?;
        has_any = true;
    }
    let before = if has_any { "\n" } else { "" };
    Ok(writeln!(terminal.stdout, "{before}],{}", &json!(plan.tally).to_string()[1..])?)
}

pub(super) fn several_writes(plan: &Plan) -> String {
    let what = plan
        .tally
        .source_revision
        .map_or("import".to_owned(), |source| format!("restore of revision {source}"));
    format!(
        "the {} changes do not fit into one write, so the {what} is not atomic; if it stops, repeat it. The cluster was at revision {} before",
        plan.planned(),
        plan.tally.previous_revision
    )
}

pub(super) fn print(terminal: &mut Terminal<'_>, tally: &Tally) -> Result<(), CliError> {
    if terminal.is_json() {
        return terminal.json(tally);
    }
    let Tally { source_revision, previous_revision, revision, writes, .. } = *tally;
    let keys = key_count(tally.changed());
    let how = if writes == 1 { "one write".to_owned() } else { format!("{writes} writes") };
    let how = format!("in {how}; the cluster went from revision {previous_revision} to {revision}");
    terminal.line(&match (source_revision, writes) {
        (Some(source), 0) => format!("restored no keys of revision {source}; nothing was changed"),
        (Some(source), _) => format!("restored {keys} as of revision {source} {how}"),
        (None, 0) => "imported no keys; nothing was changed".to_owned(),
        (None, _) => format!("imported {keys} {how}"),
    })?;
    print_counts(terminal, tally)
}

/// The error of a restore that stopped while it wrote.
pub(super) fn failure(plan: &Plan, cause: CliError) -> CliError {
    CliError::PartlyRestored {
        done: plan.tally.changed(),
        planned: plan.planned(),
        revision: plan.tally.source_revision.map(|source| source.0),
        previous: plan.tally.previous_revision.0,
        source: Box::new(cause),
    }
}

fn print_counts(terminal: &mut Terminal<'_>, tally: &Tally) -> Result<(), CliError> {
    let of_leased =
        if tally.counts[&Action::KeepChanged] > 0 { Action::KeepChanged } else { Action::Conflict };
    let lines = tally.counts.iter().map(|(&action, count)| {
        (count - if action == of_leased { tally.leased_keys } else { 0 }, texts(action, tally).1)
    });
    let leased = (tally.leased_keys, "kept, because an import changes no key that has a lease");
    for (count, text) in lines.chain([leased]).filter(|(count, _)| *count > 0) {
        terminal.line(&format!("  {count} {text}"))?;
    }
    match tally.granted_leases {
        0 => Ok(()),
        count => terminal
            .line(&format!("leases granted again: {count}; their keys expire unless the leases are renewed")),
    }
}
