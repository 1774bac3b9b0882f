//! `aspen history`, and the revision that `--at` or `--rev` names.

use aspen_client::{BackupBody, ClientError, KvClient};
use aspen_model::Revision;
use aspen_model::json::{ChangeKind, Encoding, HistoryForm, PastChangeForm};

use super::args::{HistoryArgs, Moment};
use super::colour::{BAD, GOOD};
use super::error::{CliError, Exit};
use super::output::{Encoded, Terminal, cell, readable, time_of};

/// The revision that `--rev` or `--at` names, if one of them is given.
pub(crate) async fn revision(
    client: &KvClient,
    rev: Option<u64>,
    at: Option<Moment>,
) -> Result<Option<Revision>, CliError> {
    let found = match at {
        None => return Ok(rev.map(Revision)),
        Some(Moment::At(time_ms)) => client.revision_at(time_ms).await,
        Some(Moment::Ago(ago)) => client.revision_ago(ago).await,
    };
    Ok(Some(Revision(found.map_err(explain)?.revision)))
}

/// Begins a backup of a revision, or else of the newest keys.
pub(crate) async fn backup(client: &KvClient, at: Option<Revision>) -> Result<BackupBody, ClientError> {
    match at {
        Some(revision) => client.backup_at(revision).await.map_err(explain),
        None => client.backup().await,
    }
}

/// Puts a node's refusal into the terms of the command line.
fn explain(mut failure: ClientError) -> ClientError {
    let ClientError::Refused { error, .. } = &mut failure else { return failure };
    if let Some(earliest_ms) = error.number("earliest_ms") {
        error.message = format!("{}; the earliest time is {}", error.message, time_of(earliest_ms));
    } else if let Some(now_ms) = error.number("now_ms") {
        error.message = format!("{}; the cluster's time is {}", error.message, time_of(now_ms));
    } else if error.code == "cluster_version" {
        error.message = format!("revisions have no times yet, because {}", error.message);
        error.action = format!(
            "find the revision with `aspen history`, and pass it to --rev. To give later revisions times, {}",
            error.action
        );
    } else if error.code == "unknown_path" {
        "this node's release is too old for that: upgrade it, or use an upgraded member"
            .clone_into(&mut error.action);
    }
    failure
}

/// Lists changes page by page, up to the revision of the first page.
pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: HistoryArgs,
) -> Result<Exit, CliError> {
    let encoding = Encoding::Base64;
    let name = Some(encoding.encode(args.key.as_encoded_bytes(), &"key")?);
    let (key, prefix) = if args.prefix { (None, name) } else { (name, None) };
    let from = first_revision(client, &args).await?;
    let mut form =
        HistoryForm { key, prefix, from, keys_only: args.keys_only, encoding, ..HistoryForm::default() };
    let (mut has_any, mut lacks_times) = (false, false);
    loop {
        let page = client.history(&form).await.map_err(explain)?;
        if !json && from.is_none() && form.resume.is_none() && page.compacted_revision > 1 {
            terminal.note(&format!("the changes before revision {} are compacted", page.compacted_revision));
        }
        for change in &page.changes {
            print(terminal, json, change)?;
            has_any = true;
            lacks_times |= change.time_ms.is_none();
        }
        terminal.flush()?;
        (form.to, form.resume) = (form.to.or(Some(page.revision)), page.next);
        if page.next.is_none() {
            break;
        }
    }
    if !json && !has_any {
        terminal.note("no changes were found");
    }
    if !json && lacks_times {
        terminal.note(
            "changes have no time if they were made before cluster version 4, or while the clock was wrong",
        );
    }
    Ok(Exit::Done)
}

/// Where the listing starts, unless that is the start of the history.
async fn first_revision(client: &KvClient, args: &HistoryArgs) -> Result<Option<u64>, CliError> {
    match revision(client, None, args.since).await {
        Ok(before) => Ok(before.map(|before| before.0.saturating_add(1)).or(args.from)),
        Err(error) if error.body().code == "time_too_old" => Ok(None),
        Err(error) => Err(error),
    }
}

fn print(terminal: &mut Terminal<'_>, json: bool, change: &PastChangeForm) -> Result<(), CliError> {
    let key = Encoding::Base64.decode(change.key.clone(), &"key")?;
    let value = change.value.clone().map(|value| Encoding::Base64.decode(value, &"value")).transpose()?;
    if json {
        return terminal.json(&Encoded::new(|encoding: Encoding| {
            let value = value.as_ref().map(|value| encoding.encode(value, &"value")).transpose()?;
            Ok(PastChangeForm { key: encoding.encode(&key, &"key")?, value, ..*change })
        })?);
    }
    let time = change.time_ms.map_or_else(|| "-".to_owned(), time_of);
    let value = value.filter(|value| !value.is_empty()).map(|value| format!("  {}", cell(&value)));
    let kind = match change.kind {
        ChangeKind::Put => (GOOD, "put   "),
        ChangeKind::Delete => (BAD, "delete"),
    };
    let rest = format!("  {}{}", readable(&key), value.unwrap_or_default());
    terminal.highlighted(&format!("{time:20}  {}  ", change.revision), kind, &rest)
}
