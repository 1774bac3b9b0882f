//! The JSON bodies of `POST /top`, which measures the request load per client and per key prefix. Members
//! exchange these types too, so their JSON must stay stable.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::KeyName;
use crate::NodeId;

/// The duration of a measurement if the request does not specify one.
const DEFAULT_DURATION_MS: u64 = 2_000;

/// The longest duration of a measurement. The rest of the request's timeout is left for queueing behind other
/// measurements, and for collecting the members' answers.
const DURATION_MAX_MS: u64 = 20_000;

/// The body of `POST /top`: which requests to count, and for how long.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TopForm {
    /// Only requests for keys with this prefix are counted. If the prefix is empty, all requests are counted.
    pub prefix: KeyName,
    /// How long the measurement lasts, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
}

impl TopForm {
    /// Returns how long the measurement lasts: the requested duration, limited to between 1 ms and 20
    /// seconds. The default is 2 seconds.
    pub fn duration(&self) -> Duration {
        Duration::from_millis(self.duration_ms.unwrap_or(DEFAULT_DURATION_MS).clamp(1, DURATION_MAX_MS))
    }
}

/// The reply to `POST /top`: the load during one measurement. Each list has only the rows with the highest
/// load, in descending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopReplyForm {
    /// How long the measurement lasted, in milliseconds.
    pub duration_ms: u64,
    /// The total load, including the rows that are left out of the lists.
    pub total: LoadForm,
    /// The load grouped by address and user. It is empty unless the caller may list users.
    pub clients: Vec<TopRowForm>,
    /// The load grouped by key prefix. Each row covers the requested prefix plus the next path segment of a
    /// key.
    pub prefixes: Vec<TopRowForm>,
    /// The load grouped by connection, user and key prefix, with the same prefixes as in `prefixes`. It is
    /// empty unless the caller may list users.
    pub connections: Vec<TopRowForm>,
    /// The members that did not send their counts, and whose load is therefore missing from this reply.
    pub missing: Vec<NodeId>,
}

/// The load of a client, a prefix or a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopRowForm {
    /// Where the client connects from: its IP address, `uid N` if it uses the Unix socket, or `tunnel` if it
    /// uses a tunnel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The client's TCP port. It is set only if this row describes a connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The member that serves the connection. It is set only if this row describes a connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// Who the client authenticated as: `user NAME`, `client NAME` or `node token`. Absent if the client sent
    /// no credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The longest common prefix of the keys in this row's requests. Absent if those requests name no keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<KeyName>,
    /// The requests, errors, bytes and watches that were counted for this row.
    #[serde(flatten)]
    pub load: LoadForm,
}

/// The numbers of requests, errors, bytes and watches in one measurement. They are totals, not rates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LoadForm {
    /// The number of requests that have ended, plus the number of messages on streams, such as lease
    /// renewals.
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
