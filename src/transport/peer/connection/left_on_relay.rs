//! Moves relayed connections to a direct path if iroh fails to do so. That happens in two cases:
//!
//! - When iroh finds a direct path to a node, it opens that path on every connection to the node. If this
//!   fails on one connection, iroh tries again only when a new connection is added.
//! - When a node's router gets a new address, iroh still selects the old address (`chosen_path.rs`). The
//!   connections that this node has dialed then stay on the relay.

use std::time::{Duration, Instant};

use aspen_model::Peer;
use futures::future::BoxFuture;

use super::dialer::Dialer;
use super::links::ConnectionClass;
use super::worn_out::Draining;

/// Pause between two checks for connections that are stuck on the relay. It is longer than iroh takes to open
/// a direct path.
const CHECK_INTERVAL_MS: u64 = 5_000;

/// Periodically opens a short-lived connection to each node that has both direct and relayed connections. The
/// new connection makes iroh retry the direct path on the relayed ones. Also replaces connections that are
/// running out of QUIC path IDs. The future never completes.
pub fn move_off_relay(dialer: Dialer) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut draining = Draining::default();
        loop {
            aspen_raft::ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
            draining.close_drained(Instant::now());
            for peer in dialer.endpoint.book.all() {
                draining.replace_worn_out(&dialer, &peer).await;
                let Peer { node_id, info } = peer;
                let connections = dialer.connections_of(info.public_key);
                let is_relayed = connections.iter().any(|connection| connection.is_relayed);
                let is_direct =
                    connections.iter().any(|connection| connection.path.is_some() && !connection.is_relayed);
                if is_relayed && is_direct {
                    tracing::debug!(peer = %node_id, "a connection to node {node_id} was left on the relay");
                    // If this dial gets no answer and the node may have changed its address, the dialer
                    // closes all connections to the node. After any other failure, the next check dials
                    // again.
                    dialer.dial_with_timeout(node_id, ConnectionClass::Control).await.ok();
                }
            }
        }
    })
}
