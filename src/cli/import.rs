//! `aspen import`: copies a running etcd as of one revision, and then mirrors its changes until the command
//! is interrupted.
//!
//! The source etcd is read twice. The first pass checks that everything fits into the destination cluster.
//! The second uploads the data as a restore, like that of a backup. A new cluster keeps the source's revision
//! numbers.
//!
//! If the destination does not support such a restore, or the user lacks the permission for it, the import
//! needs `--plain`, and uses ordinary writes ([`plain`]).
//!
//! # Invariants
//!
//! - With a restore, the destination gets all keys or none.
//! - No key that a client has written in the destination is overwritten.
//! - With a restore, memory use does not grow with the number of keys. The import holds only one page of keys
//!   or one batch of changes, plus the source's leases, users and roles.

mod check;
mod follow;
mod grpc;
mod history;
mod leases;
mod pages;
mod plain;
mod progress;
mod source;
mod users;
mod watch;

use std::cell::RefCell;
use std::collections::BTreeMap;

use aspen_client::KvClient;
use aspen_model::{BackupCatalog, BackupLease, ClusterId, RestoreId, RestoreStep, Revision, key_count};
use aspen_store::copies::backup::{BackupRow, ChunkSteps};

use self::follow::Follower;
use self::leases::{Leases, TTL_MIN_S};
use self::pages::Pages;
use self::progress::Progress;
use self::source::SourceStore;
use self::users::Users;
use super::args::{ImportArgs, RestoreUsers};
use super::catalog::{self, Support};
use super::error::{CliError, Exit};
use super::output::Terminal;
use super::restore::is_open;
use super::signals::Interrupts;
use super::target::Target;

const PLAIN: &str = "warning: revisions, versions and the order of locks and elections change, and users, roles and leases without keys are not copied. Restart every program that uses the keys";

const RENUMBERED: &str = "warning: this cluster cannot continue the source's revisions, because it has had writes of its own or a change was too large. It has jumped past them, so watches fail as compacted and clients must list again. The order of locks and elections is kept";

const SOURCE_HAS_LATER_WRITES: &str = "warning: the source has taken writes since, which this cluster lacks. To get them, import into a new cluster without --once";

pub(super) async fn import(
    client: &KvClient,
    target: &Target,
    terminal: &mut Terminal<'_>,
    args: ImportArgs,
) -> Result<Exit, CliError> {
    let terminal = RefCell::new(terminal);
    let print = |text: &str| terminal.borrow_mut().note(text);
    let source = SourceStore::new(&args, target, Progress::new(&print))?;
    ensure_empty(client, &source).await?;
    let support = if args.plain { Support::Lacking } else { ensure_restorable(client).await? };
    if args.users.is_none() && source.is_auth_enabled().await && is_open(client).await {
        return Err(CliError::WouldExposeImport);
    }
    check::fits(client, &source, support).await?;
    let leases = Leases::default();
    let mut interrupts = None;
    let mut follower = match support {
        Support::Ready | Support::Soon => {
            restore(client, &source, &leases, args.users, interrupts.insert(Interrupts::new()?), &terminal)
                .await?
        }
        Support::Lacking => {
            source.progress.note(PLAIN);
            leases.renew_during(client, copy_plainly(client, &source, &leases)).await?
        }
    };
    source.progress.note(&format!("copied all keys at revision {} of {}", follower.revision(), source.url));
    if args.once {
        if follower.keeps_revisions() {
            // The source can go on writing, and this cluster must not use the revisions of those writes.
            let raised = client.admin().restore_step(&RestoreStep::raise_revision(RestoreId::random())).await;
            raised.map_err(|error| CliError::RevisionNotRaised(Box::new(error.into())))?;
        }
        source.fail_fast();
        if source.revision().await.is_ok_and(|revision| revision > follower.revision()) {
            source.progress.note(SOURCE_HAS_LATER_WRITES);
        }
        return Ok(Exit::Done);
    }
    let interrupts = interrupts.map_or_else(Interrupts::new, Ok)?;
    let followed = leases.renew_during(client, Box::pin(follower.follow(interrupts))).await;
    source.progress.clear();
    let revision = follower.revision();
    followed.map_err(|error| CliError::Behind {
        url: source.url.clone(),
        revision,
        source: Box::new(error),
    })?;
    source.progress.note(&format!("everything up to revision {revision} was copied"));
    Ok(Exit::Done)
}

/// Logs in to the source, and checks that the destination cluster is empty and is not the source itself.
async fn ensure_empty(client: &KvClient, source: &SourceStore<'_>) -> Result<(), CliError> {
    if catalog::has_keys(client).await? {
        return Err(CliError::NotEmpty);
    }
    source.revision().await?;
    let own_id = client.status().await?.cluster_id.map(ClusterId::number);
    if own_id == source.history.cluster_id() {
        return Err(CliError::SameCluster { url: source.url.clone() });
    }
    Ok(())
}

/// Fails unless the destination cluster accepts, from this user, a restore that keeps the source's revisions.
async fn ensure_restorable(client: &KvClient) -> Result<Support, CliError> {
    let reason = match catalog::support(client).await? {
        Support::Lacking => "this cluster has the Hiqlite backend or a member with an older build",
        _ if !catalog::may_restore(client).await => "you are not an administrator of this cluster",
        support => return Ok(support),
    };
    Err(CliError::WouldRenumber { reason })
}

/// Copies the source's keys, leases, users and roles to the destination cluster as one atomic restore.
/// Returns the `Follower` that can then mirror the source's later changes.
async fn restore<'c>(
    client: &'c KvClient,
    source: &'c SourceStore<'c>,
    leases: &'c Leases,
    users: Option<RestoreUsers>,
    interrupts: &mut Interrupts,
    terminal: &RefCell<&mut Terminal<'_>>,
) -> Result<Follower<'c>, CliError> {
    let id = RestoreId::random();
    let staged = tokio::select! {
        staged = stage(client, source, id, users) => staged,
        () = interrupts.next() => Err(CliError::ImportInterrupted),
    };
    let committed = match staged {
        Ok(staged) => match interrupts.during_write(client.admin().restore_step(&staged.commit)).await? {
            Ok(reply) => Ok((staged, reply.report.unwrap_or_default())),
            Err(error) if error.is_outcome_unknown() => return Err(error.into()),
            Err(error) => Err(error.into()),
        },
        Err(error) => Err(error),
    };
    if committed.is_err() {
        catalog::abort_upload(client, id).await;
    }
    let (Staged { revision, keys, ttls_s, users, .. }, report) = committed?;
    source.progress.note(&format!("imported {}; leases: {}", key_count(keys), ttls_s.len()));
    users.explain(&mut terminal.borrow_mut(), &report);
    if !report.revisions_kept {
        source.progress.note(RENUMBERED);
    }
    ttls_s.into_iter().for_each(|(lease, ttl_s)| leases.adopt(lease, ttl_s));
    let target = follow::Target::Mirror { id, steps: 0, revisions_kept: report.revisions_kept };
    Ok(Follower::new(source, client, leases, target, revision))
}

/// An import that is completely uploaded, but not committed yet.
struct Staged {
    revision: u64,
    keys: u64,
    /// The time to live of each lease.
    ttls_s: BTreeMap<u64, u64>,
    users: Users,
    commit: RestoreStep,
}

async fn stage(
    client: &KvClient,
    source: &SourceStore<'_>,
    id: RestoreId,
    choice: Option<RestoreUsers>,
) -> Result<Staged, CliError> {
    // The keys will be copied as of `revision`. Read it before listing the leases, so that a lease granted
    // after the listing cannot have any of the copied keys attached.
    let revision = source.revision().await?;
    let users = match choice {
        Some(RestoreUsers::Skip) => Users::skipped(source).await,
        Some(RestoreUsers::Add) | None => Users::read(source).await?,
    };
    if choice.is_none() && catalog::would_add_credentials(client, &users.catalog()).await? {
        return Err(CliError::WouldImportUsers);
    }
    let listed = source.optional(source.lease_ids().await)?.unwrap_or_else(|error| {
        source.progress.note(&format!("warning: leases without keys are not copied: {error}"));
        Vec::new()
    });
    let mut ttls_s = source.lease_ttls_s(listed).await?;
    let leases =
        ttls_s.iter().map(|(id, ttl_s)| BackupLease { id: id.cast_signed(), ttl_s: *ttl_s }).collect();
    let sent = BackupCatalog { keeps_revisions: true, leases, ..users.catalog() };
    sent.validate().map_err(|reason| source.failed(reason))?;
    client.admin().restore_step(&RestoreStep::begin(id, Revision(revision), false)).await?;
    catalog::send(client, id, &sent).await?;
    let mut pages = Pages::new(source, revision, "import");
    let mut steps = ChunkSteps::new(id, Revision(revision));
    let mut keys = 0;
    while let Some(page) = pages.next().await? {
        for kv in page {
            let lease = kv.lease.cast_unsigned();
            if lease != 0 && !ttls_s.contains_key(&lease) {
                // The key's lease is missing from the source's list of leases, probably because it ended
                // after `revision`. Look up its time to live, and use the minimum if the lease has ended.
                ttls_s.insert(lease, source.lease_ttl_s(lease).await?.unwrap_or(TTL_MIN_S));
            }
            let row = BackupRow {
                key: &kv.key,
                create_revision: kv.create_revision.into(),
                mod_revision: kv.mod_revision.into(),
                version: kv.version.cast_unsigned(),
                lease,
                lease_ttl_s: ttls_s.get(&lease).copied().unwrap_or(0),
                value: &kv.value,
            };
            if let Some(step) = steps.push(&row).map_err(|reason| source.failed(reason))? {
                client.admin().restore_step(&step).await?;
            }
            keys += 1;
        }
    }
    let (last, commit) = steps.finish();
    if let Some(last) = last {
        client.admin().restore_step(&last).await?;
    }
    Ok(Staged { revision, keys, ttls_s, users, commit })
}

/// Copies all keys with ordinary writes instead of a restore, so their revisions are not kept. Returns the
/// `Follower` that can then mirror the source's later changes.
async fn copy_plainly<'c>(
    client: &'c KvClient,
    source: &'c SourceStore<'c>,
    leases: &'c Leases,
) -> Result<Follower<'c>, CliError> {
    let revision = source.revision().await?;
    let mut follower =
        Follower::new(source, client, leases, follow::Target::Plain(plain::Writer::default()), revision);
    let mut pages = Pages::new(source, revision, "import");
    while let Some(page) = pages.next().await? {
        follower.put(page).await?;
    }
    leases.renew_all(client).await?;
    follower.recopy_lost_keys().await?;
    Ok(follower)
}
