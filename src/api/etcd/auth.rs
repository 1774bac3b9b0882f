//! Handlers of etcd's Auth service: listing and changing users and roles.
//!
//! # Invariants
//! No plain password is stored or logged. Only its hash enters the Raft log.

use aspen_model::auth_change::Change;
use aspen_model::messages::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse,
    AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse,
};
use aspen_model::{AuthEnabling, KvError};
use tonic::Status;

use super::{Caller, Node};
use crate::auth::declared::guard;
use crate::auth::password;
use crate::error::ApiError;
use aspen_access::declared::PASSWORD_MAX_BYTES;

impl Node {
    /// Writes a change of users or roles on behalf of `caller`, an administrator, and records it in the audit
    /// log. Returns the revision for the response header.
    async fn change(&self, caller: &Caller, change: Change) -> Result<i64, ApiError> {
        guard::ensure_change_lasts(&self.api, &change).await?;
        Ok(self.change_access(caller, change).await?.revision)
    }
}

/// Hashes a new password. Clients may not send a hash of their own, because it could be a weak one.
async fn hash(node: &Node, password: String, hashed: &str) -> Result<String, ApiError> {
    if !hashed.is_empty() {
        return Err(
            Status::invalid_argument("hashed passwords are not supported: send the plain password").into()
        );
    }
    if password.len() > PASSWORD_MAX_BYTES {
        return Err(Status::invalid_argument(format!(
            "the password is longer than {PASSWORD_MAX_BYTES} bytes"
        ))
        .into());
    }
    Ok(password::hash(password, node.service()?.replica.reader().cluster_version()?).await?)
}

pub(super) async fn enable(
    node: Node,
    caller: Caller,
    _: AuthEnableRequest,
) -> Result<AuthEnableResponse, ApiError> {
    let token_key = rand::random::<[u8; 32]>().to_vec().into();
    let revision = node.change(&caller, Change::Enable(AuthEnabling { token_key })).await?;
    Ok(AuthEnableResponse { header: node.header(revision)? })
}

pub(super) async fn status(
    node: Node,
    _: Caller,
    _: AuthStatusRequest,
) -> Result<AuthStatusResponse, ApiError> {
    node.refresh_auth().await?;
    let mark = node.service()?.replica.reader().auth_mark();
    // etcd's auth revision starts at 1, and Aspen's at 0.
    let auth_revision = mark.revision + 1;
    Ok(AuthStatusResponse { header: node.header_now()?, enabled: mark.is_enabled, auth_revision })
}

pub(super) async fn add_user(
    node: Node,
    caller: Caller,
    mut request: AuthUserAddRequest,
) -> Result<AuthUserAddResponse, ApiError> {
    let password = std::mem::take(&mut request.password);
    if !request.options.is_some_and(|options| options.no_password) {
        request.hashed_password = hash(&node, password, &request.hashed_password).await?;
    }
    let revision = node.change(&caller, Change::AddUser(request)).await?;
    Ok(AuthUserAddResponse { header: node.header(revision)? })
}

pub(super) async fn change_password(
    node: Node,
    caller: Caller,
    mut request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, ApiError> {
    let password = std::mem::take(&mut request.password);
    request.hashed_password = hash(&node, password.clone(), &request.hashed_password).await?;
    // Check the password after hashing it, so that guessing a declared password is as slow here as in a
    // login.
    guard::ensure_password_lasts(&node.api, &request.name, &password).await?;
    let revision = node.change(&caller, Change::ChangePassword(request)).await?;
    Ok(AuthUserChangePasswordResponse { header: node.header(revision)? })
}

pub(super) async fn grant_permission(
    node: Node,
    caller: Caller,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, ApiError> {
    let is_empty = request.perm.as_ref().is_some_and(|permission| permission.range().is_empty());
    match node.change(&caller, Change::GrantPermission(request)).await {
        Ok(revision) => Ok(AuthRoleGrantPermissionResponse { header: node.header(revision)? }),
        // The write was refused because the permission's key range is empty, such as from `b` to `a`. Return
        // etcd's exact error text, because clients compare it.
        Err(ApiError::Kv(KvError::BadRequest { .. })) if is_empty => {
            Err(Status::invalid_argument("etcdserver: invalid auth management").into())
        }
        Err(refusal) => Err(refusal),
    }
}

/// Defines the handlers that need no logic of their own: each wraps its request in a `Change` and writes it.
macro_rules! changes {
    ($($method:ident: $request:ident => $change:ident -> $response:ident;)*) => {$(
        pub(super) async fn $method(node: Node, caller: Caller, request: $request) -> Result<$response, ApiError> {
            let revision = node.change(&caller, Change::$change(request)).await?;
            Ok($response { header: node.header(revision)? })
        }
    )*};
}

changes! {
    disable: AuthDisableRequest => Disable -> AuthDisableResponse;
    delete_user: AuthUserDeleteRequest => DeleteUser -> AuthUserDeleteResponse;
    grant_role: AuthUserGrantRoleRequest => GrantRole -> AuthUserGrantRoleResponse;
    revoke_role: AuthUserRevokeRoleRequest => RevokeRole -> AuthUserRevokeRoleResponse;
    add_role: AuthRoleAddRequest => AddRole -> AuthRoleAddResponse;
    delete_role: AuthRoleDeleteRequest => DeleteRole -> AuthRoleDeleteResponse;
    revoke_permission: AuthRoleRevokePermissionRequest => RevokePermission -> AuthRoleRevokePermissionResponse;
}

pub(super) async fn list_users(
    node: Node,
    _: Caller,
    _: AuthUserListRequest,
) -> Result<AuthUserListResponse, ApiError> {
    node.refresh_auth().await?;
    let users = node.service()?.replica.reader().auth().users()?;
    Ok(AuthUserListResponse { header: node.header_now()?, users })
}

pub(super) async fn list_roles(
    node: Node,
    _: Caller,
    _: AuthRoleListRequest,
) -> Result<AuthRoleListResponse, ApiError> {
    node.refresh_auth().await?;
    let roles = node.service()?.replica.reader().auth().roles()?;
    Ok(AuthRoleListResponse { header: node.header_now()?, roles })
}
