//! `aspen backup`: takes a backup into a file, an S3 object or a pipe, checks one, or lists them.
//!
//! # Invariants
//! - A backup has its final name only if all of it was checked and is stored.
//! - Only then is it reported to the cluster, and only then are older ones deleted.

pub(crate) mod chain;
mod destination;
mod encryption;
mod exposed;
pub(super) mod follow;
mod list;
mod location;
mod partial;
mod retention;
mod s3;
mod source;
mod text;

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aspen_client::{BackupBody, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::{BackupTotals, ClusterId, Revision, key_count};
use aspen_store::backup::{BackupDecoder, BackupError, BackupHeader, Decoded};
use bytes::Bytes;
use bytesize::ByteSize;
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use self::destination::{Destination, Output};
use self::encryption::{Encryption, Recipients};
pub(super) use self::exposed::warn_of_exposed_secrets;
pub(super) use self::list::list;
use self::retention::Name;
pub(super) use self::source::{Source, read_error};
use super::args::BackupArgs;
use super::error::storage::StorageError;
use super::error::{CliError, Exit};
use super::history;
use super::output::Terminal;

/// Bytes of a backup that are read from its file at a time.
const READ_BYTES: usize = 256 * 1024;

/// The header and totals of a backup that was read to its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Whole {
    pub(super) header: BackupHeader,
    pub(super) totals: BackupTotals,
    pub(super) bytes: u64,
}

/// A whole backup as JSON.
#[derive(Serialize)]
struct WholeForm<'a> {
    file: &'a Path,
    cluster_id: Option<String>,
    node_id: u64,
    created_ms: u64,
    revision: u64,
    keys: u64,
    bytes: u64,
}

impl Whole {
    fn form<'a>(&self, file: &'a Path) -> WholeForm<'a> {
        let BackupHeader { origin, revision, keys } = self.header;
        WholeForm {
            file,
            cluster_id: origin.cluster_id.map(|id| id.to_string()),
            node_id: origin.node_id.0,
            created_ms: origin.created_ms,
            revision: revision.0,
            keys,
            bytes: self.bytes,
        }
    }

    /// Whether an etcd wrote it. Aspen's nodes are numbered from 1.
    fn is_of_etcd(&self) -> bool {
        self.header.origin.node_id.0 == 0
    }

    /// Says how much the backup holds, and of which cluster.
    pub(super) fn describe(&self) -> String {
        let BackupHeader { origin, revision, keys } = self.header;
        let cluster = match origin.cluster_id {
            Some(id) => format!("cluster {id}"),
            None if self.is_of_etcd() => "etcd".to_owned(),
            None => "no cluster".to_owned(),
        };
        format!("{} at revision {revision} of {cluster}, {}", key_count(keys), ByteSize(self.bytes))
    }
}

/// Takes a backup.
pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: BackupArgs,
) -> Result<Exit, CliError> {
    let recipients = Recipients::read(&args.recipient, &args.recipients_file)?;
    let at = history::revision(client, args.rev, args.at).await?;
    if args.file.as_os_str() == "-" {
        return match args.keep {
            Some(_) => Err(StorageError::KeepWithoutDirectory { path: args.file }.into()),
            None => pipe(client, terminal, json, &recipients, at).await,
        };
    }
    let destination = Destination::new(&args.file, &args.source.s3)?;
    if args.keep.is_some() && !destination.is_directory() {
        return Err(StorageError::KeepWithoutDirectory { path: args.file }.into());
    }
    let (destination, body) = match destination.is_directory() {
        true if at.is_some() => {
            let reason = "with a generated name, an earlier state would count as the newest backup";
            return Err(StorageError::Location { path: args.file, reason }.into());
        }
        true => {
            retention::remove_abandoned(&destination).await;
            let body = client.backup().await?;
            // The response has named the cluster.
            let cluster_id = client.cluster_id().ok_or(StorageError::NoCluster)?;
            (destination.join(&Name::format(now_ms(), cluster_id, recipients.any())), Some(body))
        }
        false => (destination, None),
    };
    let mut output = match (&body, args.force) {
        // A generated name is new, and the node does not wait while a store is asked.
        (Some(_), _) => destination.create_unchecked()?,
        (None, true) => destination.replace()?,
        (None, false) => destination.create().await?,
    };
    let mut stop = Box::pin(interruption(&destination));
    let stored = tokio::select! {
        stored = store(client, body, at, &recipients, &mut output) => stored,
        error = &mut stop => Err(error),
    };
    let whole = match stored {
        Ok(whole) => whole,
        Err(error) => {
            if !output.discard().await && !json {
                terminal
                    .note("the incomplete upload could not be aborted, and its parts remain in the store");
            }
            return Err(error);
        }
    };
    let path = destination.path();
    // A closed output must not keep the cluster from learning of the backup.
    let printed = match json {
        true => terminal.json(&whole.form(&path)),
        false => terminal.line(&format!("{}: {}", path.display(), whole.describe())),
    };
    let printed = printed.and_then(|()| terminal.flush());
    // An earlier state must not silence the alert for missing backups.
    if at.is_some() {
        return printed.map(|()| Exit::Done);
    }
    let cluster_id = whole.header.origin.cluster_id;
    let deleted = tokio::select! {
        deleted = follow_up(client, terminal, &destination, cluster_id, args.keep) => deleted?,
        _ = stop => return Err(StorageError::Retention(Box::new(StorageError::Interrupted)).into()),
    };
    if deleted > 0 && !json {
        terminal.note(&format!("deleted older backups: {deleted}"));
    }
    printed.map(|()| Exit::Done)
}

/// Writes a backup to the standard output. It is not reported as stored, because only the reader knows that.
async fn pipe(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    recipients: &Recipients,
    at: Option<Revision>,
) -> Result<Exit, CliError> {
    if terminal.is_interactive {
        return Err(CliError::BackupToTerminal);
    }
    let write = async |bytes: &[u8]| terminal.stdout.write_all(bytes).map_err(CliError::BackupCutOff);
    let whole = download(history::backup(client, at).await?, recipients, write).await?;
    terminal.stdout.flush().map_err(CliError::BackupCutOff)?;
    if json {
        writeln!(terminal.stderr, "{}", serde_json::json!(whole.form(Path::new("-")))).ok();
    } else {
        terminal.note(&format!("wrote {}", whole.describe()));
    }
    Ok(Exit::Done)
}

/// Waits for a signal that ends an upload, whose parts would otherwise stay in the store.
async fn interruption(destination: &Destination) -> CliError {
    if let Destination::File(_) = destination {
        return std::future::pending().await;
    }
    stop_signal().await.map_or_else(CliError::from, |()| StorageError::Interrupted.into())
}

async fn stop_signal() -> std::io::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}

/// Downloads a backup, and keeps it. `body` is the response, if the backup has begun already.
async fn store(
    client: &KvClient,
    body: Option<BackupBody>,
    at: Option<Revision>,
    recipients: &Recipients,
    output: &mut Output,
) -> Result<Whole, CliError> {
    let body = match body {
        Some(body) => body,
        None => history::backup(client, at).await?,
    };
    let whole = download(body, recipients, async |bytes: &[u8]| output.write(bytes).await).await?;
    output.keep().await?;
    Ok(whole)
}

/// Checks, encrypts and writes what the node sends.
async fn download(
    body: BackupBody,
    recipients: &Recipients,
    write: impl AsyncFnMut(&[u8]) -> Result<(), CliError>,
) -> Result<Whole, CliError> {
    download_after(Bytes::new(), body, recipients, write).await
}

/// The same for a response from which `front` was read already.
async fn download_after(
    front: Bytes,
    mut body: BackupBody,
    recipients: &Recipients,
    mut write: impl AsyncFnMut(&[u8]) -> Result<(), CliError>,
) -> Result<Whole, CliError> {
    let address = body.address().clone();
    let bad = |source| CliError::BadTransfer { address: address.clone(), source };
    let (mut check, mut encryption) = (Check::default(), Encryption::begin(recipients)?);
    let bar = KeyBar::new("backup");
    let mut next = Some(front);
    while let Some(piece) = next {
        check.take(&piece, &bar).map_err(bad)?;
        write(&encryption.convert(piece)).await?;
        next = body.next_piece().await?;
    }
    let whole = check.finish().map_err(bad)?;
    write(&encryption.finish()).await?;
    Ok(whole)
}

/// Reports a stored backup to the cluster, and deletes older ones. Returns how many.
async fn follow_up(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    stored: &Destination,
    cluster_id: Option<ClusterId>,
    keep: Option<u32>,
) -> Result<usize, CliError> {
    if let Some(warning) = report(client, stored).await {
        terminal.note(&warning);
    }
    let (Some(keep), Some(cluster_id)) = (keep, cluster_id) else { return Ok(0) };
    let deleted = retention::apply(stored, cluster_id, keep).await;
    Ok(deleted.map_err(|source| StorageError::Retention(Box::new(source)))?)
}

/// Reports a stored backup to the cluster, and returns a warning if that fails.
async fn report(client: &KvClient, stored: &Destination) -> Option<String> {
    let path = stored.path();
    let location = match stored {
        Destination::File(_) => std::path::absolute(&path).unwrap_or(path),
        Destination::Object(_) => path,
    };
    let error = client.report_stored_backup(&location.to_string_lossy()).await.err()?;
    Some(format!("the backup is stored, but the cluster's metrics may not show it: {error}"))
}

/// Checks a backup and says what it is one of.
pub(super) fn check(terminal: &mut Terminal<'_>, json: bool, args: &BackupArgs) -> Result<Exit, CliError> {
    let path = &args.file;
    if chain::is_chain(path) {
        return chain::check(terminal, json, path, &args.source);
    }
    let whole = check_file(terminal, &Source::new(path, &args.source)?.read_once())?;
    if json {
        terminal.json(&whole.form(path))?;
        return Ok(Exit::Done);
    }
    terminal.line(&format!("{} is intact: {}", path.display(), whole.describe()))?;
    if whole.is_of_etcd() {
        return Ok(Exit::Done);
    }
    let created = UNIX_EPOCH + Duration::from_millis(whole.header.origin.created_ms);
    let age = match SystemTime::now().duration_since(created) {
        Ok(age) => format!("{} ago", HumanDuration(age)),
        Err(_) => "at a time that is in the future on this machine's clock".to_owned(),
    };
    terminal.line(&format!("created by node {}, {age}", whole.header.origin.node_id))?;
    Ok(Exit::Done)
}

/// Reads a backup to its end, and warns of what its conversion left out.
pub(super) fn check_file(terminal: &mut Terminal<'_>, source: &Source) -> Result<Whole, CliError> {
    let (path, mut reader) = (source.path(), BackupReader::open(source)?);
    let bar = KeyBar::new("check");
    while let Some(part) = reader.next_part()? {
        reader.check.note(&part, &bar);
    }
    let bad = |source| CliError::BadBackup { path: path.to_owned(), source };
    let whole = reader.check.finish().map_err(bad)?;
    let Some(converted) = source.converted() else { return Ok(whole) };
    converted.warnings.iter().for_each(|warning| terminal.note(&format!("warning: {warning}")));
    Ok(Whole { bytes: converted.bytes, ..whole })
}

/// A backup that is decoded, and what was found in it so far.
#[derive(Default)]
struct Check {
    decoder: BackupDecoder,
    header: Option<BackupHeader>,
    totals: BackupTotals,
    bytes: u64,
}

impl Check {
    fn take(&mut self, piece: &[u8], bar: &KeyBar) -> Result<(), BackupError> {
        self.feed(piece);
        while let Some(part) = self.decoder.next_part()? {
            self.note(&part, bar);
        }
        Ok(())
    }

    fn feed(&mut self, piece: &[u8]) {
        self.bytes += piece.len() as u64;
        self.decoder.feed(piece);
    }

    fn note(&mut self, part: &Decoded, bar: &KeyBar) {
        match part {
            Decoded::Header(header) => {
                bar.begin(header.keys);
                self.header = Some(*header);
            }
            Decoded::Chunk { keys, .. } => bar.advance(*keys),
            Decoded::End(totals) => self.totals = *totals,
        }
    }

    fn finish(self) -> Result<Whole, BackupError> {
        self.decoder.finish()?;
        let header = self.header.expect("a whole backup has a header");
        Ok(Whole { header, totals: self.totals, bytes: self.bytes })
    }
}

/// A backup that is read from its file.
pub(super) struct BackupReader {
    path: PathBuf,
    file: Box<dyn Read>,
    piece: Vec<u8>,
    check: Check,
}

impl BackupReader {
    pub(super) fn open(source: &Source) -> Result<Self, CliError> {
        let (path, file) = (source.path(), source.open()?);
        let piece = vec![0; READ_BYTES];
        Ok(Self { path: path.to_owned(), file, piece, check: Check::default() })
    }

    /// The leases, users, roles and clients, once the header was read. Backups of formats 1 and 2 have none.
    pub(super) fn catalog(&self) -> Option<&aspen_model::BackupCatalog> {
        self.check.decoder.catalog()
    }

    /// The next part; none at the end of the file, which is then whole.
    pub(super) fn next_part(&mut self) -> Result<Option<Decoded>, CliError> {
        let bad = |source| CliError::BadBackup { path: self.path.clone(), source };
        loop {
            if let Some(part) = self.check.decoder.next_part().map_err(bad)? {
                return Ok(Some(part));
            }
            let read = self.file.read(&mut self.piece);
            match read.map_err(|error| read_error(&self.path, error))? {
                0 => return self.check.decoder.finish().map(|()| None).map_err(bad),
                count => self.check.feed(&self.piece[..count]),
            }
        }
    }
}

/// A bar of keys on the standard error, if a person looks at it. It goes when this is dropped.
pub(super) struct KeyBar(ProgressBar);

impl KeyBar {
    pub(super) fn new(what: &'static str) -> Self {
        let style = ProgressStyle::with_template("{prefix:8} {bar:40} {pos} of {len} keys, {eta} left");
        let bar = ProgressBar::new(0).with_style(style.expect("the template is valid")).with_prefix(what);
        Self(bar)
    }

    pub(super) fn begin(&self, keys: u64) {
        self.0.set_length(keys);
    }

    pub(super) fn advance(&self, keys: u64) {
        self.0.inc(keys);
    }
}

impl Drop for KeyBar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
