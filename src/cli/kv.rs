//! Keys and values.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use aspen_client::{ClientError, Deleted, KvClient};
use aspen_model::json::{Encoding, TxnForm, WriteReplyForm};
use aspen_model::response_op::Response;
use aspen_model::{
    KeyRange, KeyValue, PutRequest, RangeRequest, ReadReply, Reply, Revision, TxnRequest, key_count, limits,
    next_key, signed,
};
use bytes::Bytes;
use serde::Serialize;

use super::args::{DelArgs, GetArgs, PutArgs, RangeArgs, TxnArgs};
use super::error::{CliError, Exit};
use super::output::{Encoded, Terminal, cell, encoded_kv, read_up_to, readable};
use crate::hints::{Reach, Words};
use crate::history;

/// Keys of one request for a page.
const PAGE_KEYS: u64 = 1_000;

pub(super) async fn get(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: GetArgs,
) -> Result<Exit, CliError> {
    let key = bytes(args.key);
    let request = RangeRequest { serializable: args.stale, ..RangeRequest::get(key.clone()) };
    let at = history::revision(client, args.rev, args.at).await?;
    let reply = read(client, request, at).await?;
    let Some(kv) = reply.range.kvs.into_iter().next() else {
        return Err(CliError::NoSuchKey { key: readable(&key), revision: at.map(|at| at.0) });
    };
    if json {
        terminal.json(&encoded_kv(&kv)?)?;
    } else {
        terminal.bare(&kv.value)?;
    }
    Ok(Exit::Done)
}

/// Reads as of a revision, or else the newest keys.
async fn read(
    client: &KvClient,
    request: RangeRequest,
    at: Option<Revision>,
) -> Result<ReadReply, ClientError> {
    match at {
        Some(revision) => client.read_at(request, revision).await,
        None => client.read(request).await,
    }
}

pub(super) async fn put(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: PutArgs,
) -> Result<Exit, CliError> {
    let key = bytes(args.key);
    let value = if args.value == "-" {
        read_input(Path::new("-"), terminal, limits::REQUEST_CEILING_BYTES)?
    } else {
        args.value.into_encoded_bytes()
    };
    let put = PutRequest { lease: args.lease.map_or(0, u64::cast_signed), ..PutRequest::new(key, value) };
    let reply = client.txn(TxnRequest { success: vec![put.into()], ..TxnRequest::default() }).await?;
    if json {
        terminal.json(&WriteReplyForm::new(&reply, Encoding::Utf8)?)?;
    } else {
        terminal.line(&format!("set at revision {}", reply.revision))?;
    }
    Ok(Exit::Done)
}

pub(super) async fn del(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: DelArgs,
) -> Result<Exit, CliError> {
    let range = match args.key.map(bytes) {
        // As of a variable that is not set.
        Some(prefix) if args.prefix && prefix.is_empty() => return Err(CliError::EmptyPrefix),
        Some(prefix) if args.prefix => KeyRange::prefix(prefix),
        Some(key) => KeyRange::key(key),
        None => KeyRange::all(),
    };
    if args.dry_run {
        return preview_del(client, terminal, json, range).await;
    }
    let Deleted { deleted, revision } = client.delete_range(range.clone()).await?;
    if deleted == 0 && range.is_key() {
        return Err(CliError::NoSuchKey { key: readable(&range.key), revision: None });
    }
    if json {
        terminal.json(&serde_json::json!({ "deleted": deleted, "revision": revision }))?;
    } else {
        terminal.line(&format!("deleted {} at revision {revision}", key_count(deleted)))?;
    }
    Ok(Exit::Done)
}

/// Lists and counts the keys of a range at one revision.
async fn preview_del(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    range: KeyRange,
) -> Result<Exit, CliError> {
    let mut request = RangeRequest { keys_only: true, limit: signed(PAGE_KEYS), ..range.clone().into() };
    let (mut count, mut at) = (0, None);
    loop {
        let ReadReply { range: page, revision, .. } = read(client, request.clone(), at).await?;
        at.get_or_insert(revision);
        count += page.kvs.len() as u64;
        if !json {
            page.kvs.iter().try_for_each(|kv| terminal.line(&readable(&kv.key)))?;
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        request.key = next_key(&last.key);
    }
    if count == 0 && range.is_key() {
        return Err(CliError::NoSuchKey { key: readable(&range.key), revision: None });
    }
    if json {
        terminal.json(&serde_json::json!({ "would_delete": count, "revision": at }))?;
    } else {
        terminal.line(&format!("would delete {}; nothing was changed", key_count(count)))?;
    }
    Ok(Exit::Done)
}

/// Lists page by page, all as of the revision of the first one.
pub(super) async fn range(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    reach: &Reach,
    args: RangeArgs,
) -> Result<Exit, CliError> {
    let mut listing = Listing { json, keys_only: args.keys_only, printed: 0 };
    let (mut left, mut at) = (args.limit, history::revision(client, args.rev, args.at).await?);
    let mut request = RangeRequest {
        serializable: args.stale,
        keys_only: args.keys_only,
        ..key_range(args.prefix.clone(), args.from.clone(), args.to.clone()).into()
    };
    loop {
        request.limit = signed(left.unwrap_or(PAGE_KEYS).min(PAGE_KEYS));
        let reply = read(client, request.clone(), at).await?;
        let revision = *at.get_or_insert(reply.revision);
        let kvs = reply.range.kvs;
        listing.page(terminal, &kvs)?;
        left = left.map(|left| left.saturating_sub(kvs.len() as u64));
        let next = kvs.last().map(|kv| next_key(&kv.key));
        match next {
            Some(start) if reply.range.more && left != Some(0) => request.key = start,
            Some(start) if reply.range.more => {
                let revision = revision.into();
                let next = RangeRequest { key: start, limit: 1, keys_only: true, revision, ..request };
                listing.end(terminal)?;
                let first = client.read(next).await?.range.kvs.into_iter().next();
                // No argument can contain a zero byte.
                let first = first.filter(|kv| !kv.key.contains(&0));
                let page = first.map(|kv| next_page(&args, &kv.key, revision).switch("--json", json));
                terminal.note_with_keys(&match page {
                    Some(page) => {
                        format!("there are more keys; list the next ones with `{}`", reach.aspen(&page))
                    }
                    None => "there are more keys; raise --limit to list them".to_owned(),
                });
                return Ok(Exit::Done);
            }
            _ => break,
        }
    }
    listing.end(terminal)?;
    Ok(Exit::Done)
}

/// The command that continues a listing at `from`, after it stopped at its limit.
fn next_page(args: &RangeArgs, from: &[u8], revision: i64) -> Words {
    Words::of(&["range"])
        .flag("--prefix", args.prefix.as_ref())
        .flag("--from", Some(OsStr::from_bytes(from)))
        .flag("--to", args.to.as_ref())
        .flag("--limit", args.limit.map(|limit| limit.to_string()))
        .flag("--rev", Some(revision.to_string()))
        .switch("--keys-only", args.keys_only)
        .switch("--stale", args.stale)
}

/// Prints keys as they come: a table for each page, or one JSON array.
struct Listing {
    json: bool,
    keys_only: bool,
    printed: usize,
}

impl Listing {
    fn page(&mut self, terminal: &mut Terminal<'_>, kvs: &[KeyValue]) -> Result<(), CliError> {
        if self.json {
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
                let (key, value) = (readable(&kv.key), cell(&kv.value));
                vec![key, value, kv.mod_revision.to_string(), kv.version.to_string()]
            };
            terminal.table(&["KEY", "VALUE", "CHANGED AT", "VERSION"], kvs.iter().map(row))?;
        }
        Ok(())
    }

    fn end(self, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
        match (self.json, self.printed) {
            (true, 0) => terminal.line("[]"),
            (true, _) => Ok(writeln!(terminal.stdout, "\n]")?),
            (false, _) => Ok(()),
        }
    }
}

pub(super) async fn txn(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: TxnArgs,
) -> Result<Exit, CliError> {
    let text = read_input(&args.file, terminal, limits::RequestLimits::CEILING.json_max_bytes())?;
    let form: TxnForm = aspen_client::text::from_json(&text).map_err(|error| {
        // In the format of etcdctl, each line begins with a word.
        match text.trim_ascii_start().first() {
            Some(b'a'..=b'z') if error.is_syntax() => CliError::TxnAsText(error),
            _ => CliError::Txn(error),
        }
    })?;
    let encoding = if args.base64 { Encoding::Base64 } else { Encoding::Utf8 };
    let txn = form.into_txn(encoding)?;
    let reply = client.txn(txn).await?;
    if json {
        terminal.json(&Encoded::new(|encoding| WriteReplyForm::new(&reply, encoding))?)?;
    } else {
        print_results(terminal, &reply)?;
    }
    Ok(if reply.succeeded() { Exit::Done } else { Exit::NotFound })
}

fn print_results(terminal: &mut Terminal<'_>, reply: &Reply) -> Result<(), CliError> {
    let outcome = if reply.succeeded() { "succeeded" } else { "a comparison failed" };
    terminal.line(&format!("{outcome}; revision {}", reply.revision))?;
    for (number, response) in (1..).zip(reply.responses()) {
        match &response.response {
            Some(Response::ResponsePut(_)) => terminal.line(&format!("{number}. set"))?,
            Some(Response::ResponseDeleteRange(response)) => {
                terminal.line(&format!("{number}. deleted {}", response.deleted))?;
            }
            Some(Response::ResponseRange(range)) => {
                let more = if range.more { ", and there are more" } else { "" };
                terminal.line(&format!("{number}. found {}{more}", range.kvs.len()))?;
                for kv in &range.kvs {
                    terminal.line(&format!("   {}  {}", readable(&kv.key), cell(&kv.value)))?;
                }
            }
            // JSON has no way to ask for one.
            Some(Response::ResponseTxn(_)) | None => {}
        }
    }
    Ok(())
}

pub(super) async fn compact(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    revision: u64,
) -> Result<Exit, CliError> {
    #[derive(Serialize)]
    struct Compacted {
        #[serde(flatten)]
        reply: WriteReplyForm,
        compacted_revision: u64,
    }

    let reply = match client.compact(Revision::from(signed(revision))).await {
        // A node of release 7a7473f refuses a compaction that has nothing left to do.
        Err(ClientError::Refused { error, .. }) if error.code == "compacted" => {
            Reply { revision: signed(client.health().await?.revision), ..Reply::default() }
        }
        reply => reply?,
    };
    if json {
        let reply = WriteReplyForm::new(&reply, Encoding::Utf8)?;
        terminal.json(&Compacted { reply, compacted_revision: revision })?;
    } else {
        terminal.line(&format!("compacted the history before revision {revision}"))?;
    }
    Ok(Exit::Done)
}

/// The bytes of a file, or of the standard input for `-`.
fn read_input(path: &Path, terminal: &mut Terminal<'_>, max_bytes: usize) -> Result<Vec<u8>, CliError> {
    let read = if path == Path::new("-") {
        read_up_to(terminal.stdin, max_bytes)
    } else {
        File::open(path).and_then(|mut file| read_up_to(&mut file, max_bytes))
    };
    let bytes = read.map_err(|source| CliError::Input { path: path.to_owned(), source })?;
    if bytes.len() > max_bytes {
        return Err(CliError::InputTooLarge { path: path.to_owned(), max_bytes });
    }
    Ok(bytes)
}

pub(super) fn bytes(text: OsString) -> Bytes {
    text.into_encoded_bytes().into()
}

fn key_range(prefix: Option<OsString>, from: Option<OsString>, to: Option<OsString>) -> KeyRange {
    match prefix {
        Some(prefix) => {
            let KeyRange { key, range_end } = KeyRange::prefix(bytes(prefix));
            KeyRange { key: from.map(bytes).unwrap_or_default().max(key), range_end }
        }
        None => KeyRange::span(from.map(bytes).unwrap_or_default(), to.map(bytes)),
    }
}
