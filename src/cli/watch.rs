//! Changes of keys as they come.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use aspen_client::{Changes, KvClient};
use aspen_model::json::{ChangesForm, Encoding};
use aspen_model::{Event, EventType, KeyRange, Revision};
use tokio::process::Command;

use super::args::WatchArgs;
use super::colour::{BAD, GOOD};
use super::error::{CliError, Exit};
use super::kv::bytes;
use super::outage::Outage;
use super::output::{Encoded, Terminal, cell, readable};

/// Longest value in the environment of a command. Linux allows 128 KiB for a variable with its name.
const VARIABLE_MAX_BYTES: usize = 127 * 1024;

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
    let mut watch = client.watch(&range, args.from.map(Revision))?;
    loop {
        let changes = match watch.next().await {
            Err(error) if watch.has_begun() => {
                outage.pause(terminal, error).await?;
                continue;
            }
            changes => changes?,
        };
        outage.end();
        if let Some((program, arguments)) = args.command.split_first() {
            for event in &changes.events {
                run(terminal, program.into(), arguments, event, changes.revision).await?;
            }
            continue;
        }
        print(terminal, json, &changes)?;
        // The reader of the output waits for each change.
        terminal.flush()?;
    }
}

fn print(terminal: &mut Terminal<'_>, json: bool, changes: &Changes) -> Result<(), CliError> {
    let Changes { revision, events } = changes;
    if json {
        return terminal
            .json(&Encoded::new(|encoding: Encoding| ChangesForm::new(*revision, events, encoding))?);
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

/// Runs a command for a change, and waits for its end.
async fn run(
    terminal: &mut Terminal<'_>,
    program: PathBuf,
    arguments: &[OsString],
    event: &Event,
    revision: Revision,
) -> Result<(), CliError> {
    let kv = event.kv.clone().unwrap_or_default();
    let kind = if event.r#type() == EventType::Put { "put" } else { "delete" };
    let mut command = Command::new(&program);
    command.args(arguments).env("ASPEN_EVENT", kind).env("ASPEN_REVISION", revision.to_string());
    for (name, bytes) in [("ASPEN_KEY", &kv.key), ("ASPEN_VALUE", &kv.value)] {
        if bytes.len() <= VARIABLE_MAX_BYTES && !bytes.contains(&0) {
            command.env(name, OsStr::from_bytes(bytes));
        } else {
            command.env_remove(name);
            terminal.note(&format!(
                "{name} is not set for revision {revision}: it is too long or contains a zero byte"
            ));
        }
    }
    command.status().await.map(drop).map_err(|source| CliError::Program { program, source })
}
