//! Reads the users and roles of the source etcd. etcd's API returns no passwords, not even their hashes.

use aspen_model::BackupCatalog;
use aspen_model::json::RestoreReportForm;
use aspen_model::messages::authpb::permission::Type;
use aspen_model::messages::authpb::{Role, User};
use aspen_model::messages::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse, AuthUserGetRequest,
    AuthUserGetResponse, AuthUserListRequest, AuthUserListResponse,
};

use super::source::SourceStore;
use crate::Error;
use crate::progress::Notes;
use crate::restore::{Users, catalog};

pub(super) struct SourceUsers {
    /// The source's users and roles, for the restore. This catalog leaves authentication disabled, because
    /// the copied users have no passwords and could not log in.
    pub(super) catalog: BackupCatalog,
    is_auth_enabled: bool,
}

impl SourceUsers {
    pub(super) async fn read(source: &SourceStore<'_>, choice: Option<Users>) -> Result<Self, Error> {
        let catalog = match choice {
            Some(Users::Skip) => BackupCatalog::default(),
            Some(Users::Add) | None => source.optional(read(source).await)?.map_err(|error| {
                Error::refused(
                    "bad_input",
                    format!("the source's users and roles cannot be read, so nothing was imported: {error}"),
                    "log in to the source with --source-user root, or add --users skip to leave them out",
                )
            })?,
        };
        Ok(Self { catalog, is_auth_enabled: source.is_auth_enabled().await })
    }

    /// Reports how many of the source's users and roles were copied, and which were skipped. Also reports
    /// what the operator must still do: set passwords and enable authentication.
    pub(super) fn explain(&self, notes: Notes<'_>, report: &RestoreReportForm) {
        catalog::note_users(notes, report);
        if report.added_users > 0 {
            notes(
                "passwords were not copied, because etcd does not give them out. Set each one with `aspen user passwd NAME`, or move with `etcdctl snapshot save` and `aspen restore`, which keeps them",
            );
        }
        if self.is_auth_enabled && !report.auth_enabled {
            notes(
                "warning: authentication is enabled in the source but disabled here, so no user is needed to read the keys. When the import has ended, set the password of root and run `aspen auth enable`",
            );
        }
    }
}

async fn read(source: &SourceStore<'_>) -> Result<BackupCatalog, Error> {
    let mut found = BackupCatalog::default();
    let AuthUserListResponse { users, .. } = source.ask("Auth/UserList", &AuthUserListRequest {}).await?;
    for name in users {
        let AuthUserGetResponse { roles, .. } =
            source.ask("Auth/UserGet", &AuthUserGetRequest { name: name.clone() }).await?;
        found.users.push(User { name: name.into(), roles, ..User::default() });
    }
    let AuthRoleListResponse { roles, .. } = source.ask("Auth/RoleList", &AuthRoleListRequest {}).await?;
    for name in roles {
        let AuthRoleGetResponse { perm: mut key_permission, .. } =
            source.ask("Auth/RoleGet", &AuthRoleGetRequest { role: name.clone() }).await?;
        if key_permission.iter().any(|permission| Type::try_from(permission.perm_type).is_err()) {
            return Err(source.failed("a role has a permission of an unknown type"));
        }
        // Drop permissions with an empty key or an empty range, which grant nothing in etcd. Aspen would read
        // an empty key as the smallest key, and would refuse an empty range.
        key_permission.retain(|permission| !permission.key.is_empty() && !permission.range().is_empty());
        found.roles.push(Role { name: name.into(), key_permission });
    }
    found.validate().map_err(|reason| source.failed(reason))?;
    Ok(found)
}
