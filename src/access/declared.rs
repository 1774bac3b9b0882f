//! The users and roles that a node's settings declare, with the passwords already read from their files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use crate::{CLIENT_TOKEN_PREFIX, looks_like_client_token};

/// Maximum length of a password. It limits the work of hashing, which any client can cause by trying to log
/// in.
pub const PASSWORD_MAX_BYTES: usize = 1024;

/// The settings `users`, `roles` and `auth_enabled`.
#[derive(Clone, Debug, Default)]
pub struct Declared {
    /// The users, by name.
    pub users: BTreeMap<String, DeclaredUser>,
    /// The users that were left out of `users` because their password file is missing or empty. Maps each
    /// name to that file's path.
    pub skipped: BTreeMap<String, PathBuf>,
    /// The roles, by name.
    pub roles: BTreeMap<String, DeclaredRole>,
    /// Whether authentication must be on.
    pub enables_auth: bool,
}

impl Declared {
    /// Whether no user and no role is declared. `enables_auth` is not checked, because it requires a user.
    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.skipped.is_empty() && self.roles.is_empty()
    }

    /// The names of all declared users, including the skipped ones.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.users.keys().chain(self.skipped.keys())
    }
}

/// The password and roles that the settings declare for one user.
#[derive(Clone, Debug, Default)]
pub struct DeclaredUser {
    /// The user's password. If it is `None`, a new user has no password, and an existing user keeps its
    /// current one.
    pub password: Option<Password>,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
}

/// The permissions that the settings declare for one role.
#[derive(Clone, Debug, Default)]
pub struct DeclaredRole {
    /// The key prefixes that the role may read.
    pub read: BTreeSet<String>,
    /// The key prefixes that the role may write.
    pub write: BTreeSet<String>,
}

/// A password with which a user can log in. Its `Debug` output hides the text.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Password")]
pub struct Password(String);

/// The reason why a text is not a valid password. The message never quotes the text.
#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    #[error("it has several lines or a control character. Write only the password, on one line")]
    NotOneLine,
    #[error("it is longer than {PASSWORD_MAX_BYTES} bytes. Choose a shorter password")]
    TooLong,
    #[error("only the tokens of clients may begin with '{CLIENT_TOKEN_PREFIX}'. Choose another password")]
    LikeToken,
}

impl Password {
    /// Validates `text` as a password.
    ///
    /// # Errors
    /// If `text` contains a control character, or if a login would refuse it because it is too long or begins
    /// like a client token.
    pub fn new(text: &str) -> Result<Self, PasswordError> {
        if text.contains(char::is_control) {
            Err(PasswordError::NotOneLine)
        } else if text.len() > PASSWORD_MAX_BYTES {
            Err(PasswordError::TooLong)
        } else if looks_like_client_token(text.as_bytes()) {
            Err(PasswordError::LikeToken)
        } else {
            Ok(Self(text.to_owned()))
        }
    }

    /// The password itself, to hash or verify it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}
