//! Users and roles: who may read and write which keys.

use super::auth_change::Change;
use super::messages::authpb::Permission;
use super::messages::authpb::permission::Type;
use super::{AuthChange, KeyRange, KvError};
use crate::auth_error::{AuthError, AuthNoun};
use crate::error::bad;

/// The name of the superuser, and also of the role that may do everything. Administering users and roles
/// requires this role, and authentication can be enabled only if the user `root` has it.
pub const ROOT: &str = "root";

/// Longest name of a user or a role.
const NAME_MAX_BYTES: usize = 256;

/// The maximum length of a user's password hash.
pub(crate) const SECRET_MAX_BYTES: usize = 512;

impl AuthChange {
    /// Wraps `change`, a change to users, roles or clients, in an `AuthChange`.
    pub fn new(change: Change) -> Self {
        Self { change: Some(change) }
    }

    pub(super) fn validate(&self) -> Result<(), KvError> {
        let (user, role) = (AuthNoun::User, AuthNoun::Role);
        let change = self
            .change
            .as_ref()
            .ok_or_else(|| bad("the authentication request contains no change".to_owned()))?;
        match change {
            Change::Enable(enabling) => {
                let is_key = enabling.token_key.len() == 32;
                is_key.ok_or_else(|| {
                    bad("the request to enable authentication has no valid token key".to_owned())
                })
            }
            Change::Disable(_) => Ok(()),
            Change::AddClient(client) => client.validate(),
            Change::RevokeClient(revoke) => name(AuthNoun::Client, &revoke.name),
            Change::RedeemClientTicket(redeem) => {
                let is_complete = redeem.ticket_hash.len() == 32 && redeem.public_key.len() == 32;
                is_complete.ok_or_else(|| bad("the client ticket or the public key is missing".to_owned()))
            }
            Change::AddUser(add) => {
                let has_none = add.options.is_some_and(|options| options.no_password);
                name(user, &add.name)?;
                secret(&add.password, &add.hashed_password, has_none)
            }
            Change::ChangePassword(change) => {
                name(user, &change.name)?;
                secret(&change.password, &change.hashed_password, false)
            }
            Change::DeleteUser(delete) => name(user, &delete.name),
            Change::GrantRole(grant) => name(user, &grant.user).and_then(|()| name(role, &grant.role)),
            Change::RevokeRole(revoke) => name(user, &revoke.name).and_then(|()| name(role, &revoke.role)),
            Change::AddRole(add) => name(role, &add.name),
            Change::DeleteRole(delete) => name(role, &delete.role),
            Change::GrantPermission(grant) => {
                name(role, &grant.name)?;
                let permission = grant.perm.as_ref().ok_or(AuthError::NoPermission)?;
                Type::try_from(permission.perm_type)
                    .map_err(|_| bad("unknown permission type".to_owned()))?;
                if permission.range().is_empty() {
                    return Err(bad(
                        "the permission's range end must be greater than its start key".to_owned()
                    ));
                }
                permission.range().validate()
            }
            Change::RevokePermission(revoke) => name(role, &revoke.role),
        }
    }
}

pub(crate) fn name(what: AuthNoun, name: &str) -> Result<(), KvError> {
    if name.is_empty() {
        return Err(AuthError::NoName { what }.into());
    }
    let is_short = name.len() <= NAME_MAX_BYTES;
    is_short.ok_or_else(|| bad(format!("the {what} name is longer than {NAME_MAX_BYTES} bytes")))
}

/// Checks that a request to add a user or change a password holds only a password hash, because a plaintext
/// password must not reach the Raft log. `hash` must be empty exactly if the user has no password
/// (`has_none`).
fn secret(password: &str, hash: &str, has_none: bool) -> Result<(), KvError> {
    if !password.is_empty() || hash.len() > SECRET_MAX_BYTES || hash.is_empty() != has_none {
        return Err(bad("the password is not hashed".to_owned()));
    }
    Ok(())
}

impl Permission {
    /// The range of keys that the permission covers. An empty start key is read as the lowest possible key,
    /// because etcd's tools send it to mean all keys.
    pub fn range(&self) -> KeyRange {
        let key = if self.key.is_empty() { bytes::Bytes::from_static(b"\0") } else { self.key.clone() };
        KeyRange { key, range_end: self.range_end.clone() }
    }
}
