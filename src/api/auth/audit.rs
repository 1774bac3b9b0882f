//! Writes administrative operations to the audit log, with the name of the sender who requested each.

use std::fmt::Display;
use std::sync::Arc;

use aspen_client::printable;
use aspen_model::auth_change::Change;
use aspen_model::json::ClientForm;
use aspen_service::Services;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use super::authenticate::{Caller, Who};
use crate::Shared;
use crate::error::ApiError;
use crate::server::connection::Channel;

/// Writes the operations of one sender to the audit log.
pub(crate) struct Audit {
    /// The services that write the audit log. `None` with the hiqlite backend, which has no audit log.
    service: Option<Services>,
    /// The sender's name in the audit log.
    pub(crate) user: String,
}

impl Shared {
    /// Returns an `Audit` that records operations under the name of `caller`. The caller must already be
    /// authorized as an administrator.
    pub(crate) fn audit(&self, caller: &Caller) -> Audit {
        let connection = &caller.connection;
        let mut user = match (&caller.who, connection.caller.user.get()) {
            (Who::Operator, _) if matches!(connection.channel, Channel::InProcess) => "program".to_owned(),
            (Who::Operator, _) => "node token".to_owned(),
            (Who::Client(client), _) => format!("client {}", client.name),
            (Who::User(user), _) => format!("user {}", printable::bytes(&user.name)),
            (Who::Anyone | Who::Nobody(_) | Who::Unconfirmed(_), Some(uid)) => format!("uid {uid}"),
            (Who::Anyone | Who::Nobody(_) | Who::Unconfirmed(_), None) => "a revoked sender".to_owned(),
        };
        if let Some(client) = &caller.through {
            user += &format!(" through client {}", client.name);
        }
        Audit { service: self.api.service.clone(), user }
    }
}

impl FromRequestParts<Arc<Shared>> for Audit {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        Ok(shared.audit(head.extensions.get().expect("an admitted request has its caller")))
    }
}

impl Audit {
    /// Runs `operation`, and records it in the audit log as `action` with `detail`. With the hiqlite backend,
    /// nothing is recorded.
    pub(crate) async fn run<T, E: Display>(
        self,
        action: &str,
        detail: &str,
        operation: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        match &self.service {
            Some(service) => service.audit.audited(&self.user, action, detail, Box::pin(operation)).await,
            None => operation.await,
        }
    }
}

/// The action and the detail that the audit log records for a change of users, roles or clients. They contain
/// no secret.
pub(crate) fn describe(change: &Change) -> (&'static str, String) {
    match change {
        Change::Enable(_) => ("auth enable", String::new()),
        Change::Disable(_) => ("auth disable", String::new()),
        Change::AddUser(add) => ("user add", add.name.clone()),
        Change::DeleteUser(delete) => ("user delete", delete.name.clone()),
        Change::ChangePassword(change) => ("user passwd", change.name.clone()),
        Change::GrantRole(grant) => ("user grant-role", format!("{}: {}", grant.user, grant.role)),
        Change::RevokeRole(revoke) => ("user revoke-role", format!("{}: {}", revoke.name, revoke.role)),
        Change::AddRole(add) => ("role add", add.name.clone()),
        Change::DeleteRole(delete) => ("role delete", delete.role.clone()),
        Change::GrantPermission(grant) => {
            let permission = grant.perm.clone().unwrap_or_default();
            let access = permission.perm_type().as_str_name().to_lowercase();
            (
                "role grant-permission",
                format!("{}: {access} {}", grant.name, keys(&permission.key, &permission.range_end)),
            )
        }
        Change::RevokePermission(revoke) => {
            ("role revoke-permission", format!("{}: {}", revoke.role, keys(&revoke.key, &revoke.range_end)))
        }
        Change::AddClient(client) => {
            let ClientForm { name, rights, public_key, ticket_expires_at_ms, .. } = client.into();
            let credential = match (public_key, ticket_expires_at_ms) {
                (Some(key), _) => format!("key {}", key.short()),
                (None, Some(_)) => "a ticket".to_owned(),
                (None, None) => "a token".to_owned(),
            };
            ("client add", format!("{name} with {credential}: {rights}"))
        }
        Change::RevokeClient(revoke) => ("client revoke", revoke.name.clone()),
        Change::RedeemClientTicket(_) => unreachable!("only the transport redeems tickets"),
    }
}

/// Describes the key or the range of a permission.
fn keys(key: &[u8], end: &[u8]) -> String {
    match end {
        [] => format!("key {}", printable::bytes(key)),
        _ => format!("from {} to {}", printable::bytes(key), printable::bytes(end)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_letters_and_stay_on_one_line() {
        assert_eq!(keys("Köln\n".as_bytes(), b""), r"key Köln\n");
        assert_eq!(keys("東京".as_bytes(), b"\xff"), r"from 東京 to \xff");
    }
}
