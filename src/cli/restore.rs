//! `aspen restore`: replaces all keys and leases of a cluster with those of a backup. It can also add the
//! backup's users.
//!
//! The backup file is read twice: once to verify it before anything is sent, and once to send it. The cluster
//! stages the upload, and applies it only when it is complete and its checksums match. With `--prefix`,
//! `--key` or `--match`, the module [`selected`] restores only the matching keys instead.

mod files;
mod plan;
mod preview;
mod report;
mod selected;
mod to_file;

use std::path::Path;

use aspen_backup::progress::key_bar;
use aspen_backup::reader::{BackupReader, Whole, check_file};
use aspen_backup::source::Source;
use aspen_client::{ClientError, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::json::RestoreReplyForm;
use aspen_model::{ClusterId, ClusterVersion, RestoreId, RestoreStep, Revision, code, key_count};
use aspen_store::apply::declared_for_floor;
use aspen_store::copies::backup::{BackupHeader, Decoded, rows_of};
use aspen_store::copies::etcd_snapshot::Checksum;

pub(super) use self::files::import;
use self::plan::Plan;
pub(super) use self::plan::is_open;
pub(super) use self::report::undo_command;
pub(super) use self::selected::carry_out;
use super::args::RestoreArgs;
use super::catalog::{self, abort_upload};
use super::error::{CliError, Exit};
use super::hints::Reach;
use super::output::Terminal;
use super::signals::Interrupts;
use super::stored::Stored;

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
    args: RestoreArgs,
) -> Result<Exit, CliError> {
    let mut stored = args.file.as_ref().map(|path| Stored::new(terminal, path, &args.source));
    if let Some(stored) = &mut stored {
        if args.skip_hash_check {
            stored.access.etcd_checksum = Checksum::Optional;
        }
        match &args.output {
            Some(output) => return Box::pin(to_file::run(terminal, stored, output, &args)).await,
            None => stored.use_clock_of(client, &[args.at, args.until]).await?,
        }
    }
    if !args.keys.selectors().is_empty() {
        return Box::pin(selected::run(client, terminal, reach, stored, &args)).await;
    }
    let Some(stored) = stored else { return abort(client, terminal).await };
    let source = stored.open(terminal, args.rev, args.at, args.part())?;
    if args.dry_run {
        return Box::pin(preview::run(client, terminal, &source, &args)).await;
    }
    replace_all(client, terminal, source, args).await
}

async fn replace_all(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    source: Source,
    args: RestoreArgs,
) -> Result<Exit, CliError> {
    let verified = check_file(&source, &mut |note| terminal.note(note))?;
    let mut reader = BackupReader::open(&source)?;
    if reader.next_part()? != Some(Decoded::Header(verified.header)) {
        return Err(CliError::FileChanged { path: source.path().to_owned() });
    }
    plan::refuse_unasked_credentials(client, verified.header.origin, reader.catalog(), &args).await?;
    let id = begin(client, terminal, &verified, args.replace).await?;
    let mut interrupts = Interrupts::new()?;
    let staged = tokio::select! {
        staged = stage(client, reader, &verified.header, id, &args) => staged,
        () = interrupts.next() => Err(CliError::Interrupted),
    };
    let plan = match staged {
        Ok(plan) => plan,
        Err(error) => {
            abort_upload(client, id).await;
            return Err(error);
        }
    };
    let commit = RestoreStep::commit(id, verified.totals);
    let reply = match interrupts.during_write(client.admin().restore_step(&commit)).await? {
        Ok(reply) => reply,
        Err(error) => {
            if !error.is_outcome_unknown() {
                abort_upload(client, id).await;
            }
            return Err(error.into());
        }
    };
    print(terminal, source.path(), &verified, &reply)?;
    plan.explain(terminal, reply.report.as_ref());
    Ok(Exit::Done)
}

/// Begins a restore in the cluster, and returns its ID. Without `replace`, this fails if the cluster already
/// has keys. With `replace`, it prints how many keys will be replaced, if there are any.
async fn begin(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    verified: &Whole,
    replace: bool,
) -> Result<RestoreId, CliError> {
    let id = RestoreId::random();
    let revision = declared_revision(client, verified.header.revision).await;
    // Begin without permission to replace keys, even with `--replace`. If the cluster is not empty, its
    // refusal says how many keys it has, and that number is shown to the user.
    match client.admin().restore_step(&RestoreStep::begin(id, revision, false)).await {
        Ok(_) if !replace => return Ok(id),
        // The cluster is empty now. Still begin again with `replace` set, because `--replace` must also cover
        // keys that are written before the restore is committed.
        Ok(_) => {}
        Err(ClientError::Refused { error, .. }) if error.code == code::NOT_EMPTY => {
            let number = |name| error.number(name).unwrap_or_default();
            let (keys, at) = (number("keys"), number("revision"));
            let other_cluster = plan::other_cluster(client, verified.header.origin).await?;
            if !replace {
                let backup_keys = verified.header.keys;
                return Err(CliError::WouldReplace { keys, revision: at, backup_keys, other_cluster });
            }
            warn_of_other_cluster(terminal, other_cluster);
            terminal.note(&format!(
                "the cluster holds {} at revision {at}, which will be replaced by {}",
                key_count(keys),
                verified.describe()
            ));
        }
        Err(error) => return Err(error.into()),
    }
    // Use a new restore ID for this second `begin`, because the cluster ignores a `begin` whose ID it has
    // already seen.
    let id = RestoreId::random();
    client.admin().restore_step(&RestoreStep::begin(id, revision, replace)).await?;
    Ok(id)
}

/// Returns the revision with which the restore begins. Below cluster version 7 the members apply no floor, so
/// this machine's clock supplies it. A rebuilt cluster stays at version 1 for as long as a member is down.
async fn declared_revision(client: &KvClient, backup: Revision) -> Revision {
    let version = client.status().await.ok().and_then(|status| status.cluster_version);
    if version >= Some(ClusterVersion::SEVENTH) { backup } else { declared_for_floor(backup, now_ms()) }
}

fn warn_of_other_cluster(terminal: &mut Terminal<'_>, other_cluster: Option<ClusterId>) {
    if let Some(cluster_id) = other_cluster {
        terminal.note(&format!("warning: the backup is of another cluster, {cluster_id}"));
    }
}

/// Uploads the backup to the restore `id`, without committing it: first the catalog (users, roles, clients
/// and leases), and then all chunks of keys. Returns the `Plan` that says how much of the catalog was sent.
async fn stage(
    client: &KvClient,
    mut reader: BackupReader,
    checked: &BackupHeader,
    id: RestoreId,
    args: &RestoreArgs,
) -> Result<Plan, CliError> {
    let mut plan = Plan::new(client, checked, reader.catalog(), args).await?;
    if let Some(sent) = plan.catalog() {
        catalog::send(client, id, sent).await?;
    }
    let bar = key_bar("restore");
    bar.set_length(checked.keys);
    // The file need not be verified again. If it has changed since it was verified, the commit fails, because
    // the commit compares the upload with the verified checksums.
    while let Some(part) = reader.next_part()? {
        if let Decoded::Chunk { number, checksum, keys, rows } = part {
            let sizes = rows_of(&rows).map(|row| row.key.len() + row.value.len());
            plan.largest_bytes = sizes.fold(plan.largest_bytes, usize::max);
            client.admin().restore_step(&RestoreStep::chunk(id, number, checksum, rows)).await?;
            bar.inc(keys);
        }
    }
    Ok(plan)
}

async fn abort(client: &KvClient, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let reply = client.admin().restore_step(&RestoreStep::abort(None)).await?.write;
    let was_in_progress = !reply.replayed;
    if terminal.is_json() {
        terminal.json(&serde_json::json!({ "aborted": was_in_progress, "revision": reply.revision }))?;
    } else if was_in_progress {
        terminal.line("aborted the restore and discarded its upload; the cluster's keys are unchanged")?;
    } else {
        terminal.line("no restore is in progress")?;
    }
    Ok(Exit::Done)
}

fn print(
    terminal: &mut Terminal<'_>,
    path: &Path,
    verified: &Whole,
    reply: &RestoreReplyForm,
) -> Result<(), CliError> {
    let BackupHeader { keys, revision, .. } = verified.header;
    let now = reply.write.revision;
    if terminal.is_json() {
        let mut done =
            serde_json::json!({ "file": path, "keys": keys, "backup_revision": revision, "revision": now });
        if let Some(report) = &reply.report {
            done["report"] = serde_json::json!(report);
        }
        return terminal.json(&done);
    }
    terminal.line(&format!(
        "restored {} of revision {revision}; the cluster is now at revision {now}",
        key_count(keys)
    ))
}
