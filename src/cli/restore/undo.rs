//! `aspen restore` of some keys, and `aspen import --file`: opens the two sides for [`aspen_backup::undo`].

use std::path::Path;

use aspen_backup::Error;
use aspen_backup::chain::Part;
use aspen_backup::export::{self, EXPORT_MAX_BYTES};
use aspen_backup::history::{self, Window};
use aspen_backup::rows::{At, Rows};
use aspen_backup::selection::{Selection, Selector};
use aspen_backup::undo::{Action, Basis, Deletions, Plan, Rules, Writer};
use aspen_client::KvClient;
use aspen_model::{Revision, key_count};

use super::report;
use crate::args::{ImportArgs, RestoreArgs};
use crate::error::{CliError, Exit};
use crate::output::{Terminal, cell, readable};
use crate::stored::{Stored, warn_of_conversion};
use crate::{kv, past};

/// Restores some keys from `stored`, or else from the history.
pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    stored: Option<Stored<'_>>,
    args: &RestoreArgs,
) -> Result<Exit, CliError> {
    let basis = match stored {
        _ if args.deleted => Basis::Deletions,
        Some(_) => Basis::Backup,
        None => Basis::History,
    };
    let mut rules = Rules {
        basis,
        replaces: args.replace,
        overwrites: false,
        lease_ttl_s: args.grant_leases,
        is_dry_run: args.dry_run,
    };
    let selection = select(args.selectors(), rules)?;
    // This read comes first, because later writes are kept, and a chain or a snapshot can take minutes to open.
    let current = Rows::of_cluster(client, selection.clone(), At::EachPage.into()).await?;
    let old = match stored {
        Some(stored) => open_stored(client, terminal, &stored, &selection, args).await?,
        None => open_history(client, terminal, &selection, current.revision(), args)
            .await
            .map_err(explain_compaction)?,
    };
    // Only a chain takes a time or a revision. If it is this cluster's, it proves which keys did not exist then.
    let is_own = old.cluster_id.is_some() && old.cluster_id == client.cluster_id();
    if basis == Basis::Backup && is_own && (args.rev.is_some() || args.at.is_some()) {
        rules.basis = Basis::History;
    }
    let revision = old.revision();
    let plan = Plan::new(client, old, current, rules).await.map_err(explain_compaction)?;
    let wanted = match plan.unmatched.first() {
        None => return carry_out(client, terminal, plan, rules).await,
        Some(Selector::Key(key)) => format!("the name '{}'", readable(key)),
        Some(Selector::Prefix(prefix)) => format!("the prefix '{}'", readable(prefix)),
        Some(Selector::Pattern(pattern)) => format!("a name that matches '{}'", readable(pattern)),
    };
    Err(match basis {
        Basis::Deletions => CliError::NothingDeleted { wanted, revision: revision.0 },
        _ => CliError::NothingToRestore { wanted, revision: revision.0 },
    })
}

pub(crate) async fn import(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    path: &Path,
    args: &ImportArgs,
) -> Result<Exit, CliError> {
    let rules = Rules {
        basis: Basis::Export,
        replaces: args.replace,
        overwrites: args.overwrite,
        lease_ttl_s: None,
        is_dry_run: args.dry_run,
    };
    let (prefix, rows) = export::read(client, &kv::read_input(path, terminal, EXPORT_MAX_BYTES)?).await?;
    let current =
        Rows::of_cluster(client, select(vec![Selector::Prefix(prefix)], rules)?, At::EachPage.into()).await?;
    let plan = Plan::new(client, rows, current, rules).await?;
    carry_out(client, terminal, plan, rules).await
}

fn select(selectors: Vec<Selector>, rules: Rules) -> Result<Selection, CliError> {
    // An unset shell variable must not revert the whole store.
    if rules.replaces && selectors.iter().any(Selector::is_blank) {
        return Err(CliError::ReplaceOfEmptyPrefix);
    }
    Ok(Selection::new(selectors))
}

async fn open_stored(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    stored: &Stored<'_>,
    selection: &Selection,
    args: &RestoreArgs,
) -> Result<Rows<'static>, CliError> {
    let source = stored.open(terminal, args.rev, args.at, Part::Keys(&|key| selection.contains(key)))?;
    let start = Rows::of_backup(&source, selection.clone())?;
    warn_of_conversion(terminal, &source);
    if start.are_protected() && super::plan::is_open(client).await {
        terminal.note("warning: the backup has authentication enabled, and this cluster has not, so any client can read the restored keys");
    }
    if !args.deleted {
        return Ok(start);
    }
    let window = window(start.revision(), stored.revision(terminal, args.until_rev, args.until)?)?;
    let mut deletions = Deletions::default();
    let last =
        history::of_chain(stored.path, &stored.access, selection, window, |event| deletions.add(event))?;
    if window.through.is_none() {
        terminal.note(&format!("the chain ends at revision {last}, so later deletions are not undone"));
    }
    note_window(terminal, start.revision(), window.through.unwrap_or(last));
    Ok(deletions.into_rows(start).await?)
}

async fn open_history<'c>(
    client: &'c KvClient,
    terminal: &mut Terminal<'_>,
    selection: &Selection,
    newest: Revision,
    args: &RestoreArgs,
) -> Result<Rows<'c>, CliError> {
    let revision =
        past::revision(client, args.rev, args.at).await?.expect("it requires a file, --at or --rev");
    let start = Rows::of_cluster(client, selection.clone(), At::Revision(revision).into()).await?;
    if !args.deleted {
        return Ok(start);
    }
    let through = past::revision(client, args.until_rev, args.until).await?.unwrap_or(newest);
    if through > newest {
        return Err(Error::RevisionNotReached { through }.into());
    }
    let (window, mut deletions) = (window(revision, Some(through))?, Deletions::default());
    note_window(terminal, revision, through);
    for range in selection.ranges() {
        history::of_cluster(client, range, window, false, |event| deletions.add(event)).await?;
    }
    Ok(deletions.into_rows(start).await?)
}

/// Both ends move with the time, so a repeated command would undo other deletions.
fn note_window(terminal: &mut Terminal<'_>, start: Revision, end: Revision) {
    terminal.note(&format!("to repeat this for the same deletions, pass --rev {start} --until-rev {end}"));
}

fn window(start: Revision, through: Option<Revision>) -> Result<Window, CliError> {
    match through {
        Some(end) if end < start => Err(CliError::ReversedWindow { start: start.0, end: end.0 }),
        _ => Ok(Window { after: Some(start), through }),
    }
}

fn explain_compaction(error: impl Into<CliError>) -> CliError {
    match error.into() {
        CliError::Client(error) if error.code() == "compacted" => Error::HistoryGone(Box::new(error)).into(),
        error => error,
    }
}

/// Lists or writes the changes. An error says how far the writes came.
async fn carry_out(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    mut plan: Plan,
    rules: Rules,
) -> Result<Exit, CliError> {
    if let Some((first, count)) = &plan.neighbours {
        let or_key = if rules.basis == Basis::Export { "" } else { ", or restore one key with --key" };
        terminal.note(&format!(
            "warning: the prefix also matches longer names, so --replace changes {} such as {}. To spare them, end the prefix with /{or_key}",
            key_count(*count),
            readable(first)
        ));
    }
    if rules.is_dry_run {
        report::preview(terminal, &mut plan)?;
        if !terminal.is_json() && !plan.fits_one_write() {
            terminal.line("the changes exceed the default limits of one write, so they may not be atomic")?;
        }
        return Ok(Exit::Done);
    }
    let announce = |plan: &Plan| {
        if !terminal.is_json() {
            terminal.note(&report::several_writes(plan));
        }
    };
    let written = tokio::select! {
        written = Writer::new(client, &mut plan).run(announce) => written.map_err(CliError::from),
        _ = tokio::signal::ctrl_c() => Err(CliError::WritesInterrupted),
    };
    let too_large = written.map_err(|cause| report::failure(&plan, cause))?;
    let (printed, counts) = (report::print(terminal, &plan.tally), &plan.tally.counts);
    match too_large {
        Some(key) => Err(CliError::TooLargeToRestore { count: counts[&Action::TooLarge], key: cell(&key) }),
        // Without these flags, a key that exists is to be kept anyway.
        None if (rules.replaces || rules.overwrites) && counts[&Action::Conflict] > 0 => Ok(Exit::NotFound),
        None => printed.map(|()| Exit::Done),
    }
}
