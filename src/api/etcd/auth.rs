//! Handlers of etcd's Auth service: logging in, and reading and changing users and roles.
//!
//! # Invariants
//! No plain password is stored or logged. Only its hash enters the Raft log.

use aspen_model::auth_change::Change;
use aspen_model::messages::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse, AuthRoleGetRequest,
    AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse,
    AuthRoleListRequest, AuthRoleListResponse, AuthRoleRevokePermissionRequest,
    AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse, AuthUserAddRequest,
    AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
};
use aspen_model::request::Op;
use aspen_model::{AuthChange, AuthEnabling, AuthError, AuthNoun, KvError, ROOT};
use tonic::Status;

use super::{Caller, Etcd};
use crate::auth::authenticate::Who;
use crate::auth::declared::guard;
use crate::auth::{password, user_token};
use crate::middleware;
use crate::refusal::Refusal;
use aspen_access::declared::PASSWORD_MAX_BYTES;
use aspen_access::looks_like_client_token;

impl Etcd {
    /// Writes a change of users or roles on behalf of `caller`, an administrator, and records it in the audit
    /// log. Returns the revision for the response header.
    async fn change(&self, caller: &Caller, change: Change) -> Result<i64, Refusal> {
        guard::ensure_change_lasts(&self.api, &change).await?;
        let (action, detail) = crate::auth::audit::describe(&change);
        let written = self.write(caller, Op::Auth(AuthChange::new(change)));
        Ok(self.audit(caller).run(action, &detail, written).await?.revision)
    }
}

/// Hashes a new password. Clients may not send a hash of their own, because it could be a weak one.
async fn hash(etcd: &Etcd, password: String, hashed: &str) -> Result<String, Refusal> {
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
    Ok(password::hash(password, etcd.service()?.replica.reader().cluster_version()?).await?)
}

pub(super) async fn authenticate(
    etcd: Etcd,
    caller: Caller,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Refusal> {
    let token = log_in(&etcd, &caller, request).await?;
    caller.credentials().connection.note_authenticated();
    Ok(AuthenticateResponse { header: etcd.header_now()?, token })
}

/// Checks a user's name and password, and returns a token for later requests.
async fn log_in(
    etcd: &Etcd,
    caller: &Caller,
    AuthenticateRequest { name, password }: AuthenticateRequest,
) -> Result<String, Refusal> {
    // Accept the node's token as the password of `root`, and a client's token as the password for that
    // client's name. The token is returned unchanged. This serves programs that can send only a name and a
    // password.
    let access = &etcd.api.access;
    let token = password.as_bytes();
    middleware::refresh_for_unknown_client(etcd, token).await;
    if name == ROOT && access.is_node_token(token)
        || access.client_with_token(token).is_some_and(|client| client.name == name)
    {
        return Ok(password);
    }
    if looks_like_client_token(token) {
        return Err(AuthError::BadPassword.into());
    }
    let reader = etcd.service()?.replica.reader();
    if !reader.auth_mark().is_enabled {
        etcd.refresh_auth().await?;
    }
    if !reader.auth_mark().is_enabled {
        return Err(AuthError::NotEnabled.into());
    }
    if password.len() > PASSWORD_MAX_BYTES {
        return Err(AuthError::BadPassword.into());
    }
    if reader.auth().user(&name)?.is_none() {
        // The user may have been added through another member a moment ago.
        etcd.refresh_auth().await?;
    }
    // Read the user only after waiting for the login's turn, because the password may change during the wait.
    let turn = etcd.login_queue.turn(caller.credentials()).await?;
    let view = reader.auth();
    let user = view.user(&name)?;
    // Log the name only if such a user exists. An unknown name may be a password that was typed into the
    // wrong field.
    user.clone().map_or(Who::Anyone, Who::User).note_in(caller.trace());
    let version = reader.cluster_version()?;
    let is_right = etcd.verified_passwords.verify(turn, user.as_ref(), password, version).await?;
    let (Some(user), true) = (user, is_right) else { return Err(AuthError::BadPassword.into()) };
    let key = view.token_key()?;
    let key = key.ok_or(AuthError::NotEnabled)?;
    Ok(user_token::issue(&key, &user, reader.clock().now_ms()))
}

pub(super) async fn enable(
    etcd: Etcd,
    caller: Caller,
    _: AuthEnableRequest,
) -> Result<AuthEnableResponse, Refusal> {
    let token_key = rand::random::<[u8; 32]>().to_vec().into();
    let revision = etcd.change(&caller, Change::Enable(AuthEnabling { token_key })).await?;
    Ok(AuthEnableResponse { header: etcd.header(revision)? })
}

pub(super) async fn status(
    etcd: Etcd,
    _: Caller,
    _: AuthStatusRequest,
) -> Result<AuthStatusResponse, Refusal> {
    etcd.refresh_auth().await?;
    let mark = etcd.service()?.replica.reader().auth_mark();
    // etcd's auth revision starts at 1, and Aspen's at 0.
    let auth_revision = mark.revision + 1;
    Ok(AuthStatusResponse { header: etcd.header_now()?, enabled: mark.is_enabled, auth_revision })
}

pub(super) async fn add_user(
    etcd: Etcd,
    caller: Caller,
    mut request: AuthUserAddRequest,
) -> Result<AuthUserAddResponse, Refusal> {
    let password = std::mem::take(&mut request.password);
    if !request.options.is_some_and(|options| options.no_password) {
        request.hashed_password = hash(&etcd, password, &request.hashed_password).await?;
    }
    let revision = etcd.change(&caller, Change::AddUser(request)).await?;
    Ok(AuthUserAddResponse { header: etcd.header(revision)? })
}

pub(super) async fn change_password(
    etcd: Etcd,
    caller: Caller,
    mut request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Refusal> {
    let password = std::mem::take(&mut request.password);
    request.hashed_password = hash(&etcd, password.clone(), &request.hashed_password).await?;
    // Check the password after hashing it, so that guessing a declared password is as slow here as in a
    // login.
    guard::ensure_password_lasts(&etcd.api, &request.name, &password).await?;
    let revision = etcd.change(&caller, Change::ChangePassword(request)).await?;
    Ok(AuthUserChangePasswordResponse { header: etcd.header(revision)? })
}

pub(super) async fn grant_permission(
    etcd: Etcd,
    caller: Caller,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Refusal> {
    let is_empty = request.perm.as_ref().is_some_and(|permission| permission.range().is_empty());
    match etcd.change(&caller, Change::GrantPermission(request)).await {
        Ok(revision) => Ok(AuthRoleGrantPermissionResponse { header: etcd.header(revision)? }),
        // The write was refused because the permission's key range is empty, such as from `b` to `a`. Return
        // etcd's exact error text, because clients compare it.
        Err(Refusal::Kv(KvError::BadRequest { .. })) if is_empty => {
            Err(Status::invalid_argument("etcdserver: invalid auth management").into())
        }
        Err(refusal) => Err(refusal),
    }
}

/// Defines the handlers that need no logic of their own: each wraps its request in a `Change` and writes it.
macro_rules! changes {
    ($($method:ident: $request:ident => $change:ident -> $response:ident;)*) => {$(
        pub(super) async fn $method(etcd: Etcd, caller: Caller, request: $request) -> Result<$response, Refusal> {
            let revision = etcd.change(&caller, Change::$change(request)).await?;
            Ok($response { header: etcd.header(revision)? })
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

pub(super) async fn get_user(
    etcd: Etcd,
    caller: Caller,
    AuthUserGetRequest { name }: AuthUserGetRequest,
) -> Result<AuthUserGetResponse, Refusal> {
    if caller.user().is_none_or(|user| *user.name != *name.as_bytes()) {
        caller.ensure_root()?;
    }
    etcd.refresh_auth().await?;
    etcd.ensure_current(&caller)?;
    let user = etcd.service()?.replica.reader().auth().user(&name)?;
    let missing = || AuthError::NotFound { what: AuthNoun::User, name: name.clone() };
    Ok(AuthUserGetResponse { header: etcd.header_now()?, roles: user.ok_or_else(missing)?.roles })
}

pub(super) async fn get_role(
    etcd: Etcd,
    caller: Caller,
    AuthRoleGetRequest { role: name }: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse, Refusal> {
    if caller.user().is_none_or(|user| !user.roles.contains(&name)) {
        caller.ensure_root()?;
    }
    etcd.refresh_auth().await?;
    etcd.ensure_current(&caller)?;
    let role = etcd.service()?.replica.reader().auth().role(&name)?;
    let missing = || AuthError::NotFound { what: AuthNoun::Role, name: name.clone() };
    Ok(AuthRoleGetResponse { header: etcd.header_now()?, perm: role.ok_or_else(missing)?.key_permission })
}

pub(super) async fn list_users(
    etcd: Etcd,
    _: Caller,
    _: AuthUserListRequest,
) -> Result<AuthUserListResponse, Refusal> {
    etcd.refresh_auth().await?;
    let users = etcd.service()?.replica.reader().auth().users()?;
    Ok(AuthUserListResponse { header: etcd.header_now()?, users })
}

pub(super) async fn list_roles(
    etcd: Etcd,
    _: Caller,
    _: AuthRoleListRequest,
) -> Result<AuthRoleListResponse, Refusal> {
    etcd.refresh_auth().await?;
    let roles = etcd.service()?.replica.reader().auth().roles()?;
    Ok(AuthRoleListResponse { header: etcd.header_now()?, roles })
}
