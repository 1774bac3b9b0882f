//! `aspen restore` of selected keys. This module opens two sets of keys: the keys
//! to restore, and the cluster's current keys. [`aspen_backup::undo`] then compares the two sets to
//! find the changes to write.

use aspen_backup::chain::Part;
use aspen_backup::error::chain::ChainError::{Broken, Hole, NotCovered};
use aspen_backup::history::{self, Window};
use aspen_backup::restore::{is_open, warn_of_other_cluster};
use aspen_backup::rows::{At, Rows};
use aspen_backup::selection::{Selection, Selector};
use aspen_backup::stored::{Stored, warn_of_conversion};
use aspen_backup::undo::{Basis, Deletions, Plan, Rules};
use aspen_backup::{Error, past};
use aspen_client::{ClientError, KvClient};
use aspen_model::{ClusterId, Revision, code};

use super::RestoreArgs;
use crate::commands::Session;
use crate::commands::changes::{carry_out, select};
use crate::failure::{Exit, Failure};
use crate::terminal::{Terminal, readable};

/// Restores the selected keys from the backup or backup chain `stored`. If that is `None`, they are restored
/// from the cluster's own history.
pub(super) async fn run(
    session: &Session,
    terminal: &mut Terminal<'_>,
    stored: Option<Stored<'_>>,
    args: &RestoreArgs,
) -> Result<Exit, Failure> {
    let client = &session.client;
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
        None => return carry_out(session, terminal, &mut plan).await,
        Some(Selector::Key(key)) => format!("the name '{}'", readable(key)),
        Some(Selector::Prefix(prefix)) => format!("the prefix '{}'", readable(prefix)),
        Some(Selector::Pattern(pattern)) => format!("a name that matches '{}'", readable(pattern)),
    };
    let message = match basis {
        Basis::Deletions => format!(
            "no key with {wanted} was deleted in the period after revision {revision}; nothing was changed"
        ),
        _ => format!("no key had {wanted} at revision {revision}; nothing was changed"),
    };
    Err(Failure::negative(
        "no_such_key",
        message,
        "check the prefix, or choose a time, revision or backup from before the deletion",
    ))
}

async fn open_stored(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    stored: &Stored<'_>,
    selection: &Selection,
    args: &RestoreArgs,
) -> Result<Rows<'static>, Failure> {
    let source =
        stored.open(&mut terminal.notes(), args.rev, args.at, Part::Keys(&|key| selection.contains(key)))?;
    let start = Rows::of_backup(&source, selection.clone())?;
    warn_of_conversion(&mut terminal.notes(), &source);
    let is_other = |id: &ClusterId| client.cluster_id().is_some_and(|own| !own.is_related_to(*id));
    warn_of_other_cluster(&mut terminal.notes(), start.cluster_id.filter(is_other));
    if start.are_protected() && !args.unprotected && is_open(client).await {
        return Err(Failure::refused(
            "bad_input",
            "the backup has authentication enabled, and this cluster has not, so any client could read the restored keys; nothing was changed",
            "run `aspen auth enable` first, or add --unprotected",
        ));
    }
    if !args.deleted {
        return Ok(start);
    }
    let through = stored.revision(&mut terminal.notes(), args.until_rev, args.until).map_err(explain_end)?;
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
) -> Result<Rows<'c>, Failure> {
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

fn window(start: Revision, through: Option<Revision>) -> Result<Window, Failure> {
    match through {
        Some(end) if end < start => Err(Failure::bad_input(
            format!(
                "the period ends at revision {end}, before its start at revision {start}; nothing was changed"
            ),
            "pass the start with --at or --rev, and the end with --until or --until-rev",
        )),
        _ => Ok(Window { after: Some(start), through }),
    }
}

/// Adapts the advice about a time that the chain lacks, which otherwise names the flags of the period's
/// start.
fn explain_end(error: Error) -> Failure {
    if !matches!(error, Error::Chain(NotCovered { .. } | Hole { .. } | Broken { last: Some(_), .. })) {
        return error.into();
    }
    Failure::from(error)
        .explained(|cause| format!("cannot find the revisions of the period: {cause}; nothing was changed"))
        .with_advice(
            "pass the period's last revision with --until-rev, or omit --until to read the chain to its end",
        )
}

fn explain_compaction(error: impl Into<Failure>) -> Failure {
    let failure = error.into();
    match failure.cause::<ClientError>() {
        Some(error) if error.code() == code::COMPACTED => Error::HistoryGone(Box::new(error.clone())).into(),
        _ => failure,
    }
}
