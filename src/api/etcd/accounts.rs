//! Shows one user or one role. Administrators may see all of them, and other senders only their own.
//!
//! A client logs in like a user, and key browsers then ask for that user and its roles. So a client sees
//! itself as a user, and the permissions that it has beside its roles as the role `client:NAME`. Neither is
//! stored or listed.

use aspen_model::messages::authpb::Permission;
use aspen_model::messages::authpb::permission::Type;
use aspen_model::messages::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthUserGetRequest, AuthUserGetResponse,
};
use aspen_model::{AuthError, AuthNoun, Client, KeyRange, ROOT};
use aspen_store::mvcc::auth::{Access, AuthView};

use super::{Caller, Node};
use crate::error::ApiError;

pub(super) async fn get_user(
    node: Node,
    caller: Caller,
    AuthUserGetRequest { name }: AuthUserGetRequest,
) -> Result<AuthUserGetResponse, ApiError> {
    let client = caller.client().filter(|client| client.name == name);
    let is_own_user = caller.user().is_some_and(|user| *user.name == *name.as_bytes());
    let permitted = if is_own_user { Ok(()) } else { caller.ensure_root() };
    let sees_stored = permitted.is_ok();
    if client.is_none() {
        permitted?;
    }
    let view = current_view(&node, &caller).await?;
    // A client and a user can have the same name. Only an administrator then sees the user.
    let roles = match (view.user(&name)?.filter(|_| sees_stored), client) {
        (Some(user), _) => user.roles,
        (None, Some(client)) => roles_of(client, &view)?,
        (None, None) => return Err(AuthError::NotFound { what: AuthNoun::User, name }.into()),
    };
    Ok(AuthUserGetResponse { header: node.header_now()?, roles })
}

pub(super) async fn get_role(
    node: Node,
    caller: Caller,
    AuthRoleGetRequest { role: name }: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse, ApiError> {
    let owner = caller.client().filter(|client| own_role(client) == name);
    let holder = caller.client().filter(|client| client.roles.contains(&name));
    if owner.or(holder).is_none() && caller.user().is_none_or(|user| !user.roles.contains(&name)) {
        caller.ensure_root()?;
    }
    let view = current_view(&node, &caller).await?;
    let perm = match (owner, view.role(&name)?) {
        (Some(client), _) => own_permissions(client, &view)?,
        (None, Some(role)) => role.key_permission,
        // A client can have the role root although that role was never added.
        (None, None) if holder.is_some() && name == ROOT => {
            vec![permission(Type::Readwrite, KeyRange::all())]
        }
        (None, None) => return Err(AuthError::NotFound { what: AuthNoun::Role, name }.into()),
    };
    Ok(AuthRoleGetResponse { header: node.header_now()?, perm })
}

async fn current_view(node: &Node, caller: &Caller) -> Result<AuthView, ApiError> {
    node.refresh_auth().await?;
    node.ensure_current(caller)?;
    Ok(node.service()?.replica.reader().auth())
}

fn own_role(client: &Client) -> String {
    format!("client:{}", client.name)
}

/// Returns roles whose permissions together are those of `client`. A read-only client has only its own role,
/// because the others could promise writes.
fn roles_of(client: &Client, view: &AuthView) -> Result<Vec<String>, ApiError> {
    let mut roles = Vec::new();
    for role in client.roles.iter().filter(|_| !client.read_only) {
        if role == ROOT || view.role(role)?.is_some() {
            roles.push(role.clone());
        }
    }
    if !own_permissions(client, view)?.is_empty() {
        roles.push(own_role(client));
    }
    Ok(roles)
}

fn own_permissions(client: &Client, view: &AuthView) -> Result<Vec<Permission>, ApiError> {
    if !client.read_only {
        return Ok(client.permissions.clone());
    }
    let readable = view.granted_to(client, Access::Read)?;
    Ok(readable.into_iter().map(|range| permission(Type::Read, range)).collect())
}

fn permission(kind: Type, KeyRange { key, range_end }: KeyRange) -> Permission {
    Permission { perm_type: kind.into(), key, range_end }
}
