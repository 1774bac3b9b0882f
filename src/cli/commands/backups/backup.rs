//! `aspen backup`: writes a backup to a file, an S3 object or a pipe. It also checks and lists existing
//! backups.
//!
//! # Invariants
//!
//! - A backup gets its final name only after all of it has been checked and stored.
//! - Only then is the cluster notified that the backup succeeded, and only then are older backups deleted.

mod check;
mod follow;
mod holes;
mod list;

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aspen_backup::destination::{self, Destination};
use aspen_backup::download::{download, report};
use aspen_backup::encryption::Recipients;
use aspen_backup::error::storage::StorageError;
use aspen_backup::moment::Moment;
use aspen_backup::past;
use aspen_backup::reader::Whole;
use aspen_backup::retention::{self, Keep, Name};
use aspen_client::{BackupBody, BackupFormat, ClientError, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::{ClusterId, Revision};
use aspen_store::copies::backup::BackupHeader;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::value_parser;
use serde::Serialize;

use crate::arguments::source::SourceArgs;
use crate::arguments::{duration, home_path};
use crate::commands::prelude::*;
use crate::terminal::signals::Interrupts;

/// Words that are commands elsewhere. As the name of a new backup they are a mistake, after which the cluster
/// would count a stray file as its last backup. An existing path, `--force` or `--keep` shows that the name
/// is meant.
const VERBS: [&str; 9] = ["list", "ls", "check", "verify", "follow", "status", "show", "restore", "help"];

/// The JSON summary of a verified backup, which is printed with `--json`.
#[derive(Serialize)]
struct BackupSummary<'a> {
    file: Cow<'a, str>,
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
            file: file.to_string_lossy(),
            cluster_id: origin.cluster_id.map(|id| id.to_string()),
            node_id: origin.node_id.0,
            created_ms: origin.created_ms,
            revision: revision.0,
            keys,
            bytes: verified.bytes,
        }
    }
}

const HELP: &str = "\
A backup contains keys, leases, roles, clients and users with their password hashes, but no history. It is verified
during the download, and gets its final name only once it is complete and synced to disk.

Examples:
  aspen backup monday.aspen
  aspen backup --check monday.aspen
  aspen backup --follow /mnt/backup/aspen/ --keep 7
  aspen backup s3://backups/aspen/ --s3-endpoint https://s3.example.com --recipients-file age.txt --keep 30
  aspen backup --list s3://backups/aspen/ --s3-endpoint https://s3.example.com";

/// Save a backup to a file, to S3 or to standard output, or verify or list backups
#[derive(Debug, Args)]
#[command(after_help = HELP)]
// Refuse `--identity` when taking a new backup. The flag only decrypts, and accepting it could make the user
// think that the backup is encrypted.
#[command(mut_arg("identity", |identity| identity.requires("check").conflicts_with_all(["force", "list", "keep"])))]
pub(crate) struct BackupArgs {
    /// A file, s3://BUCKET/KEY, or - for standard output. With a final /, it is a directory, and the backup
    /// gets a name with the time and the cluster ID
    file: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long, conflicts_with_all = ["check", "list"])]
    force: bool,
    /// Verify an existing backup, without contacting a node
    #[arg(long)]
    check: bool,
    /// List the chains and the backups with generated names in a directory, without contacting a node
    #[arg(long, conflicts_with = "check")]
    list: bool,
    /// Keep running, and add the changes to a backup chain in the directory every few seconds
    #[arg(long, conflicts_with_all = ["check", "list", "force", "identity", "at", "rev"])]
    follow: bool,
    /// With --follow, start a new chain with a full backup this often [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = duration::chain_length)]
    #[arg(requires = "follow", conflicts_with_all = ["check", "list", "force", "at", "rev"])]
    full_every: Option<Duration>,
    /// With --follow, start a new chain at once. SIGUSR1 does the same to a running command
    #[arg(long, requires = "follow", conflicts_with_all = ["check", "list", "force", "at", "rev"])]
    new_chain: bool,
    /// Once the backup is stored, delete this cluster's older backups in the directory, so that COUNT remain.
    /// With --follow, it counts chains
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["check", "list"], value_parser = value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// With --keep, also keep the last backup of each of the last DAYS days (in UTC) that have backups
    #[arg(long, value_name = "DAYS", value_parser = value_parser!(u32).range(1..))]
    #[arg(requires = "keep", conflicts_with_all = ["check", "list", "follow", "identity", "at", "rev"])]
    keep_daily: Option<u32>,
    /// Back up the keys of this revision
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["check", "list", "keep"], value_parser = value_parser!(u64).range(1..))]
    rev: Option<u64>,
    /// Back up the keys as of the start of this second, such as 2026-03-01T12:00:00Z, or 10m for ten minutes
    /// ago
    #[arg(long, value_name = "TIME", conflicts_with_all = ["check", "list", "keep", "rev"])]
    at: Option<Moment>,
    /// The file format: 4 is compressed, and 3 is not. A restore over HTTP needs 3 [default: 4 from cluster
    /// version 5 on]
    #[arg(long, value_name = "NUMBER", value_parser = format(), conflicts_with_all = ["check", "list"])]
    format: Option<BackupFormat>,
    /// Encrypt to this age public key; may be repeated
    #[arg(long, value_name = "KEY", conflicts_with_all = ["check", "list", "identity"])]
    recipient: Vec<String>,
    /// Encrypt to the age public keys in this file, one on each line; may be repeated
    #[arg(long, value_name = "FILE", value_parser = home_path(), conflicts_with_all = ["check", "list", "identity"])]
    recipients_file: Vec<PathBuf>,
    /// How to reach the store, and how to read a backup for `--check`.
    #[command(flatten)]
    source: SourceArgs,
}

fn format() -> impl TypedValueParser<Value = BackupFormat> {
    PossibleValuesParser::new(["3", "4"])
        .map(|number| if number == "3" { BackupFormat::Plain } else { BackupFormat::Compressed })
}

impl Run for BackupArgs {
    fn row(&self) -> Row {
        let is_offline = self.check || self.list;
        let is_piped = self.file.as_os_str() == "-" && !is_offline && !self.follow;
        let output = if is_piped { Output::Secret } else { Output::Data };
        Row::new(Contact::unless_offline(is_offline), Effect::Ordinary, output, Writing::Incidental)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        self.source.warn_of_exposed_secrets(terminal, &self.file);
        match self {
            Self { check: true, .. } => check::check(terminal, &self),
            Self { list: true, .. } => Box::pin(list::list(terminal, &self)).await,
            Self { follow: true, .. } => Box::pin(follow::run(&session.client, terminal, &self)).await,
            _ => Box::pin(take(&session.client, terminal, self)).await,
        }
    }
}

/// Takes a backup.
async fn take(client: &KvClient, terminal: &mut Terminal<'_>, args: BackupArgs) -> Result<Exit, Failure> {
    if let Some(verb) = VERBS.into_iter().find(|verb| args.file.as_os_str() == *verb)
        && !(args.force || args.keep.is_some() || args.file.exists())
    {
        return Err(Failure::bad_input(
            format!("backup has no command {verb}, and would write a file of that name; no backup was taken"),
            "use `aspen backup --list DIRECTORY`, `aspen backup --check FILE` or `aspen backup --follow DIRECTORY`. To write that file, put ./ before its name",
        ));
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
    let verified = discard_if_failed(terminal, output, stored).await?;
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
) -> Result<Exit, Failure> {
    if terminal.is_interactive {
        return Err(Failure::usage(
            "bad_output",
            "a backup is binary, and standard output is a terminal",
            "pipe the output to a program, or pass a file",
        ));
    }
    // Other commands ignore a closed pipe, but here it leaves the backup incomplete.
    let cut_off = |error| {
        Failure::usage(
            "bad_output",
            format!("the backup is incomplete, because standard output cannot be written: {error}"),
            "check the file or pipe that receives the output",
        )
    };
    let write = async |bytes: &[u8]| terminal.stdout.write_all(bytes).map_err(cut_off);
    let verified = download(begin(client, format, at).await?, recipients, write).await?;
    terminal.stdout.flush().map_err(cut_off)?;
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
pub(super) async fn interruption(destination: &Destination) -> Failure {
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
    output: &mut destination::Output,
) -> Result<Whole, Failure> {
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
) -> Result<usize, Failure> {
    if let Some(warning) = report(client, stored).await {
        terminal.note(&warning);
    }
    let (Some(keep), Some(cluster_id)) = (keep, cluster_id) else { return Ok(0) };
    let deleted = retention::apply(stored, cluster_id, keep).await;
    Ok(deleted.map_err(|source| StorageError::Retention(Box::new(source)))?)
}

/// Returns `written`, and removes the incomplete `output` if it is a failure. Without `--json`, prints a note
/// if an S3 upload cannot be aborted.
pub(super) async fn discard_if_failed<T>(
    terminal: &mut Terminal<'_>,
    output: destination::Output,
    written: Result<T, Failure>,
) -> Result<T, Failure> {
    if written.is_err() && !output.discard().await {
        terminal.remark("the incomplete upload could not be aborted, and its parts remain in the store");
    }
    written
}
