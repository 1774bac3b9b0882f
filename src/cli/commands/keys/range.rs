//! `aspen range`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use aspen_backup::rows::Reading;
use aspen_model::{KeyRange, KeyValue, Revision};
use aspen_store::suggest::PLACEHOLDER;

use crate::arguments::bytes;
use crate::arguments::mistakes::{needs_literal, refuse_star};
use crate::arguments::source::StateArgs;
use crate::commands::prelude::*;
use crate::commands::reading::{at_state, of_same_state, open, open_readable};
use crate::terminal::{encoded_kv, readable};
use crate::words::{Words, quoted};

/// List keys and their values in key order, all at one revision
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  aspen range --prefix config/\n  aspen range --from a --to c --limit 10 --keys-only"
)]
pub(crate) struct RangeArgs {
    /// List only keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "to")]
    prefix: Option<OsString>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY")]
    from: Option<OsString>,
    /// Stop at this key (exclusive)
    #[arg(long, value_name = "KEY")]
    to: Option<OsString>,
    /// Maximum number of keys to list
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print only the keys
    #[arg(long)]
    keys_only: bool,
    /// Which state is read.
    #[command(flatten)]
    state: StateArgs,
}

impl Run for RangeArgs {
    fn row(&self) -> Row {
        let contact = Contact::unless_offline(self.state.offline.backup.is_some());
        Row::new(contact, Effect::Ordinary, Output::Stream, Writing::Once)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        if let (Some(from), Some(to)) = (&self.from, &self.to)
            && to <= from
        {
            return Err(Failure::bad_input(
                "the range holds no key, because --to is exclusive and does not sort after --from",
                "swap --from and --to. If you mean an empty range, add --literal",
            ));
        }
        refuse_star(&self.prefix)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, reach, .. } = session;
        let range = key_range(self.prefix.clone(), self.from.clone(), self.to.clone());
        let reading = Reading { keys_only: self.keys_only, needed: self.limit, ..Reading::default() };
        let (mut rows, backup) = if self.state.offline.backup.is_none() && self.prefix.is_none() {
            let reading = at_state(client, &self.state, reading).await?;
            (Box::pin(open_readable(client, terminal, range, reading)).await?, None)
        } else {
            open(client, terminal, &self.state, range, reading).await?
        };
        let mut listing = Listing { keys_only: self.keys_only, printed: 0 };
        let mut left = self.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        while left > 0
            && let page = rows.page().await?
            && !page.is_empty()
        {
            let mut kvs: Vec<_> = page.drain(..left.min(page.len())).collect();
            if self.keys_only {
                kvs.iter_mut().for_each(|kv| kv.value.clear());
            }
            left -= kvs.len();
            listing.page(terminal, &kvs)?;
        }
        listing.end(terminal)?;
        terminal.flush()?;
        match rows.pop().await? {
            // No command for the next page can be suggested, because the next key contains a zero byte, which
            // no argument can hold.
            Some(next) if next.key.contains(&0) => {
                terminal.note("there are more keys; raise --limit to list them");
            }
            Some(next) => {
                let page =
                    next_page(&self, &next.key, rows.revision(), backup).switch("--json", terminal.is_json());
                terminal.note_with_keys(&format!(
                    "there are more keys; list the next ones with `{}`",
                    reach.aspen(&page)
                ));
                if quoted(OsStr::from_bytes(&next.key)) == PLACEHOLDER {
                    terminal.note("the next key has characters that cannot be pasted safely; type it yourself, or raise --limit");
                }
            }
            None => {}
        }
        Ok(Exit::Done)
    }
}

/// Builds the `aspen range` arguments that list the next page after a listing stopped at `--limit`. The page
/// starts at the key `from`, and is read from the same revision and source.
fn next_page(args: &RangeArgs, from: &[u8], revision: Revision, backup: Option<PathBuf>) -> Words {
    let words = Words::of(&["range"])
        .flag("--prefix", args.prefix.as_ref())
        .flag("--from", Some(OsStr::from_bytes(from)))
        .flag("--to", args.to.as_ref())
        .flag("--limit", args.limit.map(|limit| limit.to_string()))
        .switch("--keys-only", args.keys_only)
        .switch("--literal", args.prefix.as_ref().is_some_and(needs_literal));
    of_same_state(words, &args.state, revision, backup)
}

/// Prints the keys of `aspen range` page by page, as they arrive. All pages form one table, or plain lines
/// with `--keys-only`, or one array with `--json`.
struct Listing {
    keys_only: bool,
    printed: usize,
}

impl Listing {
    fn page(&mut self, terminal: &mut Terminal<'_>, kvs: &[KeyValue]) -> Result<(), Failure> {
        if terminal.is_json() {
            for kv in kvs {
                let before = if self.printed == 0 { "[\n" } else { ",\n" };
                write!(terminal.stdout, "{before}")?;
                terminal.json_element(&encoded_kv(kv)?)?;
                self.printed += 1;
            }
        } else if self.keys_only {
            for kv in kvs {
                terminal.line(&readable(&kv.key))?;
            }
        } else if !kvs.is_empty() {
            let row = |kv: &KeyValue| {
                let (key, value) = (readable(&kv.key), terminal.listed(&kv.value));
                vec![key, value, kv.mod_revision.to_string(), kv.version.to_string()]
            };
            let rows: Vec<_> = kvs.iter().map(row).collect();
            terminal.page_of_table(&["KEY", "VALUE", "REVISION", "VERSION"], rows, self.printed == 0)?;
            self.printed += kvs.len();
        }
        Ok(())
    }

    fn end(self, terminal: &mut Terminal<'_>) -> Result<(), Failure> {
        match (terminal.is_json(), self.printed) {
            (true, 0) => terminal.line("[]"),
            (true, _) => Ok(writeln!(terminal.stdout, "\n]")?),
            (false, _) => Ok(()),
        }
    }
}

fn key_range(prefix: Option<OsString>, from: Option<OsString>, to: Option<OsString>) -> KeyRange {
    match prefix {
        Some(prefix) => {
            let KeyRange { key, range_end } = KeyRange::prefix(bytes(prefix));
            KeyRange { key: from.map(bytes).unwrap_or_default().max(key), range_end }
        }
        None => KeyRange::owned_span(from.map(bytes).unwrap_or_default(), to.map(bytes)),
    }
}
