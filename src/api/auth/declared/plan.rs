//! Plans the changes that make the cluster's users and roles match this node's settings. The plan is a pure
//! function of the settings, the stored users and roles, and the other members' reports.
//!
//! # Invariants
//! - Users, roles and permissions are only added. If members declare different ones, the cluster ends up with
//!   their union.
//! - A stored password is not replaced while another member is known to declare it. Nor is it replaced until
//!   this node knows that the member who set it has stopped declaring it.

use std::collections::{BTreeMap, BTreeSet};

use aspen_access::declared::{Declared, DeclaredRole};
use aspen_model::auth_change::Change;
use aspen_model::messages::authpb::permission::Type;
use aspen_model::messages::authpb::{Permission, Role, User, UserAddOptions};
use aspen_model::messages::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserGrantRoleRequest,
};
use aspen_model::{KeyRange, NodeId, ROOT};

use super::members::{Other, Others};
use super::passwords::{Known, Passwords};
use super::salt::Salt;

#[cfg(test)]
mod tests;

/// The stored state of those users and roles that this node's settings name.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) revision: u64,
    pub(super) is_enabled: bool,
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, Role>,
}

#[derive(Default)]
pub(super) struct Plan {
    /// The changes of users and roles to write, in the order in which they must be applied.
    pub(super) changes: Vec<Change>,
    /// Whether to turn authentication on after `changes` are written.
    pub(super) enables_auth: bool,
    /// The users whose declared passwords must be hashed before they can be stored.
    pub(super) to_hash: Vec<String>,
    /// The users whose stored passwords cannot be replaced yet, because another member may still declare
    /// those passwords. They are grouped by that member's ID and by its `Objection`.
    pub(super) waiting: BTreeMap<(NodeId, Objection), Vec<String>>,
    /// Roles that the settings give to a user, but that neither the settings declare nor the cluster stores.
    pub(super) missing_roles: BTreeSet<String>,
}

/// Why another member prevents this node from replacing a user's stored password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Objection {
    /// That member's settings declare the password that is currently stored.
    Holds,
    /// The member does not answer, and may still declare the stored password.
    Down,
    /// The member has not yet compared the stored password with the one that it declares.
    Verifying,
}

/// Plans the next changes. [`Passwords::observe`] must have been called with `declared` and the users of
/// `stored`.
pub(super) fn plan(declared: &Declared, stored: &Stored, passwords: &Passwords, others: &Others) -> Plan {
    let mut plan = Plan::default();
    for (name, role) in &declared.roles {
        plan.ensure_role(name, role, stored.roles.get(name));
    }
    for (name, user) in &declared.users {
        let existing = stored.users.get(name);
        let known = passwords.by_user.get(name);
        let hash = known.and_then(|known| plan.hash_to_store(name, known, stored.revision, others));
        match (existing, hash) {
            (Some(_), None) => {}
            (Some(_), Some(hashed_password)) => {
                plan.changes.push(Change::ChangePassword(AuthUserChangePasswordRequest {
                    name: name.clone(),
                    hashed_password,
                    ..Default::default()
                }));
            }
            (None, None) if known.is_some() => continue,
            (None, hash) => plan.changes.push(Change::AddUser(AuthUserAddRequest {
                name: name.clone(),
                options: Some(UserAddOptions { no_password: hash.is_none() }),
                hashed_password: hash.unwrap_or_default(),
                ..Default::default()
            })),
        }
        for role in user.roles.iter().filter(|role| existing.is_none_or(|user| !user.roles.contains(role))) {
            if role == ROOT || declared.roles.contains_key(role) || stored.roles.contains_key(role) {
                let grant = AuthUserGrantRoleRequest { user: name.clone(), role: role.clone() };
                plan.changes.push(Change::GrantRole(grant));
            } else {
                plan.missing_roles.insert(role.clone());
            }
        }
    }
    let lacks_root = declared.skipped.contains_key(ROOT) && !stored.users.contains_key(ROOT);
    // The node reports itself ready once authentication is on, so turn it on only when the declared users
    // will exist. Users without a usable password file do not delay this, unless `root` is one of them and
    // does not exist yet.
    plan.enables_auth = declared.enables_auth && !stored.is_enabled && plan.to_hash.is_empty() && !lacks_root;
    plan
}

impl Plan {
    pub(super) fn is_idle(&self) -> bool {
        self.changes.is_empty() && self.to_hash.is_empty() && !self.enables_auth
    }

    fn ensure_role(&mut self, name: &str, role: &DeclaredRole, existing: Option<&Role>) {
        if existing.is_none() {
            self.changes.push(Change::AddRole(AuthRoleAddRequest { name: name.to_owned() }));
        }
        for prefix in role.read.union(&role.write) {
            let range = KeyRange::prefix(prefix);
            let wanted = match (role.read.contains(prefix), role.write.contains(prefix)) {
                (true, true) => Type::Readwrite,
                (true, false) => Type::Read,
                (false, _) => Type::Write,
            };
            let granted = existing.and_then(|role| role.key_permission.iter().find(|it| it.range() == range));
            // A new grant replaces the role's existing grant for the same range, so it must include the
            // access that the role already has.
            let access = match granted.map(Permission::perm_type) {
                None => wanted,
                Some(granted) if granted == wanted || granted == Type::Readwrite => continue,
                Some(_) => Type::Readwrite,
            };
            let perm =
                Some(Permission { perm_type: access.into(), key: range.key, range_end: range.range_end });
            self.changes.push(Change::GrantPermission(AuthRoleGrantPermissionRequest {
                name: name.to_owned(),
                perm,
            }));
        }
    }

    /// Returns the new hash to store for the user `name`, if the stored password is known to differ from the
    /// declared one. If another member may still declare the stored password, adds the user to `waiting` and
    /// returns `None`. If the hash is not computed yet, adds the user to `to_hash` and returns `None`.
    fn hash_to_store(&mut self, name: &str, known: &Known, revision: u64, others: &Others) -> Option<String> {
        if known.matches != Some(false) {
            return None;
        }
        let salt = known.stored_salt();
        let objections: Vec<_> = others
            .iter()
            .filter_map(|(id, other)| Some((*id, objection(*id, other, salt?, revision)?)))
            .collect();
        for objection in &objections {
            self.waiting.entry(*objection).or_default().push(name.to_owned());
        }
        if !objections.is_empty() {
            return None;
        }
        if known.new_hash.is_none() {
            self.to_hash.push(name.to_owned());
        }
        known.new_hash.clone()
    }
}

fn objection(node_id: NodeId, other: &Other, stored: Salt, revision: u64) -> Option<Objection> {
    let report = other.report.as_ref()?;
    let stamp = stored.stamp();
    let (holds, is_unverified) = (report.held.contains(&stamp), report.unverified.contains(&stamp));
    let is_outdated = report.auth_revision < Some(revision);
    if !other.answers {
        (holds || is_unverified || is_outdated && stored.is_by(node_id)).then_some(Objection::Down)
    } else if holds {
        Some(Objection::Holds)
    } else {
        (is_unverified || is_outdated).then_some(Objection::Verifying)
    }
}
