//! Client calls about this client's own credentials.

use aspen_model::json::RightsForm;
use serde::{Deserialize, Serialize};

use crate::request::Deadline;
use crate::token::HttpToken;
use crate::{ClientError, KvClient};

/// The reply of `/whoami`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Caller {
    /// `node_token`, `client`, `user` or `anonymous`.
    pub kind: String,
    /// The name of the client or the user.
    pub name: Option<String>,
    /// The caller's permissions.
    pub rights: RightsForm,
    /// The permissions of the tunnel that has carried a token. They limit the caller too.
    pub tunnel_rights: Option<RightsForm>,
}

impl KvClient {
    /// Logs in now instead of at the first request, and returns the resulting bearer token. Returns `None` if
    /// the cluster has authentication disabled. A client without a user name and password just returns its
    /// configured token, if any.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn log_in(&self) -> Result<Option<HttpToken>, ClientError> {
        self.inner.http.token(Deadline::after(self.inner.timeout)).await
    }

    /// Asks whose credentials this client has.
    ///
    /// # Errors
    /// See [`ClientError`].
    #[doc(hidden)]
    pub async fn caller(&self) -> Result<Caller, ClientError> {
        self.fetch("/whoami").await
    }

    /// Asks under which prefixes this client may read all keys. They are in base64, and do not overlap.
    ///
    /// # Errors
    /// See [`ClientError`].
    #[doc(hidden)]
    pub async fn readable_prefixes(&self) -> Result<Vec<String>, ClientError> {
        #[derive(Deserialize)]
        struct Readable {
            prefixes: Vec<String>,
        }
        Ok(self.fetch::<Readable>("/readable-prefixes").await?.prefixes)
    }
}
