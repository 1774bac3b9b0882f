//! Metrics of the traffic with each peer, under etcd's metric names. The values are sampled from QUIC's
//! statistics, so they add no work per message.
//!
//! # Invariants
//!
//! - Labels hold only the IDs of admitted nodes.
//! - No handle to a series is kept, because the node drops a peer's series when they are idle.
//! - Sampling never keeps a connection open, and stops when the connection closes.

use std::pin::pin;
use std::time::Duration;

use aspen_model::NodeId;
use iroh::endpoint::{Connection, ConnectionStats};
use metrics::{Counter, counter, histogram};

use super::links::PeerConnection;
use crate::wire::messages::ALPN_RAFT;

/// Pause between two samples of a connection, well below the usual scrape intervals.
const SAMPLE_INTERVAL_MS: u64 = 2_000;

/// Returns the counter behind etcd's metric of send failures to `peer`. Aspen counts only failed dials in it,
/// and not requests that are answered late. Counting those would raise false alarms, because etcd's alert
/// reports a member as down after just one failure a minute.
pub(super) fn send_failures(peer: NodeId) -> Counter {
    counter!("etcd_network_peer_sent_failures_total", "To" => label(peer))
}

/// Spawns a task that periodically records the connection's bytes and round-trip time in the metrics for
/// `peer`. The task ends when the connection closes.
pub(super) fn sample(peer: NodeId, connection: &Connection) {
    let mut sent = ByteCount::default();
    let mut received = ByteCount::default();
    let mut count = move |stats: ConnectionStats| {
        let sent_bytes = sent.advance_to(stats.udp_tx.bytes);
        let received_bytes = received.advance_to(stats.udp_rx.bytes);
        counter!("etcd_network_peer_sent_bytes_total", "To" => label(peer)).increment(sent_bytes);
        counter!("etcd_network_peer_received_bytes_total", "From" => label(peer)).increment(received_bytes);
        send_failures(peer).increment(0);
        received_bytes
    };
    let round_trips = move || histogram!("etcd_network_peer_round_trip_time_seconds", "To" => label(peer));
    // All series of the peer exist from the start of its connection.
    count(connection.stats());
    drop(round_trips());
    let handle = connection.weak_handle();
    let closed = handle.closed();
    tokio::spawn(async move {
        let mut closed = pin!(closed);
        let closed = loop {
            tokio::select! {
                biased;
                closed = &mut closed => break closed,
                () = aspen_raft::ticks::pause(Duration::from_millis(SAMPLE_INTERVAL_MS)) => {}
            }
            let Some(connection) = handle.upgrade() else { return };
            let received_bytes = count(connection.stats());
            // Record a round trip only if data has arrived, because QUIC keeps its last estimate for an
            // unresponsive peer.
            if received_bytes > 0
                && connection.alpn() == ALPN_RAFT
                && let Some(rtt) = PeerConnection::of(&connection, None).rtt
            {
                round_trips().record(rtt);
            }
        };
        if let Some(closed) = closed {
            count(closed.stats);
        }
    });
}

/// Formats a node ID as a metric label. It is hexadecimal, like etcd's member IDs.
fn label(peer: NodeId) -> String {
    format!("{:x}", peer.0)
}

/// The bytes of one connection that were already added to the counter which all connections to the peer
/// share.
#[derive(Default)]
struct ByteCount {
    counted_bytes: u64,
}

impl ByteCount {
    /// Takes the connection's running total of bytes, and returns the increase since the last call.
    fn advance_to(&mut self, total_bytes: u64) -> u64 {
        let new_bytes = total_bytes.saturating_sub(self.counted_bytes);
        self.counted_bytes += new_bytes;
        new_bytes
    }
}
