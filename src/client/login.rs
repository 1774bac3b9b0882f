//! A user's name and password, and the token of the last login.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};

use aspen_model::code;
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use crate::error::ClientError;
use crate::mutex::lock;
use crate::token::HttpToken;

/// One login, shared by concurrent requests.
pub(super) type Session = Arc<SessionState>;

#[derive(Default)]
pub(super) struct SessionState {
    /// The cell is empty until the login succeeds, and holds `None` if the cluster has authentication
    /// disabled.
    pub(super) token: OnceLock<Option<HttpToken>>,
    /// The task that logs in holds this lock, so that only one does.
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
}

/// A user's name and password. Clones share the token from logging in. `Debug` shows only the name.
#[derive(Clone)]
pub struct Login {
    pub(super) name: String,
    password: String,
    session: Arc<Mutex<Session>>,
}

impl Login {
    /// Stores the credentials. The client logs in when it first needs a token.
    pub fn new(name: impl Into<String>, password: impl Into<String>) -> Self {
        Self { name: name.into(), password: password.into(), session: Arc::default() }
    }

    pub(super) fn request(&self) -> Bytes {
        serde_json::json!({ "name": self.name, "password": self.password }).to_string().into()
    }

    pub(super) fn session(&self) -> Session {
        lock(&self.session).clone()
    }

    /// Returns the login session to retry with, after a node has rejected the token of the session `refused`.
    /// If `refused` is still the current session, replaces it with an empty one, which forces a new login.
    /// Otherwise another request has already replaced it.
    pub(super) fn session_after(&self, refused: &Session) -> Session {
        let mut current = lock(&self.session);
        if Arc::ptr_eq(&current, refused) {
            *current = Session::default();
        }
        current.clone()
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The reply of `/v3/auth/authenticate`.
#[derive(Deserialize)]
pub(super) struct Issued {
    #[serde(deserialize_with = "token")]
    pub(super) token: HttpToken,
}

fn token<'de, D: Deserializer<'de>>(deserializer: D) -> Result<HttpToken, D::Error> {
    HttpToken::new(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// Whether `error` may have been caused by an expired login token. That includes the code `not_operator`. A
/// node that has no bearer token configured falls back to checking the sender's Unix user ID, and returns
/// that code if the check fails.
pub(super) fn may_have_expired(error: &ClientError) -> bool {
    matches!(error.code(), code::UNAUTHENTICATED | code::UNAUTHORIZED | code::NOT_OPERATOR)
        || matches!(error, ClientError::NotUnderstood { status: 401, .. })
}
