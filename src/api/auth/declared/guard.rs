//! Refuses changes of users and roles that a member would undo, because its settings declare the opposite.
//!
//! Only the members that answer count, so that access can be revoked while a member is down.

use aspen_access::declared::Declared;
use aspen_model::auth_change::Change;
use aspen_model::messages::authpb::Permission;
use aspen_model::messages::authpb::permission::Type;
use aspen_model::{KeyRange, NodeId};
use serde_json::json;
use tonic::Status;

use super::salt::digest;
use crate::ApiState;

/// One thing that a node's settings declare, and that the node restores if it is missing.
enum Item<'a> {
    Auth,
    User(&'a str),
    /// The user's password comes from a file. The item says nothing about the password itself.
    Password(&'a str),
    Role(&'a str),
    Grant {
        user: &'a str,
        role: &'a str,
    },
    Read(&'a str, KeyRange),
    Write(&'a str, KeyRange),
}

impl Item<'_> {
    /// Returns the digest by which a member's report shows that it declares this item. It must stay stable.
    fn digest(&self) -> u32 {
        let content = match self {
            Self::Auth => json!(["auth"]),
            Self::User(user) => json!(["user", user]),
            Self::Password(user) => json!(["password", user]),
            Self::Role(role) => json!(["role", role]),
            Self::Grant { user, role } => json!(["grant", user, role]),
            Self::Read(role, keys) => json!(["read", role, keys.key[..], keys.range_end[..]]),
            Self::Write(role, keys) => json!(["write", role, keys.key[..], keys.range_end[..]]),
        };
        digest(content.to_string().as_bytes())
    }

    fn refusal(&self, node: &str) -> String {
        let (what, setting) = match self {
            Self::Password(user) => {
                return format!(
                    "node {node} declares the password of the user {user}, and would restore it. Change the user's `password_file` on every member, and reload them (`systemctl reload aspen`). If a member is down, then also set that same password through node {node}"
                );
            }
            Self::Auth => ("`auth_enabled`".to_owned(), "the settings"),
            Self::User(user) => (format!("the user {user}"), "`users`"),
            Self::Role(role) => (format!("the role {role}"), "`roles`"),
            Self::Grant { user, role } => (format!("the role {role} for the user {user}"), "`users`"),
            Self::Read(role, _) => (format!("read access to these keys for the role {role}"), "`roles`"),
            Self::Write(role, _) => (format!("write access to these keys for the role {role}"), "`roles`"),
        };
        format!(
            "node {node} declares {what}, and would undo this change. Remove it from {setting} on every member, reload them (`systemctl reload aspen`), and then try again"
        )
    }
}

/// Returns the digests of all items that a node's settings declare, for that node's report.
pub(super) fn digests(declared: &Declared) -> Vec<u32> {
    let mut items: Vec<_> = declared.names().map(|name| Item::User(name)).collect();
    items.extend(declared.enables_auth.then_some(Item::Auth));
    for (name, user) in &declared.users {
        items.extend(user.password.is_some().then_some(Item::Password(name)));
        items.extend(user.roles.iter().map(|role| Item::Grant { user: name, role }));
    }
    for (name, role) in &declared.roles {
        items.push(Item::Role(name));
        items.extend(role.read.iter().map(|prefix| Item::Read(name, KeyRange::prefix(prefix))));
        items.extend(role.write.iter().map(|prefix| Item::Write(name, KeyRange::prefix(prefix))));
    }
    items.iter().map(Item::digest).collect()
}

fn removed_by(change: &Change) -> Vec<Item<'_>> {
    match change {
        Change::Disable(_) => vec![Item::Auth],
        Change::DeleteUser(delete) => vec![Item::User(&delete.name)],
        Change::DeleteRole(delete) => vec![Item::Role(&delete.role)],
        Change::RevokeRole(revoke) => vec![Item::Grant { user: &revoke.name, role: &revoke.role }],
        Change::RevokePermission(revoke) => {
            let (key, range_end) = (revoke.key.clone(), revoke.range_end.clone());
            let keys = Permission { key, range_end, ..Permission::default() }.range();
            vec![Item::Read(&revoke.role, keys.clone()), Item::Write(&revoke.role, keys)]
        }
        // A grant replaces the role's permission for the same keys, so it can also take access away.
        Change::GrantPermission(grant) => match grant.perm.as_ref().map(|it| (it.perm_type(), it.range())) {
            Some((Type::Read, keys)) => vec![Item::Write(&grant.name, keys)],
            Some((Type::Write, keys)) => vec![Item::Read(&grant.name, keys)],
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

/// Refuses `change` if it removes something that a running member declares. A change holds only the hash of a
/// new password, so [`ensure_password_lasts`] checks that.
pub(crate) async fn ensure_change_lasts(api: &ApiState, change: &Change) -> Result<(), Status> {
    ensure_undeclared(api, &removed_by(change)).await
}

/// Refuses a new password for a user whose password a running member declares. The password in this node's
/// own settings is accepted, because no member replaces a password that another one declares.
pub(crate) async fn ensure_password_lasts(api: &ApiState, user: &str, password: &str) -> Result<(), Status> {
    let declared = api.access.declared();
    let own = declared.users.get(user).and_then(|user| user.password.as_ref());
    // BLAKE3's hashes are compared in constant time.
    if own.is_some_and(|own| blake3::hash(own.expose().as_bytes()) == blake3::hash(password.as_bytes())) {
        return Ok(());
    }
    ensure_undeclared(api, &[Item::Password(user)]).await
}

async fn ensure_undeclared(api: &ApiState, items: &[Item<'_>]) -> Result<(), Status> {
    let Some(services) = api.service.as_ref().filter(|_| !items.is_empty()) else { return Ok(()) };
    let check = |node_id: NodeId, digests: Vec<u32>| {
        let Some(item) = items.iter().find(|item| digests.contains(&item.digest())) else { return Ok(()) };
        let node = node_id.named(services.replica.name_of(node_id).as_deref());
        Err(Status::failed_precondition(item.refusal(&node)))
    };
    // This node's own report lags behind its settings for a moment after a start or a reload.
    let own = api.cluster.status().node_id;
    check(own, digests(&api.access.declared()))?;
    for view in api.agents.overview().await.into_iter().filter(|view| view.node_id != own) {
        let users = view.report.and_then(|report| report.vitals.declaration?.users);
        check(view.node_id, Vec::from_iter(users.unwrap_or_default().entries))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_those_that_other_releases_report() {
        for (item, content) in [
            (Item::Auth, r#"["auth"]"#),
            (Item::User("u"), r#"["user","u"]"#),
            (Item::Password("u"), r#"["password","u"]"#),
            (Item::Role("r"), r#"["role","r"]"#),
            (Item::Grant { user: "u", role: "r" }, r#"["grant","u","r"]"#),
            (Item::Read("r", KeyRange::prefix("a")), r#"["read","r",[97],[98]]"#),
            (Item::Write("r", KeyRange::prefix("")), r#"["write","r",[0],[0]]"#),
        ] {
            assert_eq!(item.digest(), digest(content.as_bytes()), "{content}");
        }
    }
}
