//! Decides what a member revokes because the settings have taken it out.
//!
//! # Invariants
//!
//! - Only an item in the cluster's record is revoked. A deleted user or role takes all its grants with it.
//! - Nothing is revoked unless every member has answered that it declares the same items as this node. A
//!   member without settings may have lost them, so declaring nothing is never such an answer.

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::NodeId;
use aspen_model::auth_change::Change;
use aspen_model::messages::authpb::Permission;
use aspen_model::messages::authpb::permission::Type;
use aspen_model::messages::etcdserverpb::{
    AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
    AuthUserDeleteRequest, AuthUserRevokeRoleRequest,
};
use aspen_model::status::MemberView;
use aspen_store::mvcc::declared::Item;

use super::{Declared, Stored};

/// What a poll has shown about a member's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The member has not answered.
    Down,
    /// The member declares no users and no roles.
    Nothing,
    /// The member's [`Declared::digest`].
    Digest(String),
}

/// The answers of all members to one poll, including learners and this node.
pub type Answers = BTreeMap<NodeId, Answer>;

/// Extracts the answers from the result of polling all members.
pub fn answers(views: &[MemberView]) -> Answers {
    let answer = |view: &MemberView| {
        let Some(report) = &view.report else { return Answer::Down };
        let digest = report.vitals.declaration.as_ref().and_then(|it| it.users_digest.clone());
        digest.map_or(Answer::Nothing, Answer::Digest)
    };
    views.iter().map(|view| (view.node_id, answer(view))).collect()
}

/// The recorded items that `declared` lacks.
pub fn taken_out(declared: &Declared, stored: &Stored) -> BTreeSet<Item> {
    &stored.recorded - &declared.items()
}

/// The members that have not answered that they declare the same as `declared`.
pub fn blockers(declared: &Declared, answers: &Answers) -> Answers {
    let alike = declared.digest().map(Answer::Digest);
    let mut blockers = answers.clone();
    blockers.retain(|_, answer| Some(&*answer) != alike.as_ref());
    blockers
}

/// Returns the changes with which the member `own` revokes what was taken out. They are valid only at the
/// auth revision of `stored`, and only if `answers` were requested after `stored` was read.
pub fn changes(own: NodeId, declared: &Declared, stored: &Stored, answers: &Answers) -> Vec<Change> {
    let is_proven = answers.contains_key(&own) && blockers(declared, answers).is_empty();
    if is_proven { removals(stored, &taken_out(declared, stored)) } else { Vec::new() }
}

/// The grants and permissions of the declared users and roles that are neither declared nor recorded. They
/// are older than the record, or come from a restore or a command, so no member revokes them.
pub fn excess(declared: &Declared, stored: &Stored) -> BTreeSet<Item> {
    let items = declared.items();
    let mut excess = &(&stored.items() - &items) - &stored.recorded;
    excess.retain(|item| match item {
        Item::User(_) | Item::Role(_) => false,
        Item::Grant { user, .. } => items.contains(&Item::User(user.clone())),
        Item::Read(keys) | Item::Write(keys) => declared.roles.contains_key(&keys.role),
    });
    excess
}

/// Returns the changes that remove `items`, in the order in which they must be applied.
pub(super) fn removals(stored: &Stored, items: &BTreeSet<Item>) -> Vec<Change> {
    let mut changes = Vec::new();
    for (name, user) in &stored.users {
        if items.contains(&Item::User(name.clone())) {
            changes.push(Change::DeleteUser(AuthUserDeleteRequest { name: name.clone() }));
            continue;
        }
        for role in user.roles.iter().filter(|role| items.contains(&Item::grant(name, role))) {
            changes.push(Change::RevokeRole(AuthUserRevokeRoleRequest {
                name: name.clone(),
                role: role.clone(),
            }));
        }
    }
    for (name, role) in &stored.roles {
        if items.contains(&Item::Role(name.clone())) {
            changes.push(Change::DeleteRole(AuthRoleDeleteRequest { role: name.clone() }));
        } else {
            changes.extend(role.key_permission.iter().filter_map(|it| narrowed(name, it, items)));
        }
    }
    changes
}

/// Returns the change that takes `items` out of one permission of `role`, if it has any of them.
fn narrowed(role: &str, permission: &Permission, items: &BTreeSet<Item>) -> Option<Change> {
    let parts = Item::of_permission(role, permission);
    if !parts.iter().any(|part| items.contains(part)) {
        return None;
    }
    let Permission { key, range_end, .. } = permission.clone();
    let Some(kept) = parts.iter().find(|part| !items.contains(*part)) else {
        let revoke = AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        return Some(Change::RevokePermission(revoke));
    };
    let access = if matches!(kept, Item::Read(_)) { Type::Read } else { Type::Write };
    let perm = Some(Permission { perm_type: access.into(), key, range_end });
    Some(Change::GrantPermission(AuthRoleGrantPermissionRequest { name: role.to_owned(), perm }))
}
