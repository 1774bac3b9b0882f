//! Logs a user or a client in.
//!
//! # Invariants
//! - A password is called wrong only by users and clients that the leader has confirmed since the login
//!   arrived. Without a leader, the login fails as any other request does.
//! - The leader is asked only after the complete slow hash, so a guess is never cheaper for it.

use aspen_access::declared::PASSWORD_MAX_BYTES;
use aspen_access::looks_like_client_token;
use aspen_model::messages::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use aspen_model::{AuthError, ROOT};
use bytes::Bytes;

use super::{Caller, Node};
use crate::auth::authenticate::Who;
use crate::auth::user_token;
use crate::error::ApiError;

/// The result of checking a password against this member's copy of a user.
enum Checked {
    Right {
        token: String,
    },
    /// `hash` is the stored hash that the password did not match, or `None` if there is no such user.
    Wrong {
        hash: Option<Bytes>,
    },
}

pub(super) async fn authenticate(
    node: Node,
    caller: Caller,
    login: AuthenticateRequest,
) -> Result<AuthenticateResponse, ApiError> {
    // Accept the node's token as the password of `root`, and a client's token as the password for that
    // client's name. The token is returned unchanged. This serves programs that can send only a name and a
    // password.
    let token = if login.name == ROOT && node.api.access.is_node_token(login.password.as_bytes()) {
        login.password
    } else if looks_like_client_token(login.password.as_bytes()) {
        log_in_client(&node, &caller, login).await?
    } else {
        log_in_user(&node, &caller, &login).await?
    };
    caller.connection.note_authenticated();
    Ok(AuthenticateResponse { header: node.header_now()?, token })
}

async fn log_in_client(node: &Node, caller: &Caller, login: AuthenticateRequest) -> Result<String, ApiError> {
    let client = || node.api.access.client_with_token(login.password.as_bytes());
    let is_right = || client().is_some_and(|client| client.name == login.name);
    if !is_right() {
        refresh(node, caller).await?;
    }
    if is_right() { Ok(login.password) } else { Err(AuthError::BadPassword.into()) }
}

async fn log_in_user(node: &Node, caller: &Caller, login: &AuthenticateRequest) -> Result<String, ApiError> {
    let reader = node.service()?.replica.reader();
    if !reader.auth_mark().is_enabled {
        node.refresh_auth().await?;
    }
    let ensure_enabled = || reader.auth_mark().is_enabled.then_some(()).ok_or(AuthError::NotEnabled);
    ensure_enabled()?;
    if login.password.len() > PASSWORD_MAX_BYTES {
        return Err(AuthError::BadPassword.into());
    }
    let hash = match check(node, caller, login).await? {
        Checked::Right { token } => return Ok(token),
        Checked::Wrong { hash } => hash,
    };
    refresh(node, caller).await?;
    ensure_enabled()?;
    let has_changed = reader.auth().user(&login.name)?.map(|user| user.password) != hash;
    if has_changed && let Checked::Right { token } = check(node, caller, login).await? {
        return Ok(token);
    }
    Err(AuthError::BadPassword.into())
}

async fn check(node: &Node, caller: &Caller, login: &AuthenticateRequest) -> Result<Checked, ApiError> {
    let reader = node.service()?.replica.reader();
    // Read the user only after waiting for the login's turn, because the password may change during the wait.
    let turn = node.login_queue.turn(caller).await?;
    let view = reader.auth();
    let user = view.user(&login.name)?;
    // Log the name only if such a user exists. An unknown name may be a password that was typed into the
    // wrong field.
    user.clone().map_or(Who::Anyone, |user| Who::User(user.into())).note_in(&caller.trace);
    let (password, version) = (login.password.clone(), reader.cluster_version()?);
    let is_right = node.verified_passwords.verify(turn, user.as_ref(), password, version).await?;
    match user {
        Some(user) if is_right => {
            let key = view.token_key()?.ok_or(AuthError::NotEnabled)?;
            Ok(Checked::Right { token: user_token::issue(&key, &user, reader.clock().now_ms()) })
        }
        user => Ok(Checked::Wrong { hash: user.map(|user| user.password) }),
    }
}

/// Fetches the leader's users and clients. A member that is cut off holds a login on the JSON gateway, but
/// fails one over gRPC at once, so that [`super::anonymous`] can send its client elsewhere.
async fn refresh(node: &Node, caller: &Caller) -> Result<(), ApiError> {
    if caller.way.is_grpc() || node.api.service.is_none() {
        Ok(node.refresh_unless_cut_off().await?)
    } else {
        node.refresh_auth().await
    }
}
