//! Tracks which connections of an endpoint are open, and whether packets arrive on them.

use std::collections::HashMap;

use bytes::Bytes;
use iroh::EndpointId;
use iroh::endpoint::{AfterHandshakeOutcome, Connection, EndpointHooks, WeakConnectionHandle};
use tokio::sync::watch;

/// Tracks an endpoint's connections, both those that it has dialed and those that it has admitted. Clones
/// share the list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connections(watch::Sender<Vec<WeakConnectionHandle>>);

impl Connections {
    /// Returns a receiver that is notified of each new connection.
    pub(super) fn subscribe(&self) -> watch::Receiver<Vec<WeakConnectionHandle>> {
        self.0.subscribe()
    }

    /// Returns the open connections to and from `peer`.
    pub(super) fn of(&self, peer: EndpointId) -> Vec<Connection> {
        self.open().into_iter().filter(|connection| connection.remote_id() == peer).collect()
    }

    /// Waits until `peer` has a connection.
    pub(super) async fn connected(&self, peer: EndpointId) {
        let mut changes = self.subscribe();
        while self.of(peer).is_empty() {
            changes.changed().await.expect("this holds the sender");
        }
    }

    /// Waits until `peer` has no connection.
    pub(super) async fn disconnected(&self, peer: EndpointId) {
        while let Some(connection) = self.of(peer).pop() {
            connection.closed().await;
        }
    }

    /// Returns the open connections, and forgets the closed ones.
    pub(super) fn open(&self) -> Vec<Connection> {
        let mut open = Vec::new();
        self.0.send_if_modified(|handles| {
            open.extend(handles.iter().filter_map(WeakConnectionHandle::upgrade));
            open.retain(|connection| connection.close_reason().is_none());
            *handles = open.iter().map(Connection::weak_handle).collect();
            false
        });
        open
    }
}

impl EndpointHooks for Connections {
    async fn after_handshake(&self, connection: &Connection) -> AfterHandshakeOutcome {
        self.0.send_modify(|handles| handles.push(connection.weak_handle()));
        AfterHandshakeOutcome::Accept
    }
}

/// Sends an empty datagram, which the peer's QUIC stack must acknowledge. Does nothing if the connection has
/// just closed.
pub(crate) fn ping(connection: &Connection) {
    connection.send_datagram(Bytes::new()).ok();
}

/// Returns the number of datagrams that each connection has received over iroh's selected path, keyed by the
/// connection's `stable_id`.
pub(crate) fn received(connections: &[Connection]) -> HashMap<usize, u64> {
    let of_one = |connection: &Connection| {
        let paths = connection.paths();
        let chosen = paths.iter().filter(|path| path.is_selected());
        (connection.stable_id(), chosen.map(|path| path.stats().udp_rx.datagrams).sum::<u64>())
    };
    connections.iter().map(of_one).collect()
}

/// Whether any connection has received a datagram since `before`. For a connection that is new since then,
/// any datagram counts.
pub(crate) fn has_grown(before: &HashMap<usize, u64>, now: &HashMap<usize, u64>) -> bool {
    now.iter().any(|(id, count)| *count > before.get(id).copied().unwrap_or(0))
}
