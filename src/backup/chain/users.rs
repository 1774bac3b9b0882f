//! Finds the leases, users, roles and clients of a replay's target.
//!
//! A file has them as of its end. If the users have changed during a file's time, those of the positions inside it are not
//! known, and a key could come back with less protection than it had.

use aspen_model::{BackupCatalog, BackupLease};
use aspen_store::copies::backup::Position;

use super::mark::Users;
use super::name::ChangeFile;
use super::target::{Stop, Target};

pub(super) struct Catalogs {
    stop: Stop,
    /// The newest catalog up to the target.
    pub(super) newest: BackupCatalog,
    at: Position,
    /// What the name of its file says. The full backup gets its digest from the file after it.
    users: Users,
    /// The leases at the end of the file that contains the target.
    pub(super) later_leases: Option<Vec<BackupLease>>,
    /// The digests of the files that contain the target, and during whose time the users have not changed.
    vouched: Vec<Option<u64>>,
    /// The start of the last stretch of files during whose time they may have.
    pub(super) last_known: Position,
    /// Files of release 0.1.3 with a change of users, which their names do not show.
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
            vouched: Vec::new(),
            last_known: at,
            unmarked: Vec::new(),
        }
    }

    /// Takes an intact file, and its catalog if it has one.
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
            self.vouched.push(users.digest);
        }
        if users != Users::UNKNOWN && self.stop.includes(file.to) {
            self.last_known = self.last_known.max(file.to);
        }
        let Some(mut catalog) = catalog else { return };
        // Such a catalog was read some time after the file's last revision. The newest state has no better one.
        let is_late = users == Users::UNKNOWN;
        if !self.stop.includes(file.to) || (is_late && self.stop.target != Target::End) {
            self.later_leases = Some(catalog.leases);
        } else if is_newer {
            catalog.auth_enabled |= is_late && self.newest.auth_enabled;
            (self.newest, self.at, self.users) = (catalog, file.to, users);
        }
    }

    /// Whether the cluster had the users of the newest catalog at the target.
    pub(super) fn are_certain(&self) -> bool {
        let is_exact = self.at.revision == self.stop.revision && !matches!(self.stop.target, Target::Time(_));
        // Other files can make up for the changes of a lost file, but perhaps not for its catalog.
        let is_same = |digest: &Option<u64>| digest.is_none() || *digest == self.users.digest;
        self.users != Users::UNKNOWN && (is_exact || self.vouched.iter().any(is_same))
    }
}

/// Whether both admit the same callers to the same keys.
pub(super) fn protect_alike(one: &BackupCatalog, other: &BackupCatalog) -> bool {
    let is_open = !one.auth_enabled && one.clients.is_empty();
    (one.auth_enabled, &one.clients) == (other.auth_enabled, &other.clients)
        && (is_open || (&one.users, &one.roles) == (&other.users, &other.roles))
}
