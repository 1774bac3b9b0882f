//! The JSON bodies for clients (programs with their own key or token) and for the audit log.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::SessionForm;
use crate::messages::authpb::Permission;
use crate::messages::authpb::permission::Type;
use crate::{AuditRecord, Client, KeyRange, NodeId, PublicKey};

/// A client's permissions. The client may use every key that one of its roles, prefixes or ranges covers. If
/// all lists are empty, a new client gets the empty prefix, which covers every key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RightsForm {
    pub roles: Vec<String>,
    pub prefixes: Vec<String>,
    /// The prefixes whose keys the client may only read and watch.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub read_prefixes: Vec<String>,
    /// The key ranges that the client may use, each as its first key and its exclusive end.
    pub ranges: Vec<[String; 2]>,
    pub read_only: bool,
}

impl RightsForm {
    /// Whether all lists are empty.
    pub fn lists_nothing(&self) -> bool {
        self.roles.is_empty()
            && self.prefixes.is_empty()
            && self.read_prefixes.is_empty()
            && self.ranges.is_empty()
    }

    /// Builds a `Client` with this name and these permissions. The client has no public key or token yet.
    pub fn for_client(mut self, name: String) -> Client {
        if self.lists_nothing() {
            self.prefixes.push(String::new());
        }
        Client { name, ..self.into_stored() }
    }

    /// Returns exactly these permissions as the cluster stores them: in a `Client` without a name.
    #[doc(hidden)]
    pub fn into_stored(self) -> Client {
        let Self { roles, prefixes, read_prefixes, ranges, read_only } = self;
        let permit = |kind: Type| {
            move |KeyRange { key, range_end }| Permission { perm_type: kind.into(), key, range_end }
        };
        let ranges = ranges.into_iter().map(|[from, to]| KeyRange::span(from, to));
        let writable = prefixes.into_iter().map(KeyRange::prefix).chain(ranges).map(permit(Type::Readwrite));
        let readable = read_prefixes.into_iter().map(KeyRange::prefix).map(permit(Type::Read));
        Client { roles, permissions: writable.chain(readable).collect(), read_only, ..Client::default() }
    }

    /// Describes each role, prefix and range, as in `prefix app/`.
    pub fn items(&self) -> Vec<String> {
        let prefix = |prefix: &String| {
            if prefix.is_empty() { "all keys".to_owned() } else { format!("prefix {prefix}") }
        };
        let roles = self.roles.iter().map(|role| format!("role {role}"));
        let readable = self.read_prefixes.iter().map(|it| format!("{} (read)", prefix(it)));
        let ranges = self.ranges.iter().map(|[from, to]| format!("keys from {from} to {to}"));
        roles.chain(self.prefixes.iter().map(prefix)).chain(readable).chain(ranges).collect()
    }
}

impl From<&Client> for RightsForm {
    fn from(client: &Client) -> Self {
        let text = |key: &Bytes| String::from_utf8_lossy(key).into_owned();
        let mut form = Self { roles: client.roles.clone(), read_only: client.read_only, ..Self::default() };
        for permission in &client.permissions {
            let range = permission.range();
            let is_read = permission.perm_type() == Type::Read;
            let prefixes = if is_read { &mut form.read_prefixes } else { &mut form.prefixes };
            if range == KeyRange::all() {
                prefixes.push(String::new());
            } else if range == KeyRange::prefix(&range.key) {
                prefixes.push(text(&range.key));
            } else {
                form.ranges.push([text(&range.key), text(&range.range_end)]);
            }
        }
        form
    }
}

impl fmt::Display for RightsForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lists_nothing() {
            return f.write_str("no keys");
        }
        write!(f, "{}{}", self.items().join(", "), if self.read_only { ", read-only" } else { "" })
    }
}

/// The body of `POST /clients/{name}/rights`, which changes a client's permissions. The client keeps its
/// token or key, and all permissions that the body does not name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ChangeRightsForm {
    /// What the client loses. It must have each item, and a prefix matches whether or not it allows writes.
    /// With `read_only`, the client may write again.
    pub remove: RightsForm,
    /// What the client gains afterwards. An item replaces the client's permission for the same keys. With
    /// `read_only`, the client may no longer write.
    pub add: RightsForm,
    /// With a session, a delayed copy of the request cannot undo a later change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<SessionForm>,
}

/// The body of `POST /clients`, which registers a client. If it sets neither `public_key` nor `token`, the
/// reply contains a ticket: a one-time secret with which the client can register its public key later.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewClientForm {
    pub name: String,
    #[serde(default)]
    pub rights: RightsForm,
    /// The client's public key, if the client already has a key pair.
    #[serde(default)]
    pub public_key: Option<PublicKey>,
    /// If true, the client gets a bearer token, and authenticates with that instead of a public key.
    #[serde(default)]
    pub token: bool,
    /// The lifetime in seconds of the ticket in the reply. The client must use the ticket within this time.
    #[serde(default)]
    pub ttl_s: Option<u64>,
}

/// The answer to [`NewClientForm`], with the new client's secret. The cluster keeps only a hash of that
/// secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NewClient {
    /// A one-time ticket with which the client registers its public key. Pass it to `aspen connect`.
    Ticket(String),
    /// A bearer token for the client to send in the `authorization` header.
    Token(String),
}

/// The body of `POST /clients/{name}/token`, which replaces a client's token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RotateTokenForm {
    /// The new token: `aspentoken`, followed by 32 random bytes in lowercase hexadecimal.
    pub token: String,
    /// With a session, a delayed copy of the request cannot undo a later rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<SessionForm>,
}

impl RotateTokenForm {
    /// Creates a request without a session.
    pub fn new(token: impl Into<String>) -> Self {
        Self { token: token.into(), session: None }
    }
}

impl fmt::Debug for RotateTokenForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RotateTokenForm").field("session", &self.session).finish_non_exhaustive()
    }
}

/// One client in the reply to `GET /clients`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClientForm {
    pub name: String,
    pub rights: RightsForm,
    /// The client's public key. Absent if the client authenticates with a token, or has not yet used its
    /// ticket to register a key.
    pub public_key: Option<PublicKey>,
    /// When the client's ticket for registering a key expires, in milliseconds since 1970. Present only while
    /// the client has an unused ticket.
    pub ticket_expires_at_ms: Option<u64>,
}

impl From<&Client> for ClientForm {
    fn from(client: &Client) -> Self {
        let public_key = client.public_key[..].try_into().ok().map(PublicKey);
        let is_invited = public_key.is_none() && !client.ticket_hash.is_empty();
        let ticket_expires_at_ms = is_invited.then_some(client.ticket_expires_at_ms);
        Self { name: client.name.clone(), rights: client.into(), public_key, ticket_expires_at_ms }
    }
}

/// The reply to `GET /clients`, which lists the registered clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientsForm {
    /// The clients that are stored in the replicated state, and that every member therefore admits.
    pub clients: Vec<ClientForm>,
    /// The clients in the settings of the answering node.
    pub configured: Vec<ClientForm>,
}

/// The reply to `GET /audit`, which lists the newest records of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditForm {
    /// The records, oldest first.
    pub records: Vec<AuditRecordForm>,
    /// Whether a quorum confirmed that the answering node is up to date. If false, the newest records may be
    /// missing.
    pub is_current: bool,
}

/// One operation in the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditRecordForm {
    pub at_ms: u64,
    pub node_id: NodeId,
    pub user: String,
    pub action: String,
    pub detail: String,
    /// How the operation ended: `done` or `error: …`. It is `begun` if only the operation's start was
    /// recorded.
    pub outcome: String,
}

impl From<AuditRecord> for AuditRecordForm {
    fn from(AuditRecord { at_ms, id: _, node_id, user, action, detail, outcome }: AuditRecord) -> Self {
        let outcome = if outcome.is_empty() { "begun".to_owned() } else { outcome };
        Self { at_ms, node_id: NodeId(node_id), user, action, detail, outcome }
    }
}
