//! The JSON bodies for clients (programs with their own key or token) and for the audit log.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::messages::authpb::Permission;
use crate::messages::authpb::permission::Type;
use crate::{AuditRecord, Client, KeyRange, NodeId, PublicKey};

/// The permissions of a client, which cover all keys of its roles, prefixes and ranges. A new client that has
/// none of these gets the empty prefix, which covers every key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RightsForm {
    pub roles: Vec<String>,
    pub prefixes: Vec<String>,
    /// The key ranges that the client may use, each as its first key and its exclusive end.
    pub ranges: Vec<[String; 2]>,
    pub read_only: bool,
}

impl RightsForm {
    /// Creates a client with these permissions, which has no key or token yet.
    pub fn for_client(self, name: String) -> Client {
        let Self { roles, mut prefixes, ranges, read_only } = self;
        if roles.is_empty() && prefixes.is_empty() && ranges.is_empty() {
            prefixes.push(String::new());
        }
        let ranges = ranges.into_iter().map(|[from, to]| KeyRange::span(from, Some(to.into())));
        let permit =
            |KeyRange { key, range_end }| Permission { perm_type: Type::Readwrite.into(), key, range_end };
        let permissions = prefixes.into_iter().map(KeyRange::prefix).chain(ranges).map(permit).collect();
        Client { name, roles, permissions, read_only, ..Client::default() }
    }
}

impl From<&Client> for RightsForm {
    fn from(client: &Client) -> Self {
        let text = |key: &Bytes| String::from_utf8_lossy(key).into_owned();
        let mut form = Self { roles: client.roles.clone(), read_only: client.read_only, ..Self::default() };
        for range in client.permissions.iter().map(Permission::range) {
            if range == KeyRange::all() {
                form.prefixes.push(String::new());
            } else if range == KeyRange::prefix(range.key.clone()) {
                form.prefixes.push(text(&range.key));
            } else {
                form.ranges.push([text(&range.key), text(&range.range_end)]);
            }
        }
        form
    }
}

impl fmt::Display for RightsForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = |prefix: &String| {
            if prefix.is_empty() { "all keys".to_owned() } else { format!("prefix {prefix}") }
        };
        let roles = self.roles.iter().map(|role| format!("role {role}"));
        let ranges = self.ranges.iter().map(|[from, to]| format!("keys from {from} to {to}"));
        let all: Vec<String> = roles.chain(self.prefixes.iter().map(prefix)).chain(ranges).collect();
        if all.is_empty() {
            return f.write_str("no keys");
        }
        write!(f, "{}{}", all.join(", "), if self.read_only { ", read-only" } else { "" })
    }
}

/// The body of `POST /clients`. If it sets neither `public_key` nor `token`, the reply has a ticket with which the client can
/// register one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewClientForm {
    pub name: String,
    #[serde(default)]
    pub rights: RightsForm,
    /// The key of a client that has one already.
    #[serde(default)]
    pub public_key: Option<PublicKey>,
    /// Gives the client a bearer token instead of a key.
    #[serde(default)]
    pub token: bool,
    /// Seconds within which the ticket must be used.
    #[serde(default)]
    pub ttl_s: Option<u64>,
}

/// The answer to [`NewClientForm`], with the new client's secret. The cluster keeps only a hash of that secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NewClient {
    /// A ticket to pass to `aspen connect`.
    Ticket(String),
    /// A token to send in the header `authorization`.
    Token(String),
}

/// A client in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientForm {
    pub name: String,
    pub rights: RightsForm,
    /// Absent for a client with a token or an unused ticket.
    pub public_key: Option<PublicKey>,
    /// Present until the ticket is used.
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

/// `GET /clients`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientsForm {
    /// The clients that all members admit.
    pub clients: Vec<ClientForm>,
    /// The clients in the settings of the answering node.
    pub configured: Vec<ClientForm>,
}

/// `GET /audit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditForm {
    /// The records, oldest first.
    pub records: Vec<AuditRecordForm>,
    /// False if no quorum confirmed that the answering node has the newest records.
    pub is_current: bool,
}

/// One operation in the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecordForm {
    pub at_ms: u64,
    pub node_id: NodeId,
    pub user: String,
    pub action: String,
    pub detail: String,
    /// `done`, `error: …`, or `begun` if the end was not recorded.
    pub outcome: String,
}

impl From<AuditRecord> for AuditRecordForm {
    fn from(AuditRecord { at_ms, id: _, node_id, user, action, detail, outcome }: AuditRecord) -> Self {
        let outcome = if outcome.is_empty() { "begun".to_owned() } else { outcome };
        Self { at_ms, node_id: NodeId(node_id), user, action, detail, outcome }
    }
}
