//! `aspen import`: copies a running etcd as of one revision, and then mirrors its changes until it is interrupted.
//!
//! The source is read twice: first to check that everything fits, and then to send it as a restore that keeps revisions.
//!
//! # Invariants
//! - The cluster gets all keys or none, unless it lacks such restores ([`plain`]).
//! - No key that a client has written in the cluster is overwritten.
//! - Memory holds one page or one revision of the source, and its leases, users and roles, however many keys it has.

mod check;
mod follow;
mod leases;
mod pages;
mod plain;
mod source;
mod users;
mod watch;

use std::collections::BTreeMap;

use aspen_client::KvClient;
use aspen_client::tls::Connector;
use aspen_model::{
    BackupCatalog, BackupLease, ClusterId, Event, KeyRange, RangeRequest, RestoreId, RestoreStep, Revision,
    key_count,
};
use aspen_store::backup::{BackupRow, ChunkSteps};
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::follow::{Follower, Target};
use self::leases::{Leases, TTL_MIN_S};
use self::pages::Pages;
use self::source::Old;
use self::users::Users;
use super::args::ImportArgs;
use super::catalog::{self, Support};
use super::error::{CliError, Exit};
use super::output::Terminal;

const PLAIN: &str = "warning: this cluster cannot keep revisions, because it has the Hiqlite backend or a member with an older build. Revisions, versions and the order of locks and elections change, and users, roles and leases without keys are not copied. Restart every program that uses the keys";

const NO_ADMINISTRATOR: &str = "warning: only an administrator of this cluster can keep revisions. Revisions, versions and the order of locks and elections change, and users, roles and leases without keys are not copied. Restart every program that uses the keys, or import into a new cluster as its administrator";

const RENUMBERED: &str = "warning: this cluster cannot continue the source's revisions, because it has had writes of its own or a change was too large. It has jumped past them, so watches fail as compacted and clients must list again. The order of locks and elections is kept";

const SOURCE_WENT_ON: &str = "warning: the source has taken writes since, which this cluster lacks and whose revisions it will use again. Restart the programs that move here, or import into a new cluster without --once";

/// The signals that end an import.
struct Interrupts(Signal, Signal);

impl Interrupts {
    fn new() -> Result<Self, CliError> {
        Ok(Self(signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?))
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}

pub(super) async fn import(
    client: &KvClient,
    connector: Connector,
    terminal: &mut Terminal<'_>,
    args: ImportArgs,
) -> Result<Exit, CliError> {
    let old = Old::new(&args, connector)?;
    let support = ensure_empty(client, &old).await?;
    let (support, plain_because) = match support != Support::Lacking && !catalog::may_restore(client).await {
        true => (Support::Lacking, NO_ADMINISTRATOR),
        false => (support, PLAIN),
    };
    check::fits(client, &old, support, terminal).await?;
    let leases = Leases::default();
    let mut interrupts = None;
    let mut follower = match support {
        Support::Ready | Support::Soon => {
            restore(client, &old, &leases, interrupts.insert(Interrupts::new()?), terminal).await?
        }
        Support::Lacking => {
            terminal.note(plain_because);
            leases.kept_during(client, copy_plainly(client, &old, &leases)).await?
        }
    };
    terminal.note(&format!("copied all keys at revision {} of {}", follower.revision(), old.url));
    if args.once {
        if old.header().await.is_ok_and(|header| header.revision > follower.revision()) {
            terminal.note(SOURCE_WENT_ON);
        }
        return Ok(Exit::Done);
    }
    let interrupts = interrupts.map_or_else(Interrupts::new, Ok)?;
    let followed = leases.kept_during(client, follower.follow(interrupts, terminal)).await;
    let revision = follower.revision();
    followed.map_err(|source| CliError::Behind {
        url: old.url.clone(),
        revision,
        source: Box::new(source),
    })?;
    terminal.note(&format!("everything up to revision {revision} was copied"));
    Ok(Exit::Done)
}

/// Logs in to the source, and checks that the cluster is another one and has no keys.
async fn ensure_empty(client: &KvClient, old: &Old) -> Result<Support, CliError> {
    let first = RangeRequest { limit: 1, keys_only: true, ..KeyRange::all().into() };
    if !client.read(first).await?.range.kvs.is_empty() {
        return Err(CliError::NotEmpty);
    }
    old.log_in().await?;
    let own_id = client.status().await?.cluster_id.map(ClusterId::number);
    if own_id == Some(old.header().await?.cluster_id) {
        return Err(CliError::SameCluster { url: old.url.clone() });
    }
    catalog::support(client).await
}

/// Copies everything in one restore.
async fn restore<'c>(
    client: &'c KvClient,
    old: &'c Old,
    leases: &'c Leases,
    interrupts: &mut Interrupts,
    terminal: &mut Terminal<'_>,
) -> Result<Follower<'c>, CliError> {
    let id = RestoreId::random();
    let staged = tokio::select! {
        staged = stage(client, old, id, terminal) => staged,
        () = interrupts.next() => Err(CliError::ImportInterrupted),
    };
    let committed = match staged {
        Ok(staged) => match client.restore_step_with_report(&staged.commit).await {
            Ok(reply) => Ok((staged, reply.report.unwrap_or_default())),
            Err(error) if error.is_outcome_unknown() => return Err(error.into()),
            Err(error) => Err(error.into()),
        },
        Err(error) => Err(error),
    };
    if committed.is_err() {
        catalog::give_up(client, id).await;
    }
    let (Staged { revision, keys, ttls_s, users, .. }, report) = committed?;
    terminal.note(&format!("imported {}; leases: {}", key_count(keys), ttls_s.len()));
    users.explain(terminal, &report);
    if !report.revisions_kept {
        terminal.note(RENUMBERED);
    }
    ttls_s.into_iter().for_each(|(lease, ttl_s)| leases.adopt(lease, ttl_s));
    let target = Target::Mirror { id, steps: 0, revisions_kept: report.revisions_kept };
    Ok(Follower::new(old, client, leases, target, revision))
}

/// An import that only needs its commit.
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
    old: &Old,
    id: RestoreId,
    terminal: &mut Terminal<'_>,
) -> Result<Staged, CliError> {
    // The revision comes first: a lease that is granted while the others are listed then has no key in the copy.
    let revision = old.header().await?.revision;
    let users = Users::read(old).await;
    let listed = old.lease_ids().await.unwrap_or_else(|error| {
        terminal.note(&format!("warning: leases without keys are not copied: {error}"));
        Vec::new()
    });
    let mut ttls_s = old.lease_ttls_s(listed).await?;
    let leases =
        ttls_s.iter().map(|(id, ttl_s)| BackupLease { id: id.cast_signed(), ttl_s: *ttl_s }).collect();
    let sent = BackupCatalog { keeps_revisions: true, leases, ..users.catalog() };
    sent.validate().map_err(|reason| old.failed(reason))?;
    client.restore_step(&RestoreStep::begin(id, Revision(revision), false)).await?;
    catalog::send(client, id, &sent).await?;
    let (mut pages, mut steps) =
        (Pages::new(old, revision, "import"), ChunkSteps::new(id, Revision(revision)));
    let mut keys = 0;
    while let Some(page) = pages.next().await? {
        for kv in page {
            if kv.lease != 0 && !ttls_s.contains_key(&kv.lease) {
                // It has probably ended since that revision.
                ttls_s.insert(kv.lease, old.lease_ttl_s(kv.lease).await?.unwrap_or(TTL_MIN_S));
            }
            let row = BackupRow {
                key: &kv.key,
                create_revision: Revision(kv.create_revision),
                mod_revision: Revision(kv.mod_revision),
                version: kv.version,
                lease: kv.lease,
                lease_ttl_s: ttls_s.get(&kv.lease).copied().unwrap_or(0),
                value: &kv.value,
            };
            if let Some(step) = steps.push(&row).map_err(|reason| old.failed(reason))? {
                client.restore_step(&step).await?;
            }
            keys += 1;
        }
    }
    let (last, commit) = steps.finish();
    if let Some(last) = last {
        client.restore_step(&last).await?;
    }
    Ok(Staged { revision, keys, ttls_s, users, commit })
}

/// Copies all keys by ordinary writes.
async fn copy_plainly<'c>(
    client: &'c KvClient,
    old: &'c Old,
    leases: &'c Leases,
) -> Result<Follower<'c>, CliError> {
    let revision = old.header().await?.revision;
    let mut follower = Follower::new(old, client, leases, Target::Plain(plain::Writer::default()), revision);
    let mut pages = Pages::new(old, revision, "import");
    while let Some(page) = pages.next().await? {
        follower.write(page.into_iter().map(Event::from).collect()).await?;
    }
    leases.renew_all(client).await?;
    follower.mend().await?;
    Ok(follower)
}
