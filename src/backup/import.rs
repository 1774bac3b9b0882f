//! Copies a running etcd as of one revision, and then mirrors its changes until the user interrupts it.
//!
//! The source etcd is read twice. The first pass checks that everything fits into the destination cluster.
//! The second uploads the data as a restore, like that of a backup. A new cluster keeps the source's revision
//! numbers.
//!
//! If the destination does not support such a restore, or the user lacks the permission for it, the import
//! needs `--plain`, and uses ordinary writes (`plain.rs`).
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

use std::collections::BTreeMap;

use aspen_client::KvClient;
use aspen_model::{BackupCatalog, BackupLease, ClusterId, RestoreId, RestoreStep, Revision, code, key_count};
use aspen_store::copies::backup::ChunkSteps;

pub use self::follow::Follower;
use self::leases::{Leases, TTL_MIN_S};
use self::pages::Pages;
use self::progress::Progress;
pub use self::source::SourceSettings;
use self::source::SourceStore;
use self::users::SourceUsers;
use crate::Error;
use crate::restore::catalog::{self, Support};
use crate::restore::{Users, is_open, upload};
use crate::rows::backup_row;

const PLAIN: &str = "warning: revisions, versions and the order of locks and elections change, and users, roles and leases without keys are not copied. Restart every program that uses the keys";

const RENUMBERED: &str = "warning: this cluster cannot continue the source's revisions, because it has had writes of its own or a change was too large. It has jumped past them, so watches fail as compacted and clients must list again. The order of locks and elections is kept";

/// The code of an import that has stopped because a client wrote one of its keys in the destination.
pub const CHANGED_IN_BOTH: &str = "changed_in_both";

fn changed_in_both() -> Error {
    Error::refused(
        CHANGED_IN_BOTH,
        "a key was changed both in the source and in this cluster, so the import stopped without overwriting it",
        "stop the applications that write to this cluster, empty it, and try again",
    )
}

/// An import from one source into the cluster of a client.
pub struct Import<'a> {
    client: &'a KvClient,
    source: SourceStore<'a>,
    leases: Leases,
}

impl<'a> Import<'a> {
    /// Prepares an import, and contacts neither side. `print` gets the notes for the user.
    pub fn new(client: &'a KvClient, source: SourceSettings, print: &'a dyn Fn(&str)) -> Result<Self, Error> {
        Ok(Self {
            client,
            source: SourceStore::new(source, Progress::new(print))?,
            leases: Leases::default(),
        })
    }

    /// Copies the source's keys, leases, users and roles as one atomic restore. `interrupted` returns when
    /// the user asks for a stop. It is first called once all checks have passed.
    pub async fn copy(
        &self,
        users: Option<Users>,
        interrupted: &mut impl AsyncFnMut(),
    ) -> Result<Follower<'_>, Error> {
        let Self { client, source, leases } = self;
        ensure_empty(client, source).await?;
        self.check(users, ensure_restorable(client).await?).await?;
        let id = RestoreId::random();
        let stage = Box::pin(stage(client, source, id, users));
        let (staged, reply) = upload::stage_and_commit(client, id, "import", stage, interrupted).await?;
        let (Staged { revision, keys, ttls_s, users }, report) = (staged, reply.report.unwrap_or_default());
        source.progress.note(&format!("imported {}; leases: {}", key_count(keys), ttls_s.len()));
        users.explain(&mut |note| source.progress.note(note), &report);
        if !report.revisions_kept {
            source.progress.note(RENUMBERED);
        }
        ttls_s.into_iter().for_each(|(lease, ttl_s)| leases.adopt(lease, ttl_s));
        let target = follow::Target::Mirror { id, steps: 0, revisions_kept: report.revisions_kept };
        Ok(Follower::new(self, target, revision))
    }

    /// Copies all keys with ordinary writes instead of a restore, so their revisions are not kept.
    pub async fn copy_plainly(&self, users: Option<Users>) -> Result<Follower<'_>, Error> {
        let Self { client, source, leases } = self;
        ensure_empty(client, source).await?;
        self.check(users, Support::Lacking).await?;
        source.progress.note(PLAIN);
        leases.renew_during(client, Box::pin(self.write_all())).await
    }

    async fn write_all(&self) -> Result<Follower<'_>, Error> {
        let revision = self.source.revision().await?;
        let mut follower = Follower::new(self, follow::Target::Plain(plain::Writer::default()), revision);
        let mut pages = Pages::new(&self.source, revision, "import");
        while let Some(page) = pages.next().await? {
            follower.put(page).await?;
        }
        self.leases.renew_all(self.client).await?;
        follower.recopy_lost_keys().await?;
        Ok(follower)
    }

    /// Fails if the keys would lose their protection, or do not fit into the destination.
    async fn check(&self, users: Option<Users>, support: Support) -> Result<(), Error> {
        if users.is_none() && self.source.is_auth_enabled().await && is_open(self.client).await {
            return Err(Error::refused(
                "bad_input",
                "the source has authentication enabled, and this cluster has not, so any client could read its keys; nothing was imported",
                "enable authentication here first, or choose --users add or --users skip to leave the keys open until you do",
            ));
        }
        check::fits(self.client, &self.source, support).await
    }
}

/// Logs in to the source, and checks that the destination cluster is empty and is not the source itself.
async fn ensure_empty(client: &KvClient, source: &SourceStore<'_>) -> Result<(), Error> {
    if catalog::has_keys(client).await? {
        return Err(Error::refused(
            code::NOT_EMPTY,
            "the destination cluster is not empty; nothing was imported",
            "pass an empty cluster with --addr, or delete all keys of this one with `aspen del --all`",
        ));
    }
    source.revision().await?;
    let own_id = client.status().await?.cluster_id.map(ClusterId::number);
    if own_id == source.history.cluster_id() {
        return Err(Error::refused(
            "same_cluster",
            format!("the source {} is a member of the destination cluster; nothing was imported", source.url),
            "pass the destination with --addr, and the source as the argument of import",
        ));
    }
    Ok(())
}

/// Fails unless the destination cluster accepts, from this user, a restore that keeps the source's revisions.
async fn ensure_restorable(client: &KvClient) -> Result<Support, Error> {
    let reason = match catalog::support(client).await? {
        Support::Lacking => "this cluster has the Hiqlite backend or a member with an older build",
        _ if !catalog::may_restore(client).await => "you are not an administrator of this cluster",
        support => return Ok(support),
    };
    Err(Error::refused(
        "bad_input",
        format!(
            "the source's revisions and the order of its locks cannot be kept, because {reason}; nothing was imported"
        ),
        "import as the administrator of a cluster with the default backend, or add --plain and restart every program afterwards",
    ))
}

/// An import that is completely uploaded, but not committed yet.
struct Staged {
    revision: u64,
    keys: u64,
    /// The time to live of each lease.
    ttls_s: BTreeMap<u64, u64>,
    users: SourceUsers,
}

/// Uploads the source's data, and returns the request that commits it.
async fn stage(
    client: &KvClient,
    source: &SourceStore<'_>,
    id: RestoreId,
    choice: Option<Users>,
) -> Result<(Staged, RestoreStep), Error> {
    // The keys will be copied as of `revision`. Read it before listing the leases, so that a lease granted
    // after the listing cannot have any of the copied keys attached.
    let revision = source.revision().await?;
    let users = SourceUsers::read(source, choice).await?;
    if choice.is_none() && catalog::would_add_credentials(client, &users.catalog).await? {
        return Err(Error::refused(
            code::NOT_EMPTY,
            "the source has users that this cluster lacks, and this cluster has its own users or clients; nothing was imported",
            "repeat the command with --users add to copy the source's users and roles, or with --users skip to leave them out",
        ));
    }
    let listed = source.optional(source.lease_ids().await)?.unwrap_or_else(|error| {
        source.progress.note(&format!("warning: leases without keys are not copied: {error}"));
        Vec::new()
    });
    let mut ttls_s = source.lease_ttls_s(listed).await?;
    let leases =
        ttls_s.iter().map(|(id, ttl_s)| BackupLease { id: id.cast_signed(), ttl_s: *ttl_s }).collect();
    let sent = BackupCatalog { keeps_revisions: true, leases, ..users.catalog.clone() };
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
            let row = backup_row(&kv, ttls_s.get(&lease).copied().unwrap_or(0));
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
    Ok((Staged { revision, keys, ttls_s, users }, commit))
}
