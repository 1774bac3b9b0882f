//! The operator's calls for access control. They can:
//!
//! - Register, list and revoke the cluster's clients, and change their tokens and permissions.
//! - Read the auth revision, a number that rises whenever users or permissions change.
//! - Read the audit log.

use aspen_model::json::{
    AuditForm, ChangeRightsForm, ClientsForm, NewClient, NewClientForm, RightsForm, RotateTokenForm,
    SessionForm,
};
use bytes::Bytes;
use hyper::Method;
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};
use uuid::Uuid;

use super::Admin;
use crate::request::{Call, Deadline, Repeat};
use crate::{ClientError, Effect, to_json};

/// The reply of `/v3/auth/status`.
#[derive(Deserialize)]
struct AuthStatus {
    #[serde(rename = "authRevision", deserialize_with = "quoted_number")]
    revision: u64,
}

/// Parses a 64-bit number, which etcd's JSON encodes as a string.
fn quoted_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
}

fn client_path(name: &str) -> String {
    name.bytes().fold("/clients/".to_owned(), |path, byte| format!("{path}%{byte:02x}"))
}

impl Admin<'_> {
    /// Registers a new client with the cluster. Returns the credential that the new client needs, if any: a
    /// bearer token, or a ticket with which it registers its public key.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn add_client(self, client: &NewClientForm) -> Result<NewClient, ClientError> {
        self.change("/clients", to_json(client)).await
    }

    /// Lists the clients that are registered with the cluster.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn clients(self) -> Result<ClientsForm, ClientError> {
        self.client.fetch("/clients").await
    }

    /// Revokes the credential of the registered client `name`: its public key, token or ticket.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_client(self, name: &str) -> Result<(), ClientError> {
        let call = self.client.call(Method::DELETE, client_path(name), Bytes::new(), Repeat::Never);
        self.client.send::<IgnoredAny>(Call { effect: Effect::Change, ..call }).await.map(drop)
    }

    /// Gives the registered client `name` a new token, and ends its old one. The client keeps its
    /// permissions.
    ///
    /// `token` is `aspentoken`, followed by 32 random bytes in lowercase hexadecimal. Save it before this
    /// call. If the outcome is unknown, call again with the same token.
    ///
    /// # Errors
    /// See [`ClientError`]. Below cluster version 6 the code is `cluster_version`.
    pub async fn rotate_client_token(self, name: &str, token: &str) -> Result<(), ClientError> {
        let mut form = RotateTokenForm::new(token);
        self.change_in_session(client_path(name) + "/token", move |session| {
            form.session = Some(session);
            to_json(&form)
        })
        .await
    }

    /// Takes the permissions `remove` from the registered client `name`, and then gives it those of `add`.
    /// The client keeps its token or key. [`ChangeRightsForm`] has the details.
    ///
    /// # Errors
    /// See [`ClientError`]. Below cluster version 7 the code is `cluster_version`.
    pub async fn change_client_rights(
        self,
        name: &str,
        remove: RightsForm,
        add: RightsForm,
    ) -> Result<(), ClientError> {
        let mut form = ChangeRightsForm::default();
        (form.remove, form.add) = (remove, add);
        self.change_in_session(client_path(name) + "/rights", move |session| {
            form.session = Some(session);
            to_json(&form)
        })
        .await
    }

    /// Sends the change that `body` builds. It has a session of its own, so it takes effect once.
    async fn change_in_session(
        self,
        path: String,
        body: impl FnOnce(SessionForm) -> Bytes,
    ) -> Result<(), ClientError> {
        let deadline = Deadline::after(self.client.inner.timeout);
        self.client.learn_a_revision(deadline).await?;
        let session = SessionForm { id: Uuid::new_v4(), sequence: 1, since: self.client.seen().0 };
        let call = Call::new(Method::POST, path, body(session), Repeat::WithSession, deadline);
        self.client.send::<IgnoredAny>(Call { effect: Effect::Change, ..call }).await.map(drop)
    }

    /// Reads the auth revision: a number that rises whenever users, roles or clients change, or
    /// authentication is enabled or disabled. The read is linearizable.
    ///
    /// # Errors
    /// See [`ClientError`]. This call uses a route of etcd's API, whose errors have another format. So a
    /// refusal is returned as [`ClientError::NotUnderstood`] with its HTTP status.
    pub async fn auth_revision(self) -> Result<u64, ClientError> {
        let body = Bytes::from_static(b"{}");
        let call = self.client.call(Method::POST, "/v3/auth/status", body, Repeat::Concurrently);
        Ok(self.client.send::<AuthStatus>(call).await?.revision)
    }

    /// The newest records of the audit log.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn audit(self, limit: usize) -> Result<AuditForm, ClientError> {
        // This request needs no quorum: a member without one answers with the audit records that it has.
        let call =
            self.client.call(Method::GET, format!("/audit?limit={limit}"), Bytes::new(), Repeat::Freely);
        self.client.send(Call { probes_first: true, ..call }).await
    }
}
