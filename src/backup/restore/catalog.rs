//! Sends the catalog (users, roles, clients and leases) of a backup or an import to a cluster, and says
//! what was added.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::json::RestoreReportForm;
use aspen_model::messages::authpb::User;
use aspen_model::{
    BackupCatalog, ClusterVersion, KeyRange, ROOT, RangeRequest, RestoreId, RestoreStep, code, limits,
};
use bytesize::ByteSize;
use tokio::time::Instant;

use crate::progress::Notes;

/// Longest wait for a new cluster to set its cluster version, which decides what features it may use. The
/// cluster sets it a moment after its first election.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a cluster can restore a backup's catalog: its users, roles, clients and leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    Ready,
    /// All members support catalogs, but the cluster version has not been raised yet.
    Soon,
    /// The cluster accepts no catalog, because a member runs an older build or the backend does not support
    /// restores. An import also uses this value for `--plain`.
    Lacking,
}

pub(crate) async fn support(client: &KvClient) -> Result<Support, ClientError> {
    let until = Instant::now() + VERSION_TIMEOUT;
    loop {
        let status = client.status().await?;
        let mut supported = status.members.iter().filter_map(|member| member.supports_version);
        match status.cluster_version {
            Some(version) if version >= ClusterVersion::THIRD => return Ok(Support::Ready),
            None => return Ok(Support::Lacking),
            _ if supported.any(|version| version < ClusterVersion::THIRD) => return Ok(Support::Lacking),
            _ if Instant::now() >= until => return Ok(Support::Soon),
            _ => tokio::time::sleep(VERSION_POLL_INTERVAL).await,
        }
    }
}

/// Whether this client has the permissions for a restore. It sends a harmless restore request, and returns
/// false only if that is refused for lack of permission.
pub(crate) async fn may_restore(client: &KvClient) -> bool {
    !probe(client).await.is_err_and(|error| lacks_permission(&error))
}

/// Sends a restore request that changes nothing, so that the caller can see how the cluster answers. The
/// request carries an empty catalog and a random ID that belongs to no restore.
pub(crate) async fn probe(client: &KvClient) -> Result<(), ClientError> {
    client
        .admin()
        .restore_step(&RestoreStep::catalog(RestoreId::random(), BackupCatalog::default()))
        .await
        .map(drop)
}

pub(crate) fn lacks_permission(error: &ClientError) -> bool {
    matches!(error.code(), code::NOT_OPERATOR | code::PERMISSION_DENIED)
}

/// Whether the cluster has a key.
pub(crate) async fn has_keys(client: &KvClient) -> Result<bool, ClientError> {
    let first = RangeRequest { limit: 1, keys_only: true, ..KeyRange::all().into() };
    Ok(!client.read(first).await?.range.kvs.is_empty())
}

/// Whether sending `foreign` would add a user, a password, a role or a client to a cluster that has keys,
/// users or clients, or that has one of their roles with other permissions.
pub(crate) async fn would_add_credentials(
    client: &KvClient,
    foreign: &BackupCatalog,
) -> Result<bool, ClientError> {
    if foreign.users.is_empty() && foreign.roles.is_empty() && foreign.clients.is_empty() {
        return Ok(false);
    }
    // A cluster whose users cannot be read counts as one that is in use.
    let Ok(Some(own)) = client.admin().backup_catalog(None).await?.into_catalog() else { return Ok(true) };
    let users: BTreeSet<_> = own.users.iter().map(|user| &user.name).collect();
    let clients: BTreeSet<_> = own.clients.iter().map(|client| &client.name).collect();
    // A restore skips the names that the cluster has, but gives a password to a user who still needs one.
    let needs_password =
        |user: &&User| user.password.is_empty() && !user.options.is_some_and(|it| it.no_password);
    let incomplete: BTreeSet<_> = own.users.iter().filter(needs_password).map(|user| &user.name).collect();
    let adds_password = |user: &User| !user.password.is_empty() && incomplete.contains(&user.name);
    // A user or a client who names a missing role gains that role's permissions once it exists.
    let roles: BTreeMap<_, _> = own.roles.iter().map(|role| (&role.name, role)).collect();
    let adds_any = foreign.users.iter().any(|user| !users.contains(&user.name) || adds_password(user))
        || foreign.roles.iter().any(|role| role.name != ROOT && !roles.contains_key(&role.name))
        || foreign.clients.iter().any(|client| !clients.contains(&client.name));
    // The cluster keeps its own role, so the foreign users would get permissions that they never had.
    let has_clash = foreign.roles.iter().any(|role| roles.get(&role.name).is_some_and(|own| *own != role));
    Ok(adds_any && (has_clash || !users.is_empty() || !clients.is_empty() || has_keys(client).await?))
}

pub(crate) async fn send(
    client: &KvClient,
    id: RestoreId,
    catalog: &BackupCatalog,
) -> Result<(), ClientError> {
    for part in catalog.parts() {
        client.admin().restore_step(&RestoreStep::catalog(id, part)).await?;
    }
    Ok(())
}

/// Returns a warning if a key that takes `largest_bytes` with its value is too large for a put under the
/// default settings. A restore and an import store such a key anyway.
pub(crate) fn large_key_warning(largest_bytes: usize) -> Option<String> {
    (largest_bytes > limits::REQUEST_MAX_BYTES).then(|| {
        format!(
            "warning: the largest key takes {} with its value. Clients can write it again only if kv.max_request_bytes is set above that",
            ByteSize(largest_bytes as u64)
        )
    })
}

/// Reports how many users, roles and clients were added, and which were skipped.
pub(crate) fn note_users(notes: Notes<'_>, report: &RestoreReportForm) {
    let added =
        [(report.added_users, "user"), (report.added_roles, "role"), (report.added_clients, "client")];
    let added: Vec<_> = added
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
        .collect();
    if !added.is_empty() {
        notes(&format!("added {}; those that the cluster had are unchanged", added.join(", ")));
    }
    if report.skipped > 0 {
        let unnamed = report.skipped.saturating_sub(report.skipped_names.len() as u64);
        let more = if unnamed > 0 { format!(" and {unnamed} more") } else { String::new() };
        notes(&format!(
            "not copied, because the cluster keeps its own with their passwords and permissions: {}{more}",
            report.skipped_names.join(", ").escape_debug()
        ));
    }
}
