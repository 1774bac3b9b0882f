//! `aspen get`, `aspen range` and `aspen export`. Each reads keys as of a single revision, from the cluster
//! or from a backup.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use aspen_backup::chain::is_chain;
use aspen_backup::export::directory::{Exported, Prepared};
use aspen_backup::rows::{At, Reading, Rows};
use aspen_backup::selection::Selection;
use aspen_client::{KvClient, printable};
use aspen_model::{KeyRange, KeyValue, Revision, code, key_count};
use aspen_store::suggest::PLACEHOLDER;
use data_encoding::BASE64;

use crate::args::{ExportArgs, GetArgs, RangeArgs, StateArgs};
use crate::error::danger::Danger;
use crate::error::{CliError, Exit};
use crate::hints::{Reach, Words, quoted};
use crate::kv::bytes;
use crate::mistakes::needs_literal;
use crate::output::{Terminal, encoded_kv, readable};
use crate::past;
use crate::stored::{Stored, with_backup};

/// Starts reading the keys of a range, from the cluster or from `--backup`. Also returns the path of the
/// backup that is read. If `--backup` names a directory, that path may be one file in it.
async fn open<'c>(
    client: &'c KvClient,
    terminal: &mut Terminal<'_>,
    state: &StateArgs,
    range: KeyRange,
    reading: Reading,
) -> Result<(Rows<'c>, Option<PathBuf>), CliError> {
    let selection = range.into();
    if let Some(stored) = Stored::offline(terminal, &state.offline) {
        let source = stored.verified(terminal, state.rev, state.at, &selection)?;
        return Ok((Rows::of_backup(&source, selection)?, Some(source.path().to_owned())));
    }
    Ok((Rows::of_cluster(client, selection, at_state(client, state, reading).await?).await?, None))
}

async fn at_state(client: &KvClient, state: &StateArgs, reading: Reading) -> Result<Reading, CliError> {
    let at = past::revision(client, state.rev, state.at).await?.map_or(At::FirstPage, At::Revision);
    Ok(Reading { at, is_stale: state.stale, ..reading })
}

pub(super) async fn get(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: GetArgs,
) -> Result<Exit, CliError> {
    let key = bytes(args.key);
    let state = &args.state;
    let (mut rows, backup) = open(client, terminal, state, KeyRange::key(&key), Reading::default()).await?;
    let Some(kv) = rows.pop().await? else {
        let key = readable(&key);
        let revision = rows.revision();
        if state.rev.is_none() && state.at.is_none() && backup.is_none() {
            return Err(CliError::NoSuchKey { key });
        }
        let range = of_same_state(Words::of(&["aspen", "range"]), state, revision, backup).to_string();
        return Err(CliError::NoSuchPastKey { key, revision: revision.0, range });
    };
    if terminal.is_json() {
        terminal.json(&encoded_kv(&kv)?)?;
    } else {
        terminal.bare(&kv.value)?;
    }
    Ok(Exit::Done)
}

pub(super) async fn export(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: ExportArgs,
) -> Result<Exit, CliError> {
    let prefix = bytes(args.prefix);
    let range = KeyRange::prefix(&prefix);
    let (rows, _) = open(client, terminal, &args.state, range, Reading::default()).await?;
    let ensure_any = |keys: u64| {
        if keys == 0 && !prefix.is_empty() && !args.allow_empty { Err(Danger::EmptyExport) } else { Ok(()) }
    };
    let leased_keys = if let Some(directory) = &args.dir {
        let prepared = Box::pin(Prepared::new(directory, &prefix, rows)).await?;
        ensure_any(prepared.exported.keys)?;
        if let Some(path) = prepared.first_replaced.clone().filter(|_| !args.replace) {
            return Err(Danger::FilesReplaced { path }.into());
        }
        let exported = prepared.write()?;
        let Exported { revision, keys, written_files, deleted_files, .. } = exported;
        let (keys, directory) = (key_count(keys), directory.display());
        let text = format!(
            "exported {keys} of revision {revision} to {directory}; files written: {written_files}, deleted: {deleted_files}"
        );
        terminal.result(&exported, &text)?;
        exported.leased_keys
    } else {
        let export = aspen_backup::export::write(&prefix, rows).await?;
        ensure_any(export.keys + export.leased_keys)?;
        let text = if terminal.is_interactive { printable::json(&export.json) } else { export.json };
        terminal.bare(text.as_bytes())?;
        export.leased_keys
    };
    if leased_keys > 0 {
        let keys = key_count(leased_keys);
        terminal
            .note(&format!("warning: left out {keys} with a lease, which an import would make permanent"));
    }
    Ok(Exit::Done)
}

/// Starts to read the keys of `range`. If the caller may not read all keys, and has named neither a prefix
/// nor an end, it gets those under the prefixes that it may read, and a note that says so.
pub(crate) async fn open_readable<'c>(
    client: &'c KvClient,
    terminal: &mut Terminal<'_>,
    range: KeyRange,
    reading: Reading,
) -> Result<Rows<'c>, CliError> {
    let denied = match Rows::of_cluster(client, range.clone().into(), reading).await {
        Err(aspen_backup::Error::Client(error))
            if error.code() == code::PERMISSION_DENIED && range.range_end == KeyRange::all().range_end =>
        {
            error
        }
        rows => return Ok(rows?),
    };
    let encoded = client.readable_prefixes().await.unwrap_or_default();
    let prefixes = Vec::from_iter(encoded.iter().filter_map(|prefix| BASE64.decode(prefix.as_bytes()).ok()));
    let from_start = |prefix| {
        let KeyRange { key, range_end } = KeyRange::prefix(prefix);
        Some(KeyRange { key: key.max(range.key.clone()), range_end }).filter(|rest| !rest.is_empty())
    };
    let Some(selection) = Selection::of_ranges(prefixes.iter().filter_map(from_start).collect()) else {
        return Err(denied.into());
    };
    let shown = Vec::from_iter(prefixes.iter().map(|prefix| readable(prefix))).join(", ");
    terminal.note_with_keys(&format!("you may not read all keys, so this covers only those under {shown}"));
    Ok(Rows::of_cluster(client, selection, reading).await?)
}

pub(super) async fn range(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
    args: RangeArgs,
) -> Result<Exit, CliError> {
    let range = key_range(args.prefix.clone(), args.from.clone(), args.to.clone());
    let reading = Reading { keys_only: args.keys_only, needed: args.limit, ..Reading::default() };
    let (mut rows, backup) = if args.state.offline.backup.is_none() && args.prefix.is_none() {
        let reading = at_state(client, &args.state, reading).await?;
        (Box::pin(open_readable(client, terminal, range, reading)).await?, None)
    } else {
        open(client, terminal, &args.state, range, reading).await?
    };
    let mut listing = Listing { keys_only: args.keys_only, printed: 0 };
    let mut left = args.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    while left > 0
        && let page = rows.page().await?
        && !page.is_empty()
    {
        let mut kvs: Vec<_> = page.drain(..left.min(page.len())).collect();
        if args.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        left -= kvs.len();
        listing.page(terminal, &kvs)?;
    }
    listing.end(terminal)?;
    terminal.flush()?;
    match rows.pop().await? {
        // No command for the next page can be suggested, because the next key contains a zero byte, which no
        // argument can hold.
        Some(next) if next.key.contains(&0) => {
            terminal.note("there are more keys; raise --limit to list them");
        }
        Some(next) => {
            let page =
                next_page(&args, &next.key, rows.revision(), backup).switch("--json", terminal.is_json());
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

/// Appends flags to the suggested command `words`, so that it reads the same data as the current command: the
/// same `revision`, from the same cluster or `backup`.
fn of_same_state(words: Words, state: &StateArgs, revision: Revision, backup: Option<PathBuf>) -> Words {
    let words = words
        .flag("--rev", backup.as_deref().is_none_or(is_chain).then(|| revision.to_string()))
        .switch("--stale", state.stale);
    with_backup(words, backup.as_deref(), &state.offline.source)
}

/// Prints the keys of `aspen range` page by page, as they arrive. Each page becomes a table, or plain lines
/// with `--keys-only`. With `--json`, all pages form one array.
struct Listing {
    keys_only: bool,
    printed: usize,
}

impl Listing {
    fn page(&mut self, terminal: &mut Terminal<'_>, kvs: &[KeyValue]) -> Result<(), CliError> {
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
            terminal.table(&["KEY", "VALUE", "REVISION", "VERSION"], rows)?;
        }
        Ok(())
    }

    fn end(self, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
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
