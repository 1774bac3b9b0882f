//! Changes of keys as they come.

use std::path::PathBuf;

use aspen_client::{Changes, KvClient};
use aspen_model::json::{ChangesForm, Encoding};
use aspen_model::{Event, EventType, KeyRange, Revision};
use tokio::process::Command;

use super::args::WatchArgs;
use super::colour::{BAD, GOOD};
use super::error::{CliError, Exit};
use super::kv::bytes;
use super::output::{Encoded, Terminal, cell, os_string, readable};

/// Tells changes until it is interrupted or fails.
pub(super) async fn watch(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: WatchArgs,
) -> Result<Exit, CliError> {
    let range = match args.key.map(bytes) {
        Some(prefix) if args.prefix => KeyRange::prefix(prefix),
        Some(key) => KeyRange::key(key),
        None => KeyRange::all(),
    };
    let mut watch = client.watch(&range, args.from.map(Revision))?;
    loop {
        let changes = watch.next().await?;
        if let Some((program, arguments)) = args.command.split_first() {
            for event in &changes.events {
                run(program.into(), arguments, event, changes.revision).await?;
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
    let (put, delete) = (terminal.colours.out(GOOD, "put"), terminal.colours.out(BAD, "delete"));
    for event in events {
        let kv = event.kv.clone().unwrap_or_default();
        let line = match event.r#type() {
            EventType::Put => format!("{revision}  {put}     {}  {}", readable(&kv.key), cell(&kv.value)),
            EventType::Delete => format!("{revision}  {delete}  {}", readable(&kv.key)),
        };
        terminal.line(&line)?;
    }
    Ok(())
}

/// Runs a command for a change, and waits for its end.
async fn run(
    program: PathBuf,
    arguments: &[std::ffi::OsString],
    event: &Event,
    revision: Revision,
) -> Result<(), CliError> {
    let kv = event.kv.clone().unwrap_or_default();
    let kind = if event.r#type() == EventType::Put { "put" } else { "delete" };
    let status = Command::new(&program)
        .args(arguments)
        .env("ASPEN_EVENT", kind)
        .env("ASPEN_KEY", os_string(&kv.key))
        .env("ASPEN_VALUE", os_string(&kv.value))
        .env("ASPEN_REVISION", revision.to_string())
        .status();
    status.await.map(drop).map_err(|source| CliError::Program { program, source })
}
