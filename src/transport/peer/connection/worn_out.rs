//! Replaces connections that are running out of QUIC path IDs.
//!
//! Each time that a direct path fails, iroh opens a path that the peer never sees. noq, iroh's QUIC library,
//! never frees the ID of such a path, so each failure leaks IDs. A connection without free IDs stays on the
//! relay. It also cannot do NAT hole punching for the other connections to the peer.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use aspen_model::{NodeId, Peer, limits};
use iroh::endpoint::{Connection, Side};

use super::dialer::Dialer;
use super::errors::LinkError;
use super::links::{ConnectionClass, close};
use crate::network::endpoint::quic::PATHS_MAX_COUNT;
use crate::wire::messages::DIAL_AGAIN;

/// A connection that uses only the relay is replaced once it has leaked this many QUIC path IDs. Its
/// remaining IDs are enough for its open paths and for one more path failure.
const LOST_PATH_IDS_MAX_COUNT: u64 = PATHS_MAX_COUNT as u64 / 2;

/// Connections that have been replaced, but stay open so that their in-flight requests can finish. Each is
/// stored with the time at which it is to be closed.
#[derive(Default)]
pub(crate) struct Draining(Vec<(Connection, Instant)>);

impl Draining {
    /// Replaces each connection that this node has dialed to `peer`, if it is running out of path IDs and
    /// uses only the relay.
    pub(super) async fn replace_worn_out(&mut self, dialer: &Dialer, peer: &Peer) {
        for old in dialer.links.connections_of(peer.info.public_key).into_iter().filter(is_worn_out) {
            // If the replacement fails, stop here. The next periodic check tries again.
            let Ok(()) = self.replace(dialer, peer.node_id, old).await else { return };
        }
    }

    /// Replaces the connection `old` to `peer` by dialing a new one. `old` stays open for a while, so that
    /// its in-flight requests can finish.
    pub(crate) async fn replace(
        &mut self,
        dialer: &Dialer,
        peer: NodeId,
        old: Connection,
    ) -> Result<(), LinkError> {
        if self.0.iter().any(|(draining, _)| draining.stable_id() == old.stable_id()) {
            return Ok(());
        }
        let mut drain_ms = limits::REQUEST_TIMEOUT_MS;
        // Dial a replacement only for the classes `Control` and `Data`. A connection of any other class is
        // dialed again by the task that uses it, once the old one is closed.
        for class in [ConnectionClass::Control, ConnectionClass::Data] {
            let slot = dialer.links.slot(peer, class);
            let is_here = slot.lock().await.as_ref().is_some_and(|used| used.stable_id() == old.stable_id());
            if is_here {
                let new = dialer.dial_with_timeout(peer, class).await?;
                *slot.lock().await = Some(new);
                dialer.links.replacements.fetch_add(1, Ordering::AcqRel);
                if class == ConnectionClass::Data {
                    drain_ms = limits::LARGE_DELETE_TIMEOUT_MS;
                }
            }
        }
        tracing::debug!(%peer, "a connection to node {} has few path IDs left", peer);
        self.0.push((old, Instant::now() + Duration::from_millis(drain_ms)));
        Ok(())
    }

    /// Closes the replaced connections whose grace period for in-flight requests has ended.
    pub(crate) fn close_drained(&mut self, now: Instant) {
        let drained: Vec<Connection> =
            self.0.extract_if(.., |(_, until)| *until <= now).map(|(old, _)| old).collect();
        close(&drained, DIAL_AGAIN, b"the connection has few path IDs left");
    }
}

fn is_worn_out(connection: &Connection) -> bool {
    // Count the leaked path IDs. The peer answers a `PATH_ABANDON` frame for each path that it has seen, so
    // each unanswered frame stands for one leaked ID.
    let stats = connection.stats();
    let lost_count = stats.frame_tx.path_abandon.saturating_sub(stats.frame_rx.path_abandon);
    connection.side() == Side::Client
        && (lost_count >= LOST_PATH_IDS_MAX_COUNT || stats.frame_tx.paths_blocked > 0)
        && connection.paths().iter().all(|path| path.is_relay())
}
