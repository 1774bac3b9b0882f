//! `aspen history`: lists past changes of keys, from the cluster, a backup chain or a single backup.

use aspen_backup::Error;
use aspen_backup::chain::is_chain;
use aspen_backup::error::chain::ChainError;
use aspen_backup::history::{self, Event, Window};
use aspen_backup::rows::Rows;
use aspen_backup::selection::{Selection, Selector};
use aspen_client::KvClient;
use aspen_model::json::PastChangeForm;
use aspen_model::{KeyRange, KeyValue, Revision};

use super::args::HistoryArgs;
use super::colour::{BAD, GOOD};
use super::error::{CliError, Exit};
use super::output::{Encoded, Leased, Terminal, cell, readable, time_of};
use crate::hints::Reach;
use crate::restore::undo_command;
use crate::stored::{Stored, with_backup};
use crate::{kv, past};

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
    args: HistoryArgs,
) -> Result<Exit, CliError> {
    let key = kv::bytes(args.key.clone());
    let selector = if args.prefix { Selector::Prefix(key) } else { Selector::Key(key) };
    let range = selector.range();
    let stored = Stored::offline(terminal, &args.offline);
    let mut listing = Listing { terminal, args: &args, has_any: false, lacks_times: false };
    match stored {
        Some(stored) if is_chain(stored.path) => listing.of_chain(&stored, &range.into())?,
        Some(stored) => listing.of_backup(&stored, range.into()).await?,
        None => listing.of_cluster(client, &range).await?,
    }
    if !listing.has_any {
        listing.remark("no changes were found");
    } else if !terminal.is_json() && args.offline.backup.as_deref().is_none_or(is_chain) {
        let undo = undo_command("REVISION", &[selector]);
        let undo = reach.aspen(&with_backup(undo, args.offline.backup.as_deref(), &args.offline.source));
        terminal.flush()?;
        terminal.note_with_keys(&format!("to take back one of these changes, use: {undo}"));
    }
    Ok(Exit::Done)
}

struct Listing<'a, 't> {
    terminal: &'a mut Terminal<'t>,
    args: &'a HistoryArgs,
    has_any: bool,
    lacks_times: bool,
}

impl Listing<'_, '_> {
    async fn of_cluster(&mut self, client: &KvClient, range: &KeyRange) -> Result<(), CliError> {
        let HistoryArgs { from, since, rev, at, keys_only, .. } = *self.args;
        let after = match past::revision(client, from.map(|from| from - 1), since).await {
            Err(error) if error.body().code == "time_too_old" => None,
            after => after?,
        };
        let window = Window { after, through: past::revision(client, rev, at).await? };
        match history::of_cluster(client, range, window, keys_only, |event| self.add(event)).await {
            Err(CliError::Client(error)) => return Err(past::explain(error).into()),
            listed => listed?,
        }
        if self.lacks_times {
            self.remark("changes have no time if they were made before cluster version 4, or while the clock was wrong");
        }
        Ok(())
    }

    fn of_chain(&mut self, stored: &Stored<'_>, selection: &Selection) -> Result<(), CliError> {
        let HistoryArgs { from, since, rev, at, .. } = *self.args;
        let after = match stored.revision(self.terminal, from.map(|from| from - 1), since) {
            Err(Error::Chain(ChainError::TooEarly { .. })) => None,
            after => after?,
        };
        let window = Window { after, through: stored.revision(self.terminal, rev, at)? };
        let last =
            history::of_chain(stored.path, &stored.access, selection, window, |event| self.add(event))?;
        self.remark(&format!("read the chains up to revision {last}"));
        Ok(())
    }

    async fn of_backup(&mut self, stored: &Stored<'_>, selection: Selection) -> Result<(), CliError> {
        let HistoryArgs { from, since, rev, at, .. } = *self.args;
        // A single backup, unlike a chain of backups, cannot be read at a chosen time or revision. If the user gave a time or
        // revision anyway, `stored.verified` returns an error.
        let source = stored.verified(self.terminal, rev.or(from), at.or(since), &selection)?;
        history::of_backup(Rows::of_backup(&source, selection)?, |event| self.add(event)).await
    }

    fn add(&mut self, event: Event) -> Result<(), CliError> {
        match event {
            Event::Start(Revision(0 | 1)) => {}
            Event::Start(revision) if self.args.offline.backup.is_some() => self.remark(&format!(
                "the full backup of revision {revision} has only the last put of each key, and no times or deletes"
            )),
            Event::Start(revision) => self.remark(&format!("the changes before revision {revision} are compacted")),
            Event::Change { mut row, time_ms } => {
                self.has_any = true;
                self.lacks_times |= time_ms.is_none();
                if self.args.keys_only {
                    row.value.clear();
                }
                self.print(&row, time_ms)?;
            }
        }
        Ok(())
    }

    fn print(&mut self, row: &KeyValue, time_ms: Option<u64>) -> Result<(), CliError> {
        if self.terminal.is_json() {
            let form = Encoded::new(|encoding| PastChangeForm::new(row, time_ms, encoding))?;
            return self.terminal.json(&Leased::new(form, row.lease.cast_unsigned()));
        }
        let time = time_ms.map_or_else(|| "-".to_owned(), time_of);
        let value = (!row.value.is_empty()).then(|| format!("  {}", cell(&row.value)));
        let kind = if row.version == 0 { (BAD, "delete") } else { (GOOD, "put   ") };
        let rest = format!("  {}{}", readable(&row.key), value.unwrap_or_default());
        self.terminal.highlighted(&format!("{time:20}  {}  ", row.mod_revision), kind, &rest)
    }

    fn remark(&mut self, text: &str) {
        if !self.terminal.is_json() {
            // If this flush fails, the command's final flush reports the error.
            self.terminal.flush().ok();
            self.terminal.note(text);
        }
    }
}
