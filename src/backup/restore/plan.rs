//! Decides how much of a backup's catalog (its users, roles, clients and leases) is restored, and says what
//! was left out.
//!
//! # Invariants
//! Keys that were protected by authentication become readable only with `--users skip`. Another cluster's
//! credentials join a cluster that is in use only with `--users add`.

use aspen_client::{ClientError, KvClient};
use aspen_model::json::{AuditRecordForm, RestoreReportForm};
use aspen_model::{AuditRecord, BackupCatalog, BackupOrigin, ClusterId, ROOT, code};
use aspen_store::copies::backup::BackupHeader;

use super::Users;
use super::catalog::{self, Support};
use crate::Error;
use crate::progress::Notes;

const OLD_BACKUP: &str = "warning: this backup has an older format without users, roles and clients. If its cluster had authentication enabled, create them again and run `aspen auth enable`: the restore has not changed who can read these keys";

const OWN_BACKUP: &str = "users, roles, clients and authentication are unchanged, because the backup is of this cluster and may hold credentials that were revoked since. To add those that are missing, restore with --users add";

const POSSIBLY_OWN_BACKUP: &str = "warning: users, roles, clients and authentication are unchanged, because the backup may be of this cluster before its recovery, and hold credentials that were revoked since. To add them, restore with --users add";

const SKIPPED: &str =
    "users, roles, clients and authentication are unchanged; those of the backup were skipped";

/// Says which parts of a backup's catalog (users, roles, clients and leases) are sent to the cluster, and why
/// the rest is left out.
#[derive(Default)]
pub struct Plan {
    sent: BackupCatalog,
    /// Notes for the operator about what was left out.
    notes: Vec<&'static str>,
    /// The most bytes that an uploaded key takes with its value.
    pub(super) largest_bytes: usize,
}

impl Plan {
    pub(super) async fn new(
        client: &KvClient,
        header: &BackupHeader,
        catalog: Option<&BackupCatalog>,
        users: Option<Users>,
    ) -> Result<Self, Error> {
        let Some(catalog) = catalog else { return Ok(Self { notes: vec![OLD_BACKUP], ..Self::default() }) };
        let mut plan = Self { sent: catalog.clone(), ..Self::default() };
        // A stored backup may ask to keep its revisions, but its source may have used later ones.
        plan.sent.keeps_revisions = false;
        if catalog.has_auth() {
            match users {
                Some(Users::Skip) => plan.skip_auth(SKIPPED),
                None if is_own(client, header.origin).await? => plan.skip_auth(OWN_BACKUP),
                None if may_be_own(client, header.origin).await? => plan.skip_auth(POSSIBLY_OWN_BACKUP),
                None | Some(Users::Add) => {}
            }
        }
        if users.is_none() && catalog.auth_enabled && !plan.sent.auth_enabled && is_open(client).await {
            return Err(Error::refused(
                "bad_input",
                "the backup has authentication enabled, and this cluster has not, so any client could read its keys; nothing was changed",
                "add --users add to bring back its users and authentication, including revoked credentials, or --users skip to leave the keys open",
            ));
        }
        if plan.sent.auth_enabled && own_catalog(client).await.is_some_and(|own| stays_open(&own, catalog)) {
            return Err(Error::refused(
                "bad_input",
                "the backup has authentication enabled, but this cluster's user root lacks the role root or a password, so any client could read the keys; nothing was changed",
                "run `aspen user grant-role root root` and `aspen user passwd root`, or add --users skip to leave the keys open",
            ));
        }
        if plan.catalog().is_none() || catalog::support(client).await? == Support::Ready {
            return Ok(plan);
        }
        if plan.sent.has_auth() {
            return Err(Error::refused(
                code::CLUSTER_VERSION,
                "users, roles and clients can be restored only from cluster version 3 on, and this cluster is not there; nothing was changed",
                "upgrade all members, and run `aspen upgrade finalize`. To restore only the keys, add --users skip",
            ));
        }
        plan.sent.leases.clear();
        plan.notes
            .push("warning: leases without keys were not restored, because that needs cluster version 3");
        Ok(plan)
    }

    fn skip_auth(&mut self, reason: &'static str) {
        self.sent = without_users(std::mem::take(&mut self.sent));
        self.notes.push(reason);
    }

    /// Returns the catalog to send, or `None` if it is empty. Clusters of any version accept a restore
    /// without a catalog.
    pub(super) fn catalog(&self) -> Option<&BackupCatalog> {
        (self.sent != BackupCatalog::default()).then_some(&self.sent)
    }

    /// For a dry run, reports what the restore would do to users, roles, clients and authentication, and what
    /// it would leave out.
    pub fn predict(&self, notes: Notes<'_>) {
        self.notes.iter().for_each(|note| notes(note));
        let BackupCatalog { users, roles, clients, auth_enabled, .. } = &self.sent;
        if self.sent.has_auth() {
            notes(&format!(
                "would add the backup's users ({}), roles ({}) and clients ({}), except those whose names are taken",
                users.len(),
                roles.len(),
                clients.len()
            ));
        } else if self.notes.is_empty() {
            notes("the backup has no users, roles or clients; those of the cluster would stay");
        }
        if *auth_enabled {
            notes("authentication would be enabled");
        }
    }

    /// After the commit, reports what the restore did to users, roles, clients and authentication, and what
    /// it left out.
    pub fn explain(&self, notes: Notes<'_>, report: Option<&RestoreReportForm>) {
        self.notes.iter().for_each(|note| notes(note));
        if let Some(warning) = catalog::large_key_warning(self.largest_bytes) {
            notes(&warning);
        }
        let Some(report) = report else { return };
        catalog::note_users(notes, report);
        if report.auth_enabled {
            notes("authentication is enabled");
        } else if self.sent.auth_enabled {
            notes(
                "warning: authentication was enabled in the backup but is disabled here, because the user root lacks the role root. Grant it, and run `aspen auth enable`",
            );
        }
    }
}

/// Fails if the restore would add another cluster's credentials to a cluster that is in use, and `--users`
/// has not decided that. It changes nothing.
pub(super) async fn refuse_unasked_credentials(
    client: &KvClient,
    origin: BackupOrigin,
    catalog: Option<&BackupCatalog>,
    users: Option<Users>,
) -> Result<(), Error> {
    let Some(catalog) = catalog.filter(|catalog| users.is_none() && catalog.has_auth()) else {
        return Ok(());
    };
    if is_own(client, origin).await? || may_be_own(client, origin).await? {
        return Ok(());
    }
    if catalog::would_add_credentials(client, catalog).await? {
        return Err(Error::refused(
            code::NOT_EMPTY,
            "the backup is of another cluster, whose tokens and passwords would work here too, and this cluster already has keys, users or clients; nothing was changed",
            "check with `aspen whoami` that you mean this cluster. If so, back it up first, then repeat the command with --replace --users skip. To add the other cluster's users, roles and clients, pass --users add instead. To bring back only some keys, add --prefix",
        ));
    }
    Ok(())
}

/// Returns the catalog with only its leases.
pub fn without_users(BackupCatalog { leases, .. }: BackupCatalog) -> BackupCatalog {
    BackupCatalog { leases, ..BackupCatalog::default() }
}

/// Whether the cluster is known to have authentication disabled. Returns false if that cannot be read from
/// the cluster.
pub async fn is_open(client: &KvClient) -> bool {
    own_catalog(client).await.is_some_and(|catalog| !catalog.auth_enabled)
}

async fn own_catalog(client: &KvClient) -> Option<BackupCatalog> {
    client.admin().backup_catalog(None).await.ok()?.into_catalog().ok()?
}

/// Whether a cluster with the catalog `own` keeps authentication disabled, although `backup` has it enabled.
/// The cluster keeps its own user root, who needs the role root and a password.
fn stays_open(own: &BackupCatalog, backup: &BackupCatalog) -> bool {
    let Some(root) = own.users.iter().find(|user| user.name == ROOT) else { return false };
    let gets_password = !root.options.is_some_and(|options| options.no_password)
        && backup.users.iter().any(|user| user.name == ROOT && !user.password.is_empty());
    let has_password = !root.password.is_empty() || gets_password;
    !(own.auth_enabled || has_password && root.roles.iter().any(|role| role == ROOT))
}

/// Returns the ID of the backup's cluster, if that is known to be another one than this.
pub(super) async fn other_cluster(
    client: &KvClient,
    origin: BackupOrigin,
) -> Result<Option<ClusterId>, ClientError> {
    let is_other = !is_own(client, origin).await? && !may_be_own(client, origin).await?;
    Ok(origin.cluster_id.filter(|_| is_other))
}

/// Whether the backup was taken from this cluster, under the cluster's current ID or a former one.
async fn is_own(client: &KvClient, origin: BackupOrigin) -> Result<bool, ClientError> {
    let Some(source) = origin.cluster_id else { return Ok(false) };
    Ok(client.status().await?.cluster_id.is_some_and(|own| own.is_related_to(source)))
}

/// Whether the backup might have been taken from this cluster, even though the two cluster IDs are unrelated.
/// That is possible if a recovery gave this cluster an unrelated ID after the backup was made. The audit log
/// is searched for such a recovery.
async fn may_be_own(client: &KvClient, origin: BackupOrigin) -> Result<bool, ClientError> {
    if origin.cluster_id.is_none() {
        return Ok(false);
    }
    match client.admin().audit(usize::MAX).await {
        Ok(audit) => {
            let mut later = audit.records.iter().filter(|record| record.at_ms >= origin.created_ms);
            Ok(later.any(is_recovery_with_unrelated_id))
        }
        Err(error) if error.code() == code::UNSUPPORTED_BY_BACKEND => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether `record` is that of a recovery that gave the cluster an ID unrelated to its old one. Releases up
/// to 0.1.3 did that, and the records that they stored show it only by their text.
fn is_recovery_with_unrelated_id(record: &AuditRecordForm) -> bool {
    record.action == AuditRecord::RECOVER
        && record.detail == format!("forced a new cluster of node {} alone", record.node_id)
}

#[cfg(test)]
mod tests {
    use aspen_model::NodeId;

    use super::*;

    /// The texts are those of `recover.rs` in releases 0.1.1 to 0.1.3, and in the later ones.
    #[test]
    fn only_a_recovery_by_an_early_release_has_an_unrelated_id() {
        let is_unrelated = |action, detail| {
            is_recovery_with_unrelated_id(&AuditRecord::begin(NodeId(1), "", action, detail).into())
        };
        assert!(is_unrelated("recover", "forced a new cluster of node 1 alone"));
        assert!(!is_unrelated("recover", "forced a new cluster of node 1 alone, with a related ID"));
        assert!(!is_unrelated("user add", "forced a new cluster of node 1 alone"));
    }
}
