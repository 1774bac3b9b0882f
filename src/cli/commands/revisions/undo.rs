//! `aspen undo`: finds the keys that the given revisions changed, and what those keys held before.
//! [`aspen_backup::undo`] then writes the old values back.

mod later;

use std::path::PathBuf;

use aspen_backup::Error;
use aspen_backup::chain::Part;
use aspen_backup::error::author::AuthorError;
use aspen_backup::error::chain::ChainError::{Broken, Hole, NotCovered, SingleBackup, TooEarly};
use aspen_backup::history::{self, AuthorName, ByAuthor, Window};
use aspen_backup::moment::Moment;
use aspen_backup::rows::{At, Rows};
use aspen_backup::selection::{Selection, Selector};
use aspen_backup::stored::Stored;
use aspen_backup::undo::{
    Action, AuthoredChanges, Basis, Extent, LastChanges, PastWrite, Plan, Revisions, Rules, period,
};
use aspen_client::{ClientError, KvClient};
use aspen_model::{KeyRange, Revision, code, key_count};
use bytes::Bytes;

use crate::arguments::mistakes::refuse_star;
use crate::arguments::selection::SelectorArgs;
use crate::arguments::source::SourceArgs;
use crate::arguments::{duration, home_path};
use crate::authors::{self, Origin};
use crate::commands::changes::{carry_out, describe, to_json};
use crate::commands::prelude::*;
use crate::terminal::readable;

const HISTORY_GONE_ADVICE: &str = "pass a chain of this cluster with --backup DIRECTORY, or bring the keys back from a backup with `aspen restore FILE --prefix PREFIX`. No undo reaches across a full restore";

const PERMISSION_ADVICE: &str = "an undo reads all keys, unless you select your own with --prefix or --key";

const CHAIN_ADVICE: &str = "pass a directory of intact chains that have these revisions and the one before them; `aspen backup --check DIRECTORY` shows what they have";

const NOT_REACHED_ADVICE: &str = "check the revision with `aspen history`. A chain is some seconds behind its cluster, so with --backup, wait or leave that flag out";

const PERIOD_ADVICE: &str = "choose other times, or pass the revisions as FIRST..LAST in place of --since and --until; `aspen history --summary` shows them, also with --backup DIRECTORY";

const UNTIL_NOW_ADVICE: &str = "an undo by author needs all changes from the start of its range until now. Pass a chain without holes that reaches the cluster's history with --backup DIRECTORY, or undo single revisions without --by";

const RANGE_ADVICE: &str = "add --skip-changed to keep the listed keys and undo the others. To take back the later write too, undo a range up to its revision, and select the keys with --key, because a range covers the writes of all clients";

const AUTHOR_ADVICE: &str = "add --skip-changed to undo the others. A listed key is then kept, or gets back what someone else wrote if its last change is the author's inside the range";

const SAME_AUTHOR_ADVICE: &str = "stop that program, and extend the range or the period. Or add --skip-changed to undo as much as overwrites no later write";

const FIND_AUTHOR_ADVICE: &str = "find the author and the revisions with `aspen history --summary`";

const HELP: &str = "\
Each key that the revisions changed gets the value that it had before them, or is deleted if it did not
exist. Without --by, a range covers the writes of all clients, so preview it. If one of the keys was written since, nothing is
changed, and the exit code is 1. The undo is atomic if it fits into one write; otherwise it says so, and can be repeated.

With --by, only that author's changes are taken back. A key counts as written since if anyone else wrote it after
the first of those changes, even inside the range. With --skip-changed, the author's changes after the last such write
are still taken back, and the key is listed as partly undone.

Keys that have a lease, or would get one back, such as locks, elections and registrations, are listed and left alone.

Examples:
  aspen history --prefix config/ --since 10m
  aspen undo 162 --dry-run --diff
  aspen undo 162
  aspen undo --by cleaner --since 14:00 --until 14:10
  aspen undo 162..170 --prefix config/ --backup chain/";

/// Take back the changes of a revision or of a range of revisions, and keep all other writes
#[derive(Debug, Args)]
#[command(alias = "revert", after_help = HELP)]
pub(crate) struct UndoArgs {
    /// The revision to take back, or FIRST..LAST, which includes both ends
    #[arg(value_name = "REVISION", required_unless_present = "since", conflicts_with_all = ["since", "until"])]
    revisions: Option<Revisions>,
    /// Take back only the changes of this author, such as web, client:web, user:web or node-token
    #[arg(long, value_name = "NAME")]
    by: Option<AuthorName>,
    /// With --by, take back the changes from this time on, such as 14:05 (today, in this machine's zone),
    /// 2026-03-01T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME", requires = "by")]
    since: Option<Moment>,
    /// With --since, stop at the start of this second [default: now]
    #[arg(long, value_name = "TIME", requires = "since")]
    until: Option<Moment>,
    /// Which keys to undo. Without selectors, all are.
    #[command(flatten)]
    keys: SelectorArgs,
    /// Keep the keys that were written since, and undo the others. With --by, a key that the author wrote
    /// last, inside the range, gets back what someone else wrote before
    #[arg(long)]
    skip_changed: bool,
    /// With --by, keep the changes whose author is unknown, and undo the others
    #[arg(long, requires = "by")]
    skip_unknown: bool,
    /// Also undo the keys that have or had a live lease. This can take a lock from its holder, or bring back
    /// a released one
    #[arg(long)]
    include_leased: bool,
    /// Also bring back the keys that had a lease, even released locks, and grant ended leases again with this
    /// time to live
    #[arg(long, value_name = "TIME", value_parser = duration::lease_ttl_s)]
    grant_leases: Option<u64>,
    /// List the keys that would change, without changing them
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, also show the values: - marks the present lines, and + those that would come back
    #[arg(long, requires = "dry_run")]
    diff: bool,
    /// Read the revisions from this directory of the cluster's backup chains, instead of its history
    #[arg(long, value_name = "LOCATION", value_parser = home_path())]
    backup: Option<PathBuf>,
    /// How to read the chain.
    #[command(flatten)]
    source: SourceArgs,
}

impl Run for UndoArgs {
    fn row(&self) -> Row {
        let effect = Effect::destroys_unless(self.dry_run);
        Row::new(Contact::LogsIn, effect, Output::Data, Writing::InSteps)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_star(&self.keys.prefix)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let selectors = self.keys.selectors();
        // Refuse a selector that matches all keys. An empty prefix may come from an unset shell variable, and
        // would undo the writes of all clients.
        if selectors.iter().any(Selector::is_blank) {
            return Err(Failure::usage(
                "empty_prefix",
                "an empty prefix matches every key, so it does not narrow the undo; nothing was changed",
                "name a prefix, or omit it to undo all keys",
            ));
        }
        let selection = if selectors.is_empty() { KeyRange::all().into() } else { Selection::new(selectors) };
        let mut chain = self.backup.as_ref().map(|path| self.source.stored(terminal, path));
        if let Some(chain) = &mut chain {
            chain.use_clock_of(client, &[self.since, self.until]).await?;
        }
        let current = Rows::of_cluster(client, selection.clone(), At::EachPage.into()).await;
        let current = current.map_err(|error| explain_unread(error.into()))?;
        let revisions = find_revisions(client, terminal, &mut chain, &self, current.revision()).await?;
        let undo = Undo { client, chain, selection, revisions };
        let plan = Box::pin(undo.plan(terminal, current, &self)).await;
        let mut plan = plan.map_err(|error| explain(error, Some(revisions), &self))?;
        if plan.planned() == 0 && plan.tally.sum(&Action::ALL) == 0 {
            return Err(Failure::negative(
                "no_such_key",
                format!(
                    "found no change of the selected keys in {}; nothing was changed",
                    revisions.describe()
                ),
                "find the revision with `aspen history`",
            ));
        }
        let exit = carry_out(session, terminal, &mut plan).await?;
        match &plan.refused_key {
            Some(key) => Err(Box::pin(undo.refusal(&plan, key)).await),
            None => Ok(exit),
        }
    }
}

/// Returns the revisions that the arguments name, or those of their period.
async fn find_revisions(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    chain: &mut Option<Stored<'_>>,
    args: &UndoArgs,
    newest: Revision,
) -> Result<Revisions, Failure> {
    let Some(since) = args.since else {
        return Ok(args.revisions.expect("the command requires revisions or --since"));
    };
    let found = period::revisions(client, &mut terminal.notes(), chain, (since, args.until), newest).await;
    found.map_err(|error| explain(error.into(), None, args))?.ok_or_else(|| {
        Failure::negative(
            "no_such_key",
            "the period has no revisions, or --until is before --since; nothing was changed",
            FIND_AUTHOR_ADVICE,
        )
    })
}

/// What an undo covers, and where it reads the past.
struct Undo<'a> {
    client: &'a KvClient,
    chain: Option<Stored<'a>>,
    selection: Selection,
    revisions: Revisions,
}

impl<'a> Undo<'a> {
    async fn plan(
        &self,
        terminal: &mut Terminal<'_>,
        current: Rows<'_>,
        args: &UndoArgs,
    ) -> Result<Plan, Failure> {
        if self.revisions.last > current.revision() {
            return Err(Error::RevisionNotReached { through: self.revisions.last }.into());
        }
        let rules = Rules {
            refuses_changed: !args.skip_changed,
            spares_leased: !args.include_leased,
            lease_ttl_s: args.grant_leases,
            includes_longer_names: args.keys.include_longer_names,
            is_dry_run: args.dry_run,
            shows_values: args.diff,
            ..Rules::of(Basis::Undo(self.revisions))
        };
        let before = self.keys_before(terminal).await?;
        let Some(name) = &args.by else {
            return Ok(Plan::new(self.client, before, current, Some(self.all_changes().await?), rules).await?);
        };
        let changes = self.authored_changes(name, current.revision()).await?;
        let unknown = Some(changes.by.unknown).filter(|unknown| unknown.changes > 0);
        if let Some(unknown) = unknown {
            let origin = if self.chain.is_some() { Origin::Chain } else { Origin::Cluster };
            let reason = authors::explain_unknown(unknown, origin);
            if !args.skip_unknown {
                return Err(Failure::negative(
                    "bad_input",
                    format!("the undo could miss changes by {name}, so nothing was changed: {reason}"),
                    "check those changes with `aspen history`, and undo them by revision. To keep them, add --skip-unknown",
                ));
            }
            terminal.note(&reason);
        }
        let Some(author) = changes.by.author().map_err(Error::Author)?.cloned() else {
            let message = format!(
                "found no change of the selected keys by {name} in {}; nothing was changed",
                self.revisions.describe()
            );
            return Err(Failure::negative("no_such_key", message, FIND_AUTHOR_ADVICE));
        };
        let extent = if args.skip_changed { Extent::LastRun } else { Extent::AllOrNone };
        let mut plan =
            Plan::new(self.client, before, current, Some(changes.of(&author, extent)?), rules).await?;
        (plan.tally.author, plan.tally.unknown_authors) = (Some(author), unknown);
        Ok(plan)
    }

    /// The failure of an undo that has kept some keys, starting with `key`, although it should undo all.
    async fn refusal(&self, plan: &Plan, key: &Bytes) -> Failure {
        let later = match &plan.refused_by {
            None => later::find(self.client, self.chain.as_ref(), key.clone(), self.revisions.last).await,
            known => known.clone(),
        };
        let keys = key_count(plan.tally.sum(&[Action::KeepChanged, Action::Conflict]));
        let first = readable(key) + &later.as_ref().map_or_default(|later| format!(" ({})", describe(later)));
        let failure = if plan.tally.writes > 0 {
            Failure::negative(
                "changed_meanwhile",
                format!(
                    "the undo kept {keys} that a client wrote meanwhile, starting with {first}; all other changes were made"
                ),
                "see `aspen history` for those keys",
            )
        } else {
            let advice = match &plan.tally.author {
                None => RANGE_ADVICE,
                author if *author == plan.refused_by.as_ref().and_then(PastWrite::author) => {
                    SAME_AUTHOR_ADVICE
                }
                Some(_) => AUTHOR_ADVICE,
            };
            Failure::negative(
                "changed_since",
                format!(
                    "a later write has changed {keys} of this undo, starting with {first}; nothing was changed"
                ),
                advice,
            )
        };
        later.iter().fold(failure, |failure, later| failure.with_detail("later_write", to_json(later)))
    }

    async fn keys_before(&self, terminal: &mut Terminal<'_>) -> Result<Rows<'a>, Failure> {
        let (revision, selection) = (self.revisions.before(), self.selection.clone());
        let Some(chain) = &self.chain else {
            return Ok(Rows::of_cluster(self.client, selection, At::Revision(revision).into()).await?);
        };
        let source = chain.open(
            &mut terminal.notes(),
            Some(revision.0),
            None,
            Part::Keys(&|key| selection.contains(key)),
        )?;
        let before = Rows::of_backup(&source, selection)?;
        chain.ensure_same_cluster(before.cluster_id, self.client)?;
        Ok(before)
    }

    async fn all_changes(&self) -> Result<LastChanges, Error> {
        let (selection, window) = (&self.selection, self.revisions.window());
        let mut changes = LastChanges::default();
        if let Some(chain) = &self.chain {
            history::of_chain(chain.path, &chain.access, selection, window, |it| changes.add(it, selection))?;
            return Ok(changes);
        }
        for range in selection.ranges() {
            history::of_cluster(self.client, range, window, false, |it| changes.add(it, selection)).await?;
        }
        Ok(changes)
    }

    /// Reads all changes from the start of the range up to the revision `newest`. A chain is some seconds
    /// behind, so the cluster's history supplies the rest.
    async fn authored_changes(&self, name: &AuthorName, newest: Revision) -> Result<AuthoredChanges, Error> {
        let (selection, last) = (&self.selection, self.revisions.last);
        let mut changes = AuthoredChanges::new(self.revisions, ByAuthor::new(name.clone()));
        let mut read = self.revisions.before();
        if let Some(chain) = &self.chain {
            let window = Window { after: Some(read), through: None };
            let add = |event| changes.add(event, selection);
            read = read.max(history::of_chain(chain.path, &chain.access, selection, window, add)?);
        }
        for (after, through, keys_only) in [(read, last, false), (read.max(last), newest, true)] {
            let Some(window) = Revisions::after(after, through).map(Revisions::window) else { continue };
            for range in selection.ranges() {
                let add = |event| changes.add(event, selection);
                let shown = history::of_cluster(self.client, range, window, keys_only, add).await?;
                shown.ok_or(AuthorError::NotRecorded)?;
            }
        }
        Ok(changes)
    }
}

/// Adapts the advice of a failure to read the present keys.
fn explain_unread(failure: Failure) -> Failure {
    if failure.code() != code::PERMISSION_DENIED {
        return failure;
    }
    failure
        .explained(|cause| format!("cannot read the keys to undo: {cause}; nothing was changed"))
        .with_advice(PERMISSION_ADVICE)
}

/// Adapts an error's advice to `aspen undo`. Some errors are shared with other commands, and their usual
/// advice does not fit the flags of `aspen undo`.
fn explain(failure: Failure, revisions: Option<Revisions>, args: &UndoArgs) -> Failure {
    let is_by_author_from_chain = args.by.is_some() && args.backup.is_some();
    let advice = match (failure.cause::<ClientError>().map(ClientError::code), failure.cause::<Error>()) {
        (Some(code::COMPACTED), _) | (_, Some(Error::RevisionsMissing { .. })) if is_by_author_from_chain => {
            UNTIL_NOW_ADVICE
        }
        (Some(code::COMPACTED), _) => HISTORY_GONE_ADVICE,
        (Some(code::TIME_TOO_OLD), _) if args.backup.is_none() => HISTORY_GONE_ADVICE,
        (Some(code::TIME_TOO_OLD), _) => UNTIL_NOW_ADVICE,
        (Some(code::PERMISSION_DENIED), _) => PERMISSION_ADVICE,
        (Some(code::CLUSTER_VERSION), _) if revisions.is_none() => {
            "find the revisions with `aspen history`, and undo them without --by"
        }
        (_, Some(Error::Chain(TooEarly { .. } | Hole { .. }))) if revisions.is_none() => PERIOD_ADVICE,
        (_, Some(Error::Chain(SingleBackup { .. } | NotCovered { .. } | Broken { .. }))) => CHAIN_ADVICE,
        (_, Some(Error::RevisionNotReached { .. })) => NOT_REACHED_ADVICE,
        _ => return failure,
    };
    let attempt = match revisions {
        Some(revisions) => {
            format!("undo {revisions}, which needs the keys from revision {} on", revisions.before())
        }
        None => "find the revisions of the period".to_owned(),
    };
    failure.explained(|cause| format!("cannot {attempt}: {cause}; nothing was changed")).with_advice(advice)
}
