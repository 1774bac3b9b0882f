//! `POST /top`: the load by client and by prefix. Members exchange these types too, so their JSON must stay stable.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::KeyName;
use crate::NodeId;

/// The duration of a measurement if the request does not specify one.
const DEFAULT_DURATION_MS: u64 = 2_000;

/// The longest duration of a measurement. It leaves enough of the request's timeout for the measurement to wait for its turn,
/// and for the members' answers to arrive.
const DURATION_MAX_MS: u64 = 20_000;

/// What to measure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TopForm {
    /// Only requests for keys with this prefix count. If it is empty, all requests do.
    pub prefix: KeyName,
    /// For how long to count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
}

impl TopForm {
    /// For how long a node counts: two seconds by default, and twenty at most.
    pub fn duration(&self) -> Duration {
        Duration::from_millis(self.duration_ms.unwrap_or(DEFAULT_DURATION_MS).clamp(1, DURATION_MAX_MS))
    }
}

/// The reply to `POST /top`: the load during one measurement. Each list has only the rows with the highest load, in descending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopReplyForm {
    /// For how long the members have counted.
    pub duration_ms: u64,
    /// The total load, including that of the rows which the lists leave out.
    pub total: LoadForm,
    /// The load grouped by address and user. It is empty unless the caller may list users.
    pub clients: Vec<TopRowForm>,
    /// The load grouped by the next path segment after the requested prefix.
    pub prefixes: Vec<TopRowForm>,
    /// The load grouped by connection, user and next path segment. It is empty unless the caller may list
    /// users.
    pub connections: Vec<TopRowForm>,
    /// The members that have sent no counts.
    pub missing: Vec<NodeId>,
}

/// The load of a client, a prefix or a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopRowForm {
    /// The client's IP address, `uid N` for the Unix socket, or `tunnel`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The client's TCP port, in the row of a connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The member that serves the connection. It is set only in the row of a connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// `user NAME`, `client NAME` or `node token`, if the client has credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The longest prefix that the keys of these requests share, if they have keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<KeyName>,
    /// The counts.
    #[serde(flatten)]
    pub load: LoadForm,
}

/// Counts over a whole measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LoadForm {
    /// The number of requests that have ended, plus the number of messages on streams, such as lease renewals.
    pub requests: u64,
    /// How many of `requests` have failed, or were abandoned by the client.
    pub errors: u64,
    /// Bytes of requests.
    pub received_bytes: u64,
    /// Bytes of responses and watch events.
    pub sent_bytes: u64,
    /// The number of watches that are open when the measurement ends.
    pub watches: u64,
}

impl std::ops::AddAssign for LoadForm {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.received_bytes = self.received_bytes.saturating_add(other.received_bytes);
        self.sent_bytes = self.sent_bytes.saturating_add(other.sent_bytes);
        self.watches = self.watches.saturating_add(other.watches);
    }
}
