//! Changes of keys as they come.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use aspen_client::{Changes, KvClient};
use aspen_model::json::{ChangeForm, ChangesForm, Encoding, FormError, KeyValueForm};
use aspen_model::{EventType, KeyRange, KeyValue, RangeRequest, Revision};
use serde::Serialize;
use tokio::process::Command;

use super::args::WatchArgs;
use super::colour::{BAD, GOOD};
use super::error::{CliError, Exit};
use super::kv::bytes;
use super::outage::Outage;
use super::output::{Encoded, Leased, Terminal, cell, readable};
use super::password::SHELL_VARIABLE;

/// Longest value in the environment of a command. Linux allows 128 KiB for a variable with its name.
const VARIABLE_MAX_BYTES: usize = 127 * 1024;

/// A [`ChangesForm`] with hexadecimal lease IDs.
#[derive(Serialize)]
struct Line {
    revision: u64,
    changes: Vec<Change>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Change {
    Put(Leased<KeyValueForm>),
    Delete { key: String },
}

impl Line {
    fn new(Changes { revision, events }: &Changes, encoding: Encoding) -> Result<Self, FormError> {
        let ChangesForm { revision, changes } = ChangesForm::new(*revision, events, encoding)?;
        let leases = events.iter().map(|event| event.kv.as_ref().map_or(0, |kv| kv.lease.cast_unsigned()));
        // The watch asks for no previous values.
        let changes = changes.into_iter().zip(leases).map(|(change, lease)| match change {
            ChangeForm::Put { kv, .. } => Change::Put(Leased::new(kv, lease)),
            ChangeForm::Delete { key, .. } => Change::Delete { key },
        });
        Ok(Self { revision, changes: changes.collect() })
    }
}

/// Tells changes until it is interrupted or fails.
pub(super) async fn watch(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    mut outage: Outage,
    args: WatchArgs,
) -> Result<Exit, CliError> {
    let range = match args.key.map(bytes) {
        Some(prefix) if args.prefix => KeyRange::prefix(prefix),
        Some(key) => KeyRange::key(key),
        None => KeyRange::all(),
    };
    let mut from = args.from.map(Revision);
    if args.initial {
        // The watch continues from this read, so it reports what changes while the command runs.
        let read =
            client.read(RangeRequest { limit: i64::from(!range.is_key()), ..range.clone().into() }).await?;
        from = Some(read.revision.next());
        let kv = read.range.kvs.first().filter(|_| range.is_key());
        let exit = run(terminal, &args.command, "start", kv, read.revision).await?;
        if args.exit_on_failure && exit != Exit::Done {
            return Ok(exit);
        }
    }
    let mut watch = client.watch(&range, from)?;
    loop {
        let changes = match watch.next().await {
            Err(error) if args.initial || watch.has_begun() => {
                outage.pause(terminal, error).await?;
                continue;
            }
            changes => changes?,
        };
        outage.end();
        if args.command.is_empty() {
            print(terminal, json, &changes)?;
            // The reader of the output waits for each change.
            terminal.flush()?;
            continue;
        }
        let skipped = if args.per_revision { changes.events.len().saturating_sub(1) } else { 0 };
        for event in &changes.events[skipped..] {
            let kind = if event.r#type() == EventType::Put { "put" } else { "delete" };
            let exit = run(terminal, &args.command, kind, event.kv.as_ref(), changes.revision).await?;
            if args.exit_on_failure && exit != Exit::Done {
                return Ok(exit);
            }
        }
    }
}

fn print(terminal: &mut Terminal<'_>, json: bool, changes: &Changes) -> Result<(), CliError> {
    let Changes { revision, events } = changes;
    if json {
        return terminal.json(&Encoded::new(|encoding| Line::new(changes, encoding))?);
    }
    for event in events {
        let kv = event.kv.clone().unwrap_or_default();
        let (kind, rest) = match event.r#type() {
            EventType::Put => ((GOOD, "put"), format!("     {}  {}", readable(&kv.key), cell(&kv.value))),
            EventType::Delete => ((BAD, "delete"), format!("  {}", readable(&kv.key))),
        };
        terminal.highlighted(&format!("{revision}  "), kind, &rest)?;
    }
    Ok(())
}

/// Runs a command for a change, waits for its end, and reports a failure.
async fn run(
    terminal: &mut Terminal<'_>,
    words: &[OsString],
    kind: &str,
    kv: Option<&KeyValue>,
    revision: Revision,
) -> Result<Exit, CliError> {
    let (program, arguments) = words.split_first().expect("the caller has a command");
    let mut command = Command::new(program);
    command.env_remove("ASPEN_KEY").env_remove("ASPEN_VALUE").env_remove(SHELL_VARIABLE);
    command.args(arguments).env("ASPEN_EVENT", kind).env("ASPEN_REVISION", revision.to_string());
    for (name, bytes) in kv.into_iter().flat_map(|kv| [("ASPEN_KEY", &kv.key), ("ASPEN_VALUE", &kv.value)]) {
        if bytes.len() <= VARIABLE_MAX_BYTES && !bytes.contains(&0) {
            command.env(name, OsStr::from_bytes(bytes));
        } else {
            terminal.note(&format!(
                "{name} is not set for revision {revision}: it is too long or contains a zero byte"
            ));
        }
    }
    let status =
        command.status().await.map_err(|source| CliError::Program { program: program.into(), source })?;
    if !status.success() {
        terminal
            .note(&format!("the command {} failed for revision {revision} ({status})", program.display()));
    }
    Ok(status.into())
}
