//! Reads the users and roles of the source. Its API gives no password, not even as a hash.

use aspen_model::BackupCatalog;
use aspen_model::json::RestoreReportForm;
use aspen_model::messages::authpb::permission::Type;
use aspen_model::messages::authpb::{Permission, Role, User};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use super::source::{Old, bytes};
use crate::catalog;
use crate::error::CliError;
use crate::output::Terminal;

/// The answers about users and roles; each has one of these fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Answer {
    users: Vec<String>,
    roles: Vec<String>,
    perm: Vec<OldPermission>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OldPermission {
    /// Absent for READ.
    #[serde(rename = "permType")]
    kind: Option<String>,
    #[serde(deserialize_with = "bytes")]
    key: Bytes,
    #[serde(deserialize_with = "bytes")]
    range_end: Bytes,
}

pub(super) struct Users {
    /// The users and roles, or why they cannot be copied.
    found: Result<BackupCatalog, CliError>,
    is_auth_enabled: bool,
}

impl Users {
    pub(super) async fn read(old: &Old) -> Self {
        Self { found: read(old).await, is_auth_enabled: old.is_logged_in() }
    }

    /// What is copied. Authentication stays off: without passwords it would lock everybody out.
    pub(super) fn catalog(&self) -> BackupCatalog {
        self.found.as_ref().cloned().unwrap_or_default()
    }

    /// Says what was copied, and what is left to the operator.
    pub(super) fn explain(&self, terminal: &mut Terminal<'_>, report: &RestoreReportForm) {
        if let Err(error) = &self.found {
            terminal.note(&format!("warning: users and roles were not copied: {error}"));
        }
        catalog::note_users(terminal, report);
        if report.added_users > 0 {
            terminal.note("passwords were not copied, because etcd does not give them out. Set each one with `etcdctl user passwd NAME`, or move with `etcdctl snapshot save` and `aspen restore`, which keeps them");
        }
        if self.is_auth_enabled && !report.auth_enabled {
            terminal.note("warning: authentication is enabled in the source but disabled here, so no user is needed to read the keys. When the import has ended, set the password of root and run `etcdctl auth enable`");
        }
    }
}

async fn read(old: &Old) -> Result<BackupCatalog, CliError> {
    let mut found = BackupCatalog::default();
    for name in old.ask::<Answer>("auth/user/list", json!({})).await?.users {
        let Answer { roles, .. } = old.ask("auth/user/get", json!({ "name": name })).await?;
        found.users.push(User { name: name.into(), roles, ..User::default() });
    }
    for name in old.ask::<Answer>("auth/role/list", json!({})).await?.roles {
        let Answer { perm, .. } = old.ask("auth/role/get", json!({ "role": name })).await?;
        let mut key_permission: Vec<_> =
            perm.into_iter().map(|found| permission(old, found)).collect::<Result<_, _>>()?;
        // These grant nothing in etcd. Aspen would take an empty key for the least one, and refuse an empty range.
        key_permission.retain(|permission| !permission.key.is_empty() && !permission.range().is_empty());
        found.roles.push(Role { name: name.into(), key_permission });
    }
    found.validate().map_err(|reason| old.failed(reason))?;
    Ok(found)
}

fn permission(
    old: &Old,
    OldPermission { kind, key, range_end }: OldPermission,
) -> Result<Permission, CliError> {
    let kind = kind.as_deref().map_or(Some(Type::Read), Type::from_str_name);
    let kind = kind.ok_or_else(|| old.failed("a role has a permission of an unknown type"))?;
    Ok(Permission { perm_type: kind.into(), key, range_end })
}
