//! Finds the leases, users, roles and clients that the cluster had at the target of a restore from a backup
//! chain.
//!
//! A change file may hold a catalog, which lists all of those as of the file's end. If the users changed
//! during the period that a file covers, the users inside that period are unknown. Restoring to a point
//! inside it could then give a key less protection than it had.

use aspen_model::{BackupCatalog, BackupLease};
use aspen_store::copies::backup::Position;

use super::mark::Users;
use super::name::ChangeFile;
use super::target::{Stop, Target};

pub(super) struct Catalogs {
    stop: Stop,
    /// The newest catalog (the list of leases, users, roles and clients) at or before the restore target.
    pub(super) newest: BackupCatalog,
    at: Position,
    /// What the chain's file names record about the users in the catalog `newest`, such as their digest. It
    /// is taken from the name of the file that holds that catalog. If that file is the full backup, whose
    /// name has no digest, the digest is taken from the first change file.
    users: Users,
    /// The leases from a catalog (a list of all leases, users and roles) that may be newer than the restore
    /// target. The restore takes only their times to live. Normally, that catalog is at the end of the change
    /// file that contains the target.
    pub(super) later_leases: Option<Vec<BackupLease>>,
    /// The digests of the users at the restore target. Each comes from a change file that covers the target,
    /// and during which the users did not change.
    stable_digests: Vec<Option<u64>>,
    /// The last position, up to the target, at which the users are known.
    pub(super) last_known: Position,
    /// The change files during which the users changed, although their names do not say so. Release 0.1.3
    /// writes such files.
    pub(super) unmarked: Vec<ChangeFile>,
}

impl Catalogs {
    pub(super) fn new(stop: Stop, at: Position, newest: BackupCatalog) -> Self {
        let users = Users { may_differ: false, digest: None };
        Self {
            stop,
            newest,
            at,
            users,
            later_leases: None,
            stable_digests: Vec::new(),
            last_known: at,
            unmarked: Vec::new(),
        }
    }

    /// Updates what is known about users and leases from a change file that was read without error. `catalog`
    /// is the file's catalog, if it has one.
    pub(super) fn add(&mut self, file: &ChangeFile, catalog: Option<BackupCatalog>) {
        let users = file.mark.users();
        if self.users.digest.is_none() && file.from == self.at && !users.may_differ {
            self.users.digest = users.digest;
        }
        let is_newer = self.at <= file.to;
        let differs = catalog.as_ref().is_some_and(|catalog| !protect_alike(catalog, &self.newest));
        if is_newer && differs && !users.may_differ && users.digest.is_none() {
            self.unmarked.push(*file);
        } else if !users.may_differ && self.stop.is_within(file) {
            self.stable_digests.push(users.digest);
        }
        if users != Users::UNKNOWN && self.stop.includes(file.to) {
            self.last_known = self.last_known.max(file.to);
        }
        let Some(mut catalog) = catalog else { return };
        // If a file's name marks its users as unknown, the file's catalog was fetched some time after the
        // file's last revision. Restore such a catalog only if the target is the newest state, for which
        // there is no better one. For other targets, take only the leases' times to live from it.
        let is_late = users == Users::UNKNOWN;
        if !self.stop.includes(file.to) || (is_late && self.stop.target != Target::End) {
            self.later_leases = Some(catalog.leases);
        } else if is_newer {
            catalog.auth_enabled |= is_late && self.newest.auth_enabled;
            (self.newest, self.at, self.users) = (catalog, file.to, users);
        }
    }

    /// Whether it is certain that the users in `newest` are those that the cluster had at the target.
    pub(super) fn are_certain(&self) -> bool {
        let is_exact = self.at.revision == self.stop.revision && !matches!(self.stop.target, Target::Time(_));
        // A change file that covers the target proves the users only if its digest of users matches the
        // digest for `newest`. Otherwise, the users may have changed in a file that was lost. That file's
        // catalog is then missing, even if other files have all of its key changes.
        let is_same = |digest: &Option<u64>| digest.is_none() || *digest == self.users.digest;
        self.users != Users::UNKNOWN && (is_exact || self.stable_digests.iter().any(is_same))
    }
}

/// Whether two catalogs have the same access control: the same clients, users, roles and authentication
/// setting. Users and roles are ignored if authentication is off and there are no clients.
pub(super) fn protect_alike(one: &BackupCatalog, other: &BackupCatalog) -> bool {
    let is_open = !one.auth_enabled && one.clients.is_empty();
    (one.auth_enabled, &one.clients) == (other.auth_enabled, &other.clients)
        && (is_open || (&one.users, &one.roles) == (&other.users, &other.roles))
}
