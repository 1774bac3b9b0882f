//! `aspen history`: lists past changes of keys, from the cluster, a backup chain or a single backup.

mod listing;
mod start_values;
mod summary;

use std::ffi::OsString;
use std::num::NonZeroUsize;

use aspen_backup::chain::is_chain;
use aspen_backup::error::author::AuthorError;
use aspen_backup::error::chain::ChainError;
use aspen_backup::history::{self, AuthorName, Count, Window};
use aspen_backup::moment::Moment;
use aspen_backup::rows::{At, Rows};
use aspen_backup::selection::{Selection, Selector};
use aspen_backup::stored::Stored;
use aspen_backup::{Error, past};
use aspen_client::{ClientError, KvClient};
use aspen_model::{KeyRange, Revision, code};

use self::listing::Listing;
use crate::arguments::bytes;
use crate::arguments::mistakes::{refuse_prefix_as_key, refuse_star};
use crate::arguments::source::OfflineArgs;
use crate::authors::Origin;
use crate::commands::Reach;
use crate::commands::changes::undo_command;
use crate::commands::prelude::*;

/// List the past changes of a key or a prefix with their times, the oldest first
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  aspen history greeting\n  aspen history --prefix config/ --since 10m\n  aspen history --since 14:00 --summary\n  aspen history --since 14:00 --by cleaner --diff\n  aspen history greeting --backup chain/\n\nTo take back a change, pass its revision to `aspen undo`."
)]
pub(crate) struct HistoryArgs {
    /// The key, or the prefix [default: all keys, if you pass a period, --by, --summary or --limit]
    #[arg(required_unless_present_any = ["named_key", "from", "since", "rev", "at", "limit", "by", "summary"])]
    key: Option<OsString>,
    /// Another way to pass the key, as in `aspen undo`
    #[arg(long = "key", value_name = "KEY", conflicts_with_all = ["key", "prefix"])]
    named_key: Option<OsString>,
    /// List the changes of all keys with the prefix KEY
    #[arg(long, requires = "key")]
    prefix: bool,
    /// Start at this revision (inclusive)
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Start at this time, such as 14:05 (today, in this machine's zone), 2026-03-01T12:00:00Z, or 10m for
    /// ten minutes ago
    #[arg(long, value_name = "TIME", conflicts_with = "from")]
    since: Option<Moment>,
    /// Stop at this revision (inclusive)
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    rev: Option<u64>,
    /// Stop at the start of this second
    #[arg(long, value_name = "TIME", conflicts_with = "rev")]
    #[arg(visible_alias = "until")]
    at: Option<Moment>,
    /// Leave the values out
    #[arg(long)]
    keys_only: bool,
    /// List only the newest COUNT changes
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZeroUsize>,
    /// Show what each change did to the value: - marks the lines that it removed, and + those that it added
    #[arg(long, conflicts_with = "keys_only")]
    diff: bool,
    /// With --diff, show the changed fields of JSON values instead of their lines, as on a terminal
    #[arg(long, requires = "diff")]
    fields: bool,
    /// Show who made each change, which is the default
    #[arg(long)]
    authors: bool,
    /// List only the changes of this author, such as web, client:web, user:web, node-token or expiry
    #[arg(long, value_name = "NAME")]
    by: Option<AuthorName>,
    /// Count the changes by author and prefix, instead of listing them
    #[arg(long, conflicts_with_all = ["diff", "fields", "limit"])]
    summary: bool,
    /// A backup in place of the cluster.
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Run for HistoryArgs {
    fn row(&self) -> Row {
        let contact = Contact::unless_offline(self.offline.backup.is_some());
        Row::new(contact, Effect::Ordinary, Output::Stream, Writing::Once)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        if self.prefix {
            return refuse_star(&self.key);
        }
        refuse_prefix_as_key(self.key.as_ref().or(self.named_key.as_ref()))
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, reach, .. } = session;
        let selector = match self.key.clone().or(self.named_key.clone()).map(bytes) {
            Some(key) if !self.prefix => Selector::Key(key),
            prefix => Selector::Prefix(prefix.unwrap_or_default()),
        };
        let range = selector.range();
        let (Selector::Key(selected) | Selector::Prefix(selected) | Selector::Pattern(selected)) = &selector;
        let stored = self.offline.stored(terminal);
        let mut listing = Listing::new(terminal, &self, selected);
        let listed = match stored {
            Some(stored) if is_chain(stored.path) => {
                listing.origin = Origin::Chain;
                Box::pin(of_chain(&mut listing, &stored, range.into())).await
            }
            Some(stored) => {
                listing.origin = Origin::Backup;
                Box::pin(of_backup(&mut listing, &stored, range.into())).await
            }
            None => Box::pin(of_cluster(&mut listing, client, &range)).await.map_err(explain),
        };
        // A closed pipe ends the command with success, so the reader must still learn what the listing lacks.
        if listed.as_ref().err().is_none_or(Failure::is_closed_pipe) {
            listing.conclude();
        }
        listed?;
        if listing.count.changes > 0
            && !listing.terminal.is_json()
            && self.offline.backup.as_deref().is_none_or(is_chain)
        {
            let advice = advice(&listing, reach, selector);
            terminal.flush()?;
            terminal.note_with_keys(&advice);
        }
        Ok(Exit::Done)
    }
}

/// Suggests the next step after a listing that has found changes.
fn advice(listing: &Listing<'_, '_>, reach: &Reach, selector: Selector) -> String {
    let HistoryArgs { offline, summary, limit, .. } = listing.args;
    let Count { first_revision, last_revision, .. } = listing.count;
    // A prefix may also hold locks, so only the undo of a single key is suggested with the flag.
    let includes_leased = matches!(selector, Selector::Key(_)) && listing.has_leases;
    let selectors = [selector];
    let undo = |revisions: &str, by: Option<String>| {
        let undo =
            undo_command(revisions, &selectors).flag("--by", by).switch("--include-leased", includes_leased);
        reach.aspen(&offline.source.with_backup(undo, offline.backup.as_deref()))
    };
    // With `--limit`, the range would cover changes that the user has not seen.
    match listing.by.as_ref().filter(|_| limit.is_none()).and_then(|by| by.author().ok()?) {
        Some(author) => {
            let by = AuthorName::from(author).to_string();
            format!(
                "to take back these changes, use: {}",
                undo(&format!("{first_revision}..{last_revision}"), Some(by))
            )
        }
        None if *summary => "to see what one author did, replace --summary with --by NAME --diff".to_owned(),
        None => format!("to take back one of these changes, use: {}", undo("REVISION", None)),
    }
}

async fn of_cluster(
    listing: &mut Listing<'_, '_>,
    client: &KvClient,
    range: &KeyRange,
) -> Result<(), Failure> {
    let HistoryArgs { from, since, rev, at, keys_only, summary, .. } = *listing.args;
    let after = match past::revision(client, from.map(|from| from - 1), since).await {
        Err(error) if error.code() == code::TIME_TOO_OLD => None,
        after => after?,
    };
    let through = match past::revision(client, rev, at).await {
        Err(error) if error.code() == code::FUTURE_TIME => None,
        through => through?,
    };
    let window = Window { after, through };
    listing.begin(window)?;
    let listed = history::of_cluster(client, range, window, keys_only || summary, |event| listing.add(event));
    let shown = listed.await.map_err(|failure: Failure| {
        failure.cause::<ClientError>().cloned().map_or(failure, |error| past::explain(error).into())
    })?;
    if shown.is_none() {
        if listing.by.is_some() {
            return Err(Error::Author(AuthorError::NotRecorded).into());
        }
        listing.origin = Origin::BelowVersion6;
    }
    let start = match listing.start_of_diff() {
        Some(revision) => Some(Box::pin(prepare_diff(listing, client, range, revision)).await?),
        None => None,
    };
    listing.print_held(start).await?;
    if listing.lacks_times {
        listing.remark(
            "changes have no time if they were made before cluster version 4, or while the clock was wrong",
        );
    }
    Ok(())
}

/// Gives `listing` the first values of the changed keys if they are few. Otherwise, the returned rows have
/// them.
async fn prepare_diff<'c>(
    listing: &mut Listing<'_, '_>,
    client: &'c KvClient,
    range: &KeyRange,
    revision: Revision,
) -> Result<Rows<'c>, Failure> {
    let keys = std::mem::take(&mut listing.changed_keys);
    // Reading one key finds the revision that a compaction has left readable.
    let first = KeyRange::key(keys.first().expect("a diff has a change").clone());
    let start = read_start(client, &first, revision).await?;
    let Some(values) = start_values::read(client, keys, start.revision()).await? else {
        return Ok(read_start(client, range, revision).await?);
    };
    listing.start_values = values;
    Ok(start)
}

/// Reads the keys at `revision`, or else at the next one. A compaction keeps the changes of its own revision,
/// but not the state before them.
async fn read_start<'c>(
    client: &'c KvClient,
    range: &KeyRange,
    revision: Revision,
) -> Result<Rows<'c>, Error> {
    let read = |revision| Rows::of_cluster(client, range.clone().into(), At::Revision(revision).into());
    match read(revision).await {
        Err(Error::Client(error)) if error.code() == code::COMPACTED => read(revision.next()).await,
        rows => rows,
    }
}

async fn of_chain(
    listing: &mut Listing<'_, '_>,
    stored: &Stored<'_>,
    selection: Selection,
) -> Result<(), Failure> {
    let HistoryArgs { from, since, rev, at, .. } = *listing.args;
    let after = match stored.revision(&mut listing.terminal.notes(), from.map(|from| from - 1), since) {
        Err(Error::Chain(ChainError::TooEarly { .. })) => None,
        after => after?,
    };
    let window = Window { after, through: stored.revision(&mut listing.terminal.notes(), rev, at)? };
    listing.begin(window)?;
    // The changes around a gap in the chains are printed before the gap is reported.
    let last = history::of_chain(stored.path, &stored.access, &selection, window, |event| listing.add(event));
    let start = match listing.start_of_diff() {
        Some(Revision(revision)) => {
            let source = stored.verified(&mut listing.terminal.notes(), Some(revision), None, &selection)?;
            Some(Rows::of_backup(&source, selection)?)
        }
        None => None,
    };
    let printed = listing.print_held(start).await;
    listing.remark(&format!("read the chains up to revision {}", last?));
    printed
}

async fn of_backup(
    listing: &mut Listing<'_, '_>,
    stored: &Stored<'_>,
    selection: Selection,
) -> Result<(), Failure> {
    let HistoryArgs { from, since, rev, at, .. } = *listing.args;
    // A single backup, unlike a chain of backups, cannot be read at a chosen time or revision. If the user
    // gave a time or revision anyway, `stored.verified` returns an error.
    let source = stored.verified(&mut listing.terminal.notes(), rev.or(from), at.or(since), &selection)?;
    history::of_backup(Rows::of_backup(&source, selection.clone())?, |event| listing.add(event)).await?;
    let start = listing.start_of_diff().map(|_| Rows::of_backup(&source, selection)).transpose()?;
    listing.print_held(start).await
}

/// Extends the advice for a missing permission, because a period without a key covers all keys.
fn explain(failure: Failure) -> Failure {
    if failure.cause::<ClientError>().is_none_or(|error| error.code() != code::PERMISSION_DENIED) {
        return failure;
    }
    let advice = format!("select only your own keys with --prefix, or {}", failure.body.action);
    failure.with_advice(advice)
}
