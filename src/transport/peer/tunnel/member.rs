//! A client's connection to one member, and what the member reports on it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::{ClusterId, NodeId, Peer};
use iroh::endpoint::{Connection, ConnectionError, RecvStream, VarInt};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::endpoint::ClientEndpoint;
use super::{Hello, REPORT_INTERVAL_MS, Report};
use crate::network::cause;
use crate::ticket::node::endpoint_addr;
use crate::wire::frame::{StreamError, next_len, read_first_within, read_rest, write_message};
use crate::wire::messages::{ALPN_CLIENT, REFUSED};

/// Timeout for connecting to a member and being admitted by it. It is long enough for a connection over a
/// relay.
const DIAL_TIMEOUT_MS: u64 = 6_000;

/// The client looks for another member once its current member has sent no status report, or has had no
/// leader, for this long.
const TROUBLE_AFTER_MS: u64 = 5 * REPORT_INTERVAL_MS;

/// Size limit of a member's report. The largest report lists the addresses of all members.
const REPORT_MAX_BYTES: u64 = 64 * 1024;

/// A connected member. Dropping it closes the connection.
pub(super) struct Member {
    pub(super) node_id: NodeId,
    /// Each local connection that is forwarded to this member holds a clone.
    pub(super) connection: Arc<Connection>,
    heard: watch::Receiver<Heard>,
    reader: AbortOnDropHandle<()>,
}

struct Heard {
    at: Instant,
    /// When the member last reported a leader.
    leader_at: Option<Instant>,
    cluster: Option<(ClusterId, Vec<Peer>)>,
    observed: Option<SocketAddr>,
}

/// Why a member cannot serve this client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Trouble {
    /// The member does not admit this client's key.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Closed(String),
    #[error("it does not answer")]
    Silent,
    #[error("it is stopping")]
    Stopping,
    #[error("it has no leader")]
    NoLeader,
}

impl From<ConnectionError> for Trouble {
    fn from(error: ConnectionError) -> Self {
        let ConnectionError::ApplicationClosed(close) = &error else {
            return Self::Closed(error.to_string());
        };
        match String::from_utf8_lossy(&close.reason).into_owned() {
            reason if close.error_code == VarInt::from_u32(REFUSED) => Self::Refused(reason),
            reason if reason.is_empty() => Self::Closed("it has stopped".to_owned()),
            reason => Self::Closed(reason),
        }
    }
}

impl Member {
    /// Connects to the member `peer`, sends `hello`, and waits for the member's first status report.
    pub(super) async fn dial(endpoint: &ClientEndpoint, peer: &Peer, hello: &Hello) -> Result<Self, Trouble> {
        let dialed = async {
            let addr = endpoint_addr(&endpoint.dialable(&peer.info))
                .ok_or_else(|| Trouble::Closed("its key is not valid".to_owned()))?;
            let connection = endpoint.gate.connect(addr, ALPN_CLIENT).await;
            let connection = connection.map_err(|error| Trouble::Closed(format!("{error:#}")))?;
            let broken = |error: StreamError| {
                connection.close_reason().map_or(Trouble::Closed(error.to_string()), Trouble::from)
            };
            let (mut send, mut reports) = connection.open_bi().await?;
            write_message(&mut send, hello).await.map_err(broken)?;
            let Report { has_leader, cluster, observed } =
                read_first_within(&mut reports, REPORT_MAX_BYTES).await.map_err(broken)?;
            let (heard_sender, heard) = watch::channel(Heard {
                at: Instant::now(),
                leader_at: has_leader.then(Instant::now),
                cluster,
                observed,
            });
            let reader = AbortOnDropHandle::new(tokio::spawn(read_reports(reports, heard_sender)));
            Ok(Self { node_id: peer.node_id, connection: Arc::new(connection), heard, reader })
        };
        if let Ok(dialed) = tokio::time::timeout(Duration::from_millis(DIAL_TIMEOUT_MS), dialed).await {
            return dialed;
        }
        let tried = endpoint.dialable(&peer.info).addresses;
        let causes = endpoint.outbound.causes_of_dial(&endpoint.iroh, &peer.info, &tried).await;
        Err(Trouble::Closed(cause::append(Trouble::Silent.to_string(), &causes)))
    }

    /// The cluster and its members, as last reported.
    pub(super) fn cluster(&self) -> Option<(ClusterId, Vec<Peer>)> {
        self.heard.borrow().cluster.clone()
    }

    /// The address under which the member sees this client. There is none while the connection is relayed.
    pub(super) fn observed(&self) -> Option<SocketAddr> {
        self.heard.borrow().observed
    }

    /// Whether any local connection is forwarded to this member, or new ones will be.
    pub(super) fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.connection) > 1
    }

    /// Whether the connection has no direct path.
    pub(super) fn is_relayed(&self) -> bool {
        self.connection.paths().iter().all(|path| path.is_relay())
    }

    /// Returns why this member cannot serve the client, or `None` while it can.
    pub(super) fn trouble(&self) -> Option<Trouble> {
        let heard = self.heard.borrow();
        let is_old = |at: Instant| at.elapsed() > Duration::from_millis(TROUBLE_AFTER_MS);
        if let Some(closed) = self.connection.close_reason() {
            Some(closed.into())
        } else if self.reader.is_finished() {
            Some(Trouble::Stopping)
        } else if is_old(heard.at) {
            Some(Trouble::Silent)
        } else {
            // Return `NoLeader` only if a report has arrived since the last one with a leader
            // (`at < heard.at`). Otherwise a member that has just stopped responding would be mistaken for
            // one without a leader.
            heard.leader_at.is_none_or(|at| is_old(at) && at < heard.at).then_some(Trouble::NoLeader)
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.connection.close(VarInt::from_u32(0), b"the client has left");
    }
}

/// Reads the member's status reports until the stream ends, and publishes each through `heard_sender`. It
/// needs no timeout, because QUIC's idle timeout limits the wait for a report.
async fn read_reports(mut reports: RecvStream, heard_sender: watch::Sender<Heard>) {
    while let Ok(Some(len)) = next_len(&mut reports, REPORT_MAX_BYTES).await
        && let Ok(Report { has_leader, cluster, observed }) = read_rest(&mut reports, len).await
    {
        heard_sender.send_modify(|heard| {
            heard.at = Instant::now();
            heard.leader_at = has_leader.then_some(heard.at).or(heard.leader_at);
            heard.cluster = cluster.or(heard.cluster.take());
            heard.observed = observed;
        });
    }
}
