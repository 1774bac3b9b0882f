//! Who made a revision.
//!
//! The log and the state store an author as the byte of its kind, followed by its name. The client `web` is:
//!
//! ```text
//! 01 77 65 62
//! ```

use std::fmt;

use serde::{Deserialize, Serialize};

/// The kind of an [`Author`]. Each discriminant is stored on disk, and must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
#[non_exhaustive]
pub enum AuthorKind {
    /// A registered client, which has sent its token or has come through its tunnel.
    Client = 1,
    /// A user, who has logged in with a password or a certificate.
    User = 2,
    /// The holder of a client certificate, while authentication is off. The name is the common name.
    Certificate = 3,
    /// The holder of a node's token, or the operator who runs the commands that a program lends out.
    NodeToken = 4,
    /// A sender without credentials.
    Anonymous = 5,
    /// The cluster, which has deleted the keys of an expired lease.
    Expiry = 6,
    /// A restore or an import.
    Restore = 7,
    /// Someone other than the caller, who may not learn who. The cluster never stores this kind.
    Hidden = 8,
    /// The program that embeds the node.
    Program = 9,
    /// A kind that only a later release knows.
    #[serde(other)]
    Other = 0,
}

impl AuthorKind {
    const KNOWN: [Self; 9] = [
        Self::Client,
        Self::User,
        Self::Certificate,
        Self::NodeToken,
        Self::Anonymous,
        Self::Expiry,
        Self::Restore,
        Self::Hidden,
        Self::Program,
    ];

    /// Returns the kind that is stored as `byte`.
    pub fn from_byte(byte: u8) -> Self {
        Self::KNOWN.into_iter().find(|kind| *kind as u8 == byte).unwrap_or(Self::Other)
    }

    /// Whether authors of this kind have names.
    pub fn has_name(self) -> bool {
        matches!(self, Self::Client | Self::User | Self::Certificate)
    }
}

impl fmt::Display for AuthorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client",
            Self::User => "user",
            Self::Certificate => "certificate",
            Self::NodeToken => "node token",
            Self::Anonymous => "anonymous",
            Self::Expiry => "expiry",
            Self::Restore => "restore",
            Self::Hidden => "hidden",
            Self::Program => "program",
            Self::Other => "other",
        })
    }
}

/// Who made a revision: the sender that the accepting member has authenticated, or the cluster itself.
///
/// It is displayed as in `aspen top`: `client web`, or `node token`. The name of a user or a certificate may
/// have any characters, so escape it for a terminal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Author {
    /// The kind. A user and a client may have the same name.
    pub kind: AuthorKind,
    /// The name, or empty if the kind has none. A name of more than [`Self::NAME_MAX_BYTES`] is cut, and ends
    /// in `~` and a hash of the complete name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
}

impl Author {
    /// The longest name that is recorded. Every client's name fits, and so does a certificate's usual one.
    pub const NAME_MAX_BYTES: usize = 128;

    /// Creates an author.
    pub fn new(kind: AuthorKind, name: impl Into<String>) -> Self {
        Self { kind, name: name.into() }
    }

    /// Returns the stored form: the byte of the kind, and then the name.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&[self.kind as u8], self.name.as_bytes()].concat()
    }

    /// Reads the stored form. Empty bytes stand for an unknown author, and give `None`.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (kind, name) = bytes.split_first()?;
        Some(Self::new(AuthorKind::from_byte(*kind), String::from_utf8_lossy(name)))
    }
}

impl From<AuthorKind> for Author {
    fn from(kind: AuthorKind) -> Self {
        Self { kind, name: String::new() }
    }
}

impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.is_empty() { self.kind.fmt(f) } else { write!(f, "{} {}", self.kind, self.name) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_bytes_stay_stable() {
        assert_eq!(Author::new(AuthorKind::Client, "web").to_bytes(), b"\x01web");
        assert_eq!(AuthorKind::KNOWN.map(|kind| kind as u8), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
        for author in AuthorKind::KNOWN.map(|kind| Author::new(kind, "Jürgen")) {
            assert_eq!(Author::from_bytes(&author.to_bytes()), Some(author));
        }
        assert_eq!(Author::from_bytes(b""), None);
    }

    #[test]
    fn a_kind_of_a_later_release_keeps_its_name() {
        let other = Author::new(AuthorKind::Other, "web");
        assert_eq!(serde_json::from_str::<Author>(r#"{"kind":"robot","name":"web"}"#).unwrap(), other);
        assert_eq!(Author::from_bytes(b"\x63web"), Some(other));
    }
}
