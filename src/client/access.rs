//! Clients and the audit log.

use aspen_model::json::{AuditForm, ClientsForm, NewClient, NewClientForm};
use bytes::Bytes;
use hyper::Method;
use serde::de::IgnoredAny;

use super::request::{Call, Deadline, Repeat};
use super::{ClientError, Effect, KvClient, to_json};

impl KvClient {
    /// Admits a client, and returns its ticket or its token.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add_client(&self, client: &NewClientForm) -> Result<NewClient, ClientError> {
        self.change("/clients", to_json(client)).await
    }

    /// Lists the clients.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn clients(&self) -> Result<ClientsForm, ClientError> {
        self.look("/clients").await
    }

    /// Revokes a client's key, token or ticket.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_client(&self, name: &str) -> Result<(), ClientError> {
        let path = name.bytes().fold("/clients/".to_owned(), |path, byte| format!("{path}%{byte:02x}"));
        let call =
            Call::new(Method::DELETE, path, Bytes::new(), Repeat::Never, Deadline::after(self.inner.timeout));
        self.inner.http.call::<IgnoredAny>(&Call { effect: Effect::Change, ..call }).await.map(drop)
    }

    /// The newest records of the audit log.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn audit(&self, limit: usize) -> Result<AuditForm, ClientError> {
        self.look(format!("/audit?limit={limit}")).await
    }
}
