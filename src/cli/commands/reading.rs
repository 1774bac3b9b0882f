//! Reads keys as of a single revision, from the cluster or from a backup.

use std::path::PathBuf;

use aspen_backup::chain::is_chain;
use aspen_backup::past;
use aspen_backup::rows::{At, Reading, Rows};
use aspen_backup::selection::Selection;
use aspen_client::KvClient;
use aspen_model::{KeyRange, Revision, code};
use data_encoding::BASE64;

use crate::arguments::source::StateArgs;
use crate::failure::Failure;
use crate::terminal::{Terminal, readable};
use crate::words::Words;

/// Starts reading the keys of a range, from the cluster or from `--backup`. Also returns the path of the
/// backup that is read. If `--backup` names a directory, that path may be one file in it.
pub(super) async fn open<'c>(
    client: &'c KvClient,
    terminal: &mut Terminal<'_>,
    state: &StateArgs,
    range: KeyRange,
    reading: Reading,
) -> Result<(Rows<'c>, Option<PathBuf>), Failure> {
    let selection = range.into();
    if let Some(stored) = state.offline.stored(terminal) {
        let source = stored.verified(&mut terminal.notes(), state.rev, state.at, &selection)?;
        return Ok((Rows::of_backup(&source, selection)?, Some(source.path().to_owned())));
    }
    Ok((Rows::of_cluster(client, selection, at_state(client, state, reading).await?).await?, None))
}

pub(super) async fn at_state(
    client: &KvClient,
    state: &StateArgs,
    reading: Reading,
) -> Result<Reading, Failure> {
    let at = past::revision(client, state.rev, state.at).await?.map_or(At::FirstPage, At::Revision);
    Ok(Reading { at, is_stale: state.stale, ..reading })
}

/// Starts to read the keys of `range`. If the caller may not read all keys, and has named neither a prefix
/// nor an end, it gets those under the prefixes that it may read, and a note that says so.
pub(super) async fn open_readable<'c>(
    client: &'c KvClient,
    terminal: &mut Terminal<'_>,
    range: KeyRange,
    reading: Reading,
) -> Result<Rows<'c>, Failure> {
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

/// Appends flags to the suggested command `words`, so that it reads the same data as the current command: the
/// same `revision`, from the same cluster or `backup`.
pub(super) fn of_same_state(
    words: Words,
    state: &StateArgs,
    revision: Revision,
    backup: Option<PathBuf>,
) -> Words {
    let words = words
        .flag("--rev", backup.as_deref().is_none_or(is_chain).then(|| revision.to_string()))
        .switch("--stale", state.stale);
    state.offline.source.with_backup(words, backup.as_deref())
}

pub(super) fn no_such_key(key: &[u8]) -> Failure {
    Failure::negative(
        "no_such_key",
        format!("there is no key {}", readable(key)),
        "list the existing keys with `aspen range`",
    )
}
