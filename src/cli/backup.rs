//! `aspen backup`: writes a backup to a file, an S3 object or a pipe. It also checks and lists existing
//! backups.
//!
//! # Invariants
//!
//! - A backup gets its final name only after all of it has been checked and stored.
//! - Only then is the cluster notified that the backup succeeded, and only then are older backups deleted.

mod check;
mod exposed;
pub(super) mod follow;
mod holes;
mod list;

use std::path::Path;

use aspen_backup::destination::{Destination, Output};
use aspen_backup::download::{download, report};
use aspen_backup::encryption::Recipients;
use aspen_backup::error::storage::StorageError;
use aspen_backup::reader::Whole;
use aspen_backup::retention::{self, Keep, Name};
use aspen_client::{BackupBody, BackupFormat, ClientError, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::{ClusterId, Revision};
use aspen_store::copies::backup::BackupHeader;
use serde::Serialize;

pub(super) use self::check::check;
pub(super) use self::exposed::warn_of_exposed_secrets;
pub(super) use self::list::list;
use super::args::BackupArgs;
use super::error::{CliError, Exit};
use super::output::Terminal;
use super::past;
use super::signals::Interrupts;

/// Words that are commands elsewhere. As the name of a new backup they are a mistake, after which the cluster
/// would count a stray file as its last backup. An existing path, `--force` or `--keep` shows that the name
/// is meant.
const VERBS: [&str; 9] = ["list", "ls", "check", "verify", "follow", "status", "show", "restore", "help"];

/// The JSON summary of a verified backup, which is printed with `--json`.
#[derive(Serialize)]
struct BackupSummary<'a> {
    file: &'a Path,
    cluster_id: Option<String>,
    node_id: u64,
    created_ms: u64,
    revision: u64,
    keys: u64,
    bytes: u64,
}

impl<'a> BackupSummary<'a> {
    fn new(verified: &Whole, file: &'a Path) -> Self {
        let BackupHeader { origin, revision, keys } = verified.header;
        Self {
            file,
            cluster_id: origin.cluster_id.map(|id| id.to_string()),
            node_id: origin.node_id.0,
            created_ms: origin.created_ms,
            revision: revision.0,
            keys,
            bytes: verified.bytes,
        }
    }
}

/// Takes a backup.
pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: BackupArgs,
) -> Result<Exit, CliError> {
    if let Some(verb) = VERBS.into_iter().find(|verb| args.file.as_os_str() == *verb)
        && !(args.force || args.keep.is_some() || args.file.exists())
    {
        return Err(CliError::VerbAsBackup { verb });
    }
    let recipients = Recipients::read(&args.recipient, &args.recipients_file)?;
    let at = past::revision(client, args.rev, args.at).await?;
    let format = args.format.unwrap_or_default();
    if args.file.as_os_str() == "-" {
        return match args.keep {
            Some(_) => Err(StorageError::KeepWithoutDirectory { path: args.file }.into()),
            None => pipe(client, terminal, &recipients, format, at).await,
        };
    }
    let destination = Destination::new(&args.file, &args.source.access().s3)?;
    if args.keep.is_some() && !destination.is_directory() {
        return Err(StorageError::KeepWithoutDirectory { path: args.file }.into());
    }
    let (destination, body) = match destination.is_directory() {
        true if at.is_some() => {
            let reason = "with a generated name, an earlier state would count as the newest backup";
            return Err(StorageError::Location { path: args.file, reason }.into());
        }
        true => {
            aspen_backup::abandoned::remove(&destination).await;
            let body = begin(client, format, None).await?;
            // The backup's name needs the cluster ID, which the client has just learned from the node's
            // response.
            let cluster_id = client.cluster_id().ok_or(StorageError::NoCluster)?;
            (destination.join(&Name::format(now_ms(), cluster_id, recipients.any())), Some(body))
        }
        false => (destination, None),
    };
    let mut output = match (&body, args.force) {
        // The backup's name was just generated, so it cannot exist yet. Skip the check for an existing file:
        // the node has already begun to send, and would have to wait while S3 answers.
        (Some(_), _) => destination.create_unchecked()?,
        (None, true) => destination.replace()?,
        (None, false) => destination.create().await?,
    };
    let mut stop = Box::pin(interruption(&destination));
    let stored = tokio::select! {
        stored = store(client, body, format, at, &recipients, &mut output) => stored,
        error = &mut stop => Err(error),
    };
    let verified = match stored {
        Ok(verified) => verified,
        Err(error) => {
            discard(terminal, output).await;
            return Err(error);
        }
    };
    let path = destination.path();
    // If printing fails, return that error only at the end, so that the cluster is still notified that the
    // backup succeeded.
    let printed = terminal.result(
        &BackupSummary::new(&verified, &path),
        &format!("{}: {}", path.display(), verified.describe()),
    );
    let printed = printed.and_then(|()| terminal.flush());
    // If the backup is of an earlier revision, do not notify the cluster of it. That would wrongly clear the
    // alert that recent backups are missing.
    if at.is_some() {
        return printed.map(|()| Exit::Done);
    }
    let cluster_id = verified.header.origin.cluster_id;
    let keep = args.keep.map(|count| Keep { count, days: args.keep_daily.unwrap_or(0) });
    let deleted = tokio::select! {
        deleted = report_and_prune(client, terminal, &destination, cluster_id, keep) => deleted?,
        _ = stop => return Err(StorageError::Retention(Box::new(StorageError::Interrupted)).into()),
    };
    if deleted > 0 && !terminal.is_json() {
        terminal.note(&format!("deleted older backups: {deleted}"));
    }
    printed.map(|()| Exit::Done)
}

/// Asks a node to begin streaming a backup: of the revision `at` if that is given, and otherwise of the
/// newest revision.
async fn begin(
    client: &KvClient,
    format: BackupFormat,
    at: Option<Revision>,
) -> Result<BackupBody, ClientError> {
    let begun = client.admin().backup_as(format, at).await;
    if at.is_some() { begun.map_err(past::explain) } else { begun }
}

/// Writes a backup to the standard output. The cluster is not notified of a successful backup, because only
/// the pipe's reader knows whether it was stored.
async fn pipe(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    recipients: &Recipients,
    format: BackupFormat,
    at: Option<Revision>,
) -> Result<Exit, CliError> {
    if terminal.is_interactive {
        return Err(CliError::BackupToTerminal);
    }
    let write = async |bytes: &[u8]| terminal.stdout.write_all(bytes).map_err(CliError::BackupCutOff);
    let verified = download(begin(client, format, at).await?, recipients, write).await?;
    terminal.stdout.flush().map_err(CliError::BackupCutOff)?;
    if terminal.is_json() {
        writeln!(terminal.stderr, "{}", serde_json::json!(BackupSummary::new(&verified, Path::new("-"))))
            .ok();
    } else {
        terminal.note(&format!("wrote {}", verified.describe()));
    }
    Ok(Exit::Done)
}

/// Waits for SIGINT or SIGTERM during an S3 upload, so that the caller can abort the upload and leave no
/// parts in the store. For a file, it never returns.
pub(crate) async fn interruption(destination: &Destination) -> CliError {
    if let Destination::File(_) = destination {
        return std::future::pending().await;
    }
    match Interrupts::new() {
        Ok(mut interrupts) => interrupts.next().await,
        Err(error) => return error.into(),
    }
    StorageError::Interrupted.into()
}

/// Downloads a backup into `output`, and gives it its final name. If the caller has already requested the
/// backup, it passes the node's response as `body`.
async fn store(
    client: &KvClient,
    body: Option<BackupBody>,
    format: BackupFormat,
    at: Option<Revision>,
    recipients: &Recipients,
    output: &mut Output,
) -> Result<Whole, CliError> {
    let body = match body {
        Some(body) => body,
        None => begin(client, format, at).await?,
    };
    let verified = download(body, recipients, async |bytes: &[u8]| output.write(bytes).await).await?;
    output.keep().await?;
    Ok(verified)
}

/// Notifies the cluster that a backup was stored. Then, if `keep` is given, deletes the cluster's older
/// backups that it does not keep. Returns how many it deleted.
async fn report_and_prune(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    stored: &Destination,
    cluster_id: Option<ClusterId>,
    keep: Option<Keep>,
) -> Result<usize, CliError> {
    if let Some(warning) = report(client, stored).await {
        terminal.note(&warning);
    }
    let (Some(keep), Some(cluster_id)) = (keep, cluster_id) else { return Ok(0) };
    let deleted = retention::apply(stored, cluster_id, keep).await;
    Ok(deleted.map_err(|source| StorageError::Retention(Box::new(source)))?)
}

/// Removes the incomplete output of a failed command. Without `--json`, prints a note if an S3 upload cannot
/// be aborted.
pub(crate) async fn discard(terminal: &mut Terminal<'_>, output: Output) {
    if !output.discard().await && !terminal.is_json() {
        terminal.note("the incomplete upload could not be aborted, and its parts remain in the store");
    }
}
