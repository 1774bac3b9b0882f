//! Tunnels the client port over iroh, as `aspen connect` uses it (`aspen/client/2`).
//!
//! The client sends a `Hello` on the first stream, and the node answers on that stream with a `Report` twice a second. Each
//! further stream carries the bytes of one TCP connection. A node refuses a client by closing the connection with a code and an
//! error message.

mod client;
mod direct;
mod endpoint;
mod member;
mod nat;
mod server;

use std::net::SocketAddr;
use std::time::Duration;

use aspen_model::{ClusterId, Peer};
use serde::{Deserialize, Serialize};

pub use self::client::{Tunnel, TunnelEvent};
pub use self::direct::{DirectConnection, DirectEndpoint, PostError};
pub use self::endpoint::TunnelError;
pub(crate) use self::server::TunnelServer;
pub use self::server::Tunnels;
pub use crate::ticket::client::{ClientTicket, ParseClientTicketError};
use crate::ticket::join::JoinSecret;

/// Pause between two reports.
const REPORT_INTERVAL_MS: u64 = 500;

/// Time for requests in flight on a member that is stopping.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Largest hello. Unknown callers may send one.
pub(crate) const HELLO_MAX_BYTES: u64 = crate::wire::protocols::CLIENT_HELLO_MAX_BYTES;

/// The code with which a node closes a connection that may be tried again.
const NOT_NOW: u32 = 503;

/// The reason with which a node closes the connection if the client's hello names another cluster. Clients compare the text, so
/// it must stay stable.
const OTHER_CLUSTER_REASON: &str = "it is not a member of the ticket's cluster";

/// Sent in place of `OTHER_CLUSTER_REASON` if `aspen-node recover` has made the node's cluster from the ticket's cluster, or the
/// reverse. Clients compare the text, so it must stay stable.
const RECOVERED: &str = "its cluster has another ID than the ticket's, because of `aspen-node recover`";

/// The first message of a client. Must stay stable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The cluster that it looks for, if it knows.
    pub(crate) cluster_id: Option<ClusterId>,
    /// The secret of its ticket, in case its key is not admitted yet.
    pub(crate) secret: Option<JoinSecret>,
    /// The local address on which the client accepts the TCP connections of programs.
    pub(crate) listen: SocketAddr,
}

/// The state of a node. Must stay stable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) has_leader: bool,
    /// The cluster's ID and members. They are sent in the first report, and afterwards only when they have changed.
    pub(crate) cluster: Option<(ClusterId, Vec<Peer>)>,
    /// The address under which the node sees the client, unless the connection is relayed.
    #[serde(deserialize_with = "crate::wire::messages::or_empty")]
    pub(crate) observed: Option<SocketAddr>,
}
