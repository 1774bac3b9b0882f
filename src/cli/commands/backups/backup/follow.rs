//! `aspen backup --follow`: its arguments, signals and output.

use std::cell::RefCell;
use std::time::Duration;

use aspen_backup::destination::Destination;
use aspen_backup::encryption::{Encryption, Recipients};
use aspen_backup::error::storage::StorageError;
use aspen_backup::follow::{self, Line, Settings};
use aspen_client::{KvClient, printable};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::BackupArgs;
use crate::failure::{Exit, Failure};
use crate::terminal::Terminal;
use crate::terminal::signals::Interrupts;

/// Default time between two full backups, which `--full-every` overrides. A restore reads one full backup,
/// and then at most this many seconds' worth of changes.
const FULL_EVERY_S: u64 = 86_400;

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: &BackupArgs,
) -> Result<Exit, Failure> {
    if args.file.as_os_str() == "-" || args.file.is_file() {
        return Err(StorageError::FollowWithoutDirectory { path: args.file.clone() }.into());
    }
    let recipients = Recipients::read(&args.recipient, &args.recipients_file)?;
    // Start an encryption and discard it, only to fail early if the age public keys in `recipients` cannot be
    // used together. Otherwise, that error would appear only after waiting for the cluster.
    Encryption::begin(&recipients)?;
    let terminal = RefCell::new(terminal);
    let settings = Settings {
        client,
        directory: Destination::new(&args.file, &args.source.access().s3)?.into_directory(),
        recipients,
        format: args.format.unwrap_or_default(),
        keep: args.keep,
        full_every: args.full_every.unwrap_or(Duration::from_secs(FULL_EVERY_S)),
        new_chain: args.new_chain,
        output: &|line| print(&mut terminal.borrow_mut(), line),
    };
    let mut interrupts = Interrupts::new()?;
    let stop = Box::pin(async move { interrupts.next().await });
    follow::run(settings, stop, signal(SignalKind::user_defined1())?).await?;
    Ok(Exit::Done)
}

/// Prints a line, and ignores errors, because a closed output must not stop the backups.
fn print(terminal: &mut Terminal<'_>, line: Line<'_>) {
    match line {
        Line::Note(text) => terminal.note(text),
        Line::Event { event, chain, at, reason } => {
            let chain = chain.display().to_string();
            let revision = at.revision.0;
            let line = if terminal.is_json() {
                let form = json!({ "event": event, "chain": chain, "revision": revision, "time_ms": at.time_ms, "reason": reason });
                printable::json_message(&form.to_string())
            } else {
                let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
                printable::line(&format!("{event} {chain} at revision {revision}{reason}"))
            };
            writeln!(terminal.stdout, "{line}").ok();
            terminal.flush().ok();
        }
    }
}
