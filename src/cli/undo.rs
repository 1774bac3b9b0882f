//! `aspen undo`: finds the keys that the given revisions changed, and what those keys held before.
//! [`aspen_backup::undo`] then writes the old values back.

use std::path::Path;

use aspen_backup::Error;
use aspen_backup::chain::Part;
use aspen_backup::error::chain::ChainError::{Broken, NotCovered, SingleBackup};
use aspen_backup::history;
use aspen_backup::rows::{At, Rows};
use aspen_backup::selection::{Selection, Selector};
use aspen_backup::undo::{Action, Basis, LastChanges, Plan, Revisions, Rules};
use aspen_client::KvClient;
use aspen_model::KeyRange;

use crate::args::UndoArgs;
use crate::error::{CliError, Exit};
use crate::hints::Reach;
use crate::output::Terminal;
use crate::restore::carry_out;
use crate::stored::Stored;

const HISTORY_GONE_ACTION: &str = "pass a chain of this cluster with --backup DIRECTORY, or bring the keys back from a backup with `aspen restore FILE --prefix PREFIX`. No undo reaches across a full restore";

const PERMISSION_ACTION: &str = "an undo reads all keys, unless you select your own with --prefix or --key";

const CHAIN_ACTION: &str = "pass a directory of intact chains that have these revisions and the one before them; `aspen backup --check DIRECTORY` shows what they have";

const NOT_REACHED_ACTION: &str = "check the revision with `aspen history`. A chain is some seconds behind its cluster, so with --backup, wait or leave that flag out";

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
    args: UndoArgs,
) -> Result<Exit, CliError> {
    let mut plan = plan(client, terminal, &args).await.map_err(|error| explain(error, args.revisions))?;
    if plan.planned() == 0 && plan.tally.sum(&Action::ALL) == 0 {
        return Err(CliError::NothingToUndo { revisions: args.revisions });
    }
    carry_out(client, terminal, reach, &mut plan).await
}

async fn plan(client: &KvClient, terminal: &mut Terminal<'_>, args: &UndoArgs) -> Result<Plan, CliError> {
    let selectors = args.keys.selectors();
    // Refuse a selector that matches all keys. An empty prefix may come from an unset shell variable, and
    // would undo the writes of all clients.
    if selectors.iter().any(Selector::is_blank) {
        return Err(CliError::UndoOfEmptyPrefix);
    }
    let selection = if selectors.is_empty() { KeyRange::all().into() } else { Selection::new(selectors) };
    let current = Rows::of_cluster(client, selection.clone(), At::EachPage.into()).await?;
    if args.revisions.last > current.revision() {
        return Err(Error::RevisionNotReached { through: args.revisions.last }.into());
    }
    let (before, changes) = match &args.backup {
        Some(path) => read_chain(client, terminal, path, &selection, args)?,
        None => read_history(client, &selection, args.revisions).await?,
    };
    let rules = Rules {
        refuses_changed: !args.skip_changed,
        spares_leased: !args.include_leased,
        lease_ttl_s: args.grant_leases,
        is_dry_run: args.dry_run,
        shows_values: args.diff,
        ..Rules::of(Basis::Undo(args.revisions))
    };
    Ok(Plan::new(client, before, current, Some(changes), rules).await?)
}

async fn read_history<'c>(
    client: &'c KvClient,
    selection: &Selection,
    revisions: Revisions,
) -> Result<(Rows<'c>, LastChanges), Error> {
    let before = Rows::of_cluster(client, selection.clone(), At::Revision(revisions.before()).into()).await?;
    let mut changes = LastChanges::default();
    for range in selection.ranges() {
        history::of_cluster(client, range, revisions.window(), false, |it| changes.add(it, selection))
            .await?;
    }
    Ok((before, changes))
}

fn read_chain(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    path: &Path,
    selection: &Selection,
    args: &UndoArgs,
) -> Result<(Rows<'static>, LastChanges), CliError> {
    let stored = Stored::new(terminal, path, &args.source);
    let part = Part::Keys(&|key| selection.contains(key));
    let source = stored.open(terminal, Some(args.revisions.before().0), None, part)?;
    let before = Rows::of_backup(&source, selection.clone())?;
    // Refuse a backup chain that does not have this cluster's current ID. Its revision numbers may refer to
    // different changes, because it is from another cluster, or from before a recovery gave this cluster a
    // new ID.
    if before.cluster_id != client.cluster_id() {
        return Err(CliError::ForeignChain { path: path.to_owned() });
    }
    let mut changes = LastChanges::default();
    let window = args.revisions.window();
    history::of_chain(path, &stored.access, selection, window, |it| changes.add(it, selection))?;
    Ok((before, changes))
}

/// Adapts an error's advice to `aspen undo`. Some errors are shared with other commands, and their usual
/// advice does not fit the flags of `aspen undo`.
fn explain(error: CliError, revisions: Revisions) -> CliError {
    let action = match &error {
        CliError::Client(error) if error.code() == "compacted" => HISTORY_GONE_ACTION,
        CliError::Client(error) if error.code() == "permission_denied" => PERMISSION_ACTION,
        CliError::Backup(Error::Chain(SingleBackup { .. } | NotCovered { .. } | Broken { .. })) => {
            CHAIN_ACTION
        }
        CliError::Backup(Error::RevisionNotReached { .. }) => NOT_REACHED_ACTION,
        _ => return error,
    };
    CliError::CannotUndo { revisions, action, source: Box::new(error) }
}
