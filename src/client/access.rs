//! Client methods for access control. They can:
//!
//! - Register, list and revoke the cluster's clients.
//! - Read the auth revision, a number that rises whenever users or permissions change.
//! - Read the audit log.

use aspen_model::json::{AuditForm, ClientsForm, NewClient, NewClientForm};
use bytes::Bytes;
use hyper::Method;
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};

use super::request::{Call, Repeat};
use super::{ClientError, Effect, KvClient, to_json};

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

impl KvClient {
    /// Registers a new client with the cluster. Returns the credential that the new client needs, if any: a
    /// bearer token, or a ticket with which it registers its public key.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn add_client(&self, client: &NewClientForm) -> Result<NewClient, ClientError> {
        self.change("/clients", to_json(client)).await
    }

    /// Lists the clients that are registered with the cluster.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn clients(&self) -> Result<ClientsForm, ClientError> {
        self.get_json("/clients").await
    }

    /// Revokes the credential of the registered client `name`: its public key, token or ticket.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_client(&self, name: &str) -> Result<(), ClientError> {
        let path = name.bytes().fold("/clients/".to_owned(), |path, byte| format!("{path}%{byte:02x}"));
        let call = self.call(Method::DELETE, path, Bytes::new(), Repeat::Never);
        self.send::<IgnoredAny>(Call { effect: Effect::Change, ..call }).await.map(drop)
    }

    /// Reads the auth revision: a number that rises whenever users, roles or clients change, or
    /// authentication is enabled or disabled. The read is linearizable.
    ///
    /// # Errors
    /// See [`ClientError`]. This call uses a route of etcd's API, whose errors have another format. So a
    /// refusal is returned as [`ClientError::NotUnderstood`] with its HTTP status.
    pub async fn auth_revision(&self) -> Result<u64, ClientError> {
        let body = Bytes::from_static(b"{}");
        let call = self.call(Method::POST, "/v3/auth/status", body, Repeat::Concurrently);
        Ok(self.send::<AuthStatus>(call).await?.revision)
    }

    /// The newest records of the audit log.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn audit(&self, limit: usize) -> Result<AuditForm, ClientError> {
        // This request needs no quorum: a member without one answers with the audit records that it has.
        let call = self.call(Method::GET, format!("/audit?limit={limit}"), Bytes::new(), Repeat::Freely);
        self.send(Call { probes_first: true, ..call }).await
    }
}
