//! `aspen restore` of selected keys. This module opens two sets of keys: the keys
//! to restore, and the cluster's current keys. [`aspen_backup::undo`] then compares the two sets to
//! find the changes to write.

use aspen_backup::Error;
use aspen_backup::chain::Part;
use aspen_backup::error::chain::ChainError::{Broken, Hole, NotCovered};
use aspen_backup::history::{self, Window};
use aspen_backup::rows::{At, Rows};
use aspen_backup::selection::{Selection, Selector};
use aspen_backup::undo::{Action, Basis, Deletions, Plan, Rules, Writer};
use aspen_client::KvClient;
use aspen_model::{ClusterId, Revision, code};
use bytes::Bytes;

use super::report;
use crate::args::RestoreArgs;
use crate::error::danger::Danger;
use crate::error::import::ImportError;
use crate::error::undo::UndoError;
use crate::error::{CliError, Exit};
use crate::hints::Reach;
use crate::output::{Terminal, cell, readable};
use crate::past;
use crate::signals::Interrupts;
use crate::stored::{Stored, warn_of_conversion};

/// Restores the selected keys from the backup or backup chain `stored`. If that is `None`, they are restored
/// from the cluster's own history.
pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
    stored: Option<Stored<'_>>,
    args: &RestoreArgs,
) -> Result<Exit, CliError> {
    let basis = match stored {
        _ if args.deleted => Basis::Deletions,
        Some(_) => Basis::Backup,
        None => Basis::History,
    };
    let mut rules = Rules {
        replaces: args.replace,
        spares_leased: !args.include_leased,
        lease_ttl_s: args.grant_leases,
        includes_longer_names: args.keys.include_longer_names,
        is_dry_run: args.dry_run,
        shows_values: args.diff,
        ..Rules::of(basis)
    };
    let selection = select(args.keys.selectors(), rules)?;
    // Start reading the cluster's current keys before opening the backup, which can take minutes for a backup
    // chain or a snapshot. The restore never overwrites what clients write after this read, so an early read
    // protects more of their writes.
    let current = Rows::of_cluster(client, selection.clone(), At::EachPage.into()).await?;
    let old = match stored {
        Some(stored) => open_stored(client, terminal, &stored, &selection, args).await?,
        None => open_history(client, terminal, &selection, current.revision(), args)
            .await
            .map_err(explain_compaction)?,
    };
    // If a backup of this cluster was opened with `--at` or `--rev`, restore by the same rules as from the
    // cluster's own history. Such a backup is always a backup chain. Like the history, a chain proves which
    // keys did not exist at the chosen time or revision.
    let is_own = old.cluster_id.is_some() && old.cluster_id == client.cluster_id();
    if basis == Basis::Backup && is_own && (args.rev.is_some() || args.at.is_some()) {
        rules.basis = Basis::History;
    }
    let revision = old.revision();
    let mut plan = Plan::new(client, old, current, None, rules).await.map_err(explain_compaction)?;
    let wanted = match plan.unmatched.first() {
        None => return carry_out(client, terminal, reach, &mut plan).await,
        Some(Selector::Key(key)) => format!("the name '{}'", readable(key)),
        Some(Selector::Prefix(prefix)) => format!("the prefix '{}'", readable(prefix)),
        Some(Selector::Pattern(pattern)) => format!("a name that matches '{}'", readable(pattern)),
    };
    Err(match basis {
        Basis::Deletions => CliError::NothingDeleted { wanted, revision: revision.0 },
        _ => CliError::NothingToRestore { wanted, revision: revision.0 },
    })
}

pub(super) fn select(selectors: Vec<Selector>, rules: Rules) -> Result<Selection, CliError> {
    // Refuse `--replace` with a selector that matches all keys. An empty prefix may come from an unset shell
    // variable, and would revert the whole store.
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
    let is_other = |id: &ClusterId| client.cluster_id().is_some_and(|own| !own.is_related_to(*id));
    super::warn_of_other_cluster(terminal, start.cluster_id.filter(is_other));
    if start.are_protected() && !args.unprotected && super::plan::is_open(client).await {
        return Err(Danger::UnprotectedKeys.into());
    }
    if !args.deleted {
        return Ok(start);
    }
    let through = stored.revision(terminal, args.until_rev, args.until).map_err(explain_end)?;
    let window = window(start.revision(), through)?;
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
    let window = window(revision, Some(through))?;
    let mut deletions = Deletions::default();
    note_window(terminal, revision, through);
    for range in selection.ranges() {
        history::of_cluster(client, range, window, false, |event| deletions.add(event)).await?;
    }
    Ok(deletions.into_rows(start).await?)
}

/// Prints the `--rev` and `--until-rev` flags with which the user can repeat this restore for the same
/// deleted keys. Repeating it with a relative time, such as `--at 10m`, would cover a later period, and so
/// restore other keys.
fn note_window(terminal: &mut Terminal<'_>, start: Revision, end: Revision) {
    terminal.note(&format!("to repeat this for the same deletions, pass --rev {start} --until-rev {end}"));
}

fn window(start: Revision, through: Option<Revision>) -> Result<Window, CliError> {
    match through {
        Some(end) if end < start => Err(CliError::ReversedWindow { start: start.0, end: end.0 }),
        _ => Ok(Window { after: Some(start), through }),
    }
}

/// Adapts the advice about a time that the chain lacks, which otherwise names the flags of the period's
/// start.
fn explain_end(error: Error) -> CliError {
    if !matches!(error, Error::Chain(NotCovered { .. } | Hole { .. } | Broken { last: Some(_), .. })) {
        return error.into();
    }
    let action =
        "pass the period's last revision with --until-rev, or omit --until to read the chain to its end";
    CliError::NoPeriod { action, source: Box::new(error.into()) }
}

fn explain_compaction(error: impl Into<CliError>) -> CliError {
    match error.into() {
        CliError::Client(error) if error.code() == code::COMPACTED => {
            Error::HistoryGone(Box::new(error)).into()
        }
        error => error,
    }
}

/// Writes the changes of `plan` to the cluster, and prints a report of them. A dry run only prints the
/// report. If writing fails partway, the error says how many changes were made.
pub(crate) async fn carry_out(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
    plan: &mut Plan,
) -> Result<Exit, CliError> {
    let rules = plan.rules;
    if let Some(key) = plan.neighbour.as_ref().filter(|_| !rules.includes_longer_names) {
        return Err(Danger::LongerNames { key: readable(key) }.into());
    }
    let too_large = if rules.is_dry_run { None } else { write(client, terminal, plan).await? };
    // Return a printing error only after the other errors, so that a closed pipe does not hide a failure of
    // the writes.
    let undo = Box::pin(report::undo_of_writes(client, plan)).await.map(|undo| reach.aspen(&undo));
    let printed = report::print(terminal, plan, undo.as_deref())
        .and_then(|()| report::advise(client, terminal, reach, plan, undo.as_deref()))
        .and_then(|()| terminal.flush());
    let tally = &plan.tally;
    let count = tally.sum(&[Action::KeepChanged, Action::Conflict]);
    match (too_large, plan.refused_key.as_deref()) {
        (Some(key), _) => {
            Err(CliError::TooLargeToRestore { count: tally.counts[&Action::TooLarge], key: cell(&key) })
        }
        (None, Some(key)) if rules.demanded.is_some() => {
            Err(ImportError::WrittenSincePlan { key: readable(key), has_written: tally.writes > 0 }.into())
        }
        (None, Some(key)) => Err(UndoError::refusal(plan, count, key).into()),
        _ if rules.is_dry_run => printed.map(|()| Exit::Done),
        // A conflict means that a client wrote the key while this command ran, so the key was kept. That is a
        // failure only with `--replace` or `--overwrite`. Without them, existing keys are kept anyway.
        _ if (rules.replaces || rules.overwrites) && tally.counts[&Action::Conflict] > 0 => {
            Ok(Exit::NotFound)
        }
        _ => printed.map(|()| Exit::Done),
    }
}

/// Writes the changes of `plan` to the cluster. Keys that are too large for one write are skipped, and the
/// first such key is returned.
async fn write(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    plan: &mut Plan,
) -> Result<Option<Bytes>, CliError> {
    let announce = |plan: &Plan| {
        if !terminal.is_json() || plan.rules.basis == Basis::Export {
            terminal.note(&report::several_writes(plan));
        }
    };
    let mut interrupts = Interrupts::new()?;
    let written = tokio::select! {
        written = Writer::new(client, plan).run(announce) => written.map_err(CliError::from),
        () = interrupts.next() => Err(CliError::WritesInterrupted),
    };
    written.map_err(|cause| report::failure(plan, cause))
}
