//! Distinguishes a stalled connection from a slow one, on which a large message may take longer than any timeout.

use std::time::Duration;

use iroh::endpoint::Connection;

/// Bytes that count as progress. Keep-alives and probes for a lost peer stay far below.
const PROGRESS_MIN_BYTES: u64 = 64 * 1024;

/// Returns after `timeout`, or later if data still moves on the connection.
pub(crate) async fn stalled(connection: &Connection, timeout: Duration) {
    let moved = || {
        let stats = connection.stats();
        stats.udp_tx.bytes + stats.udp_rx.bytes
    };
    // Most waits end within this first quarter, and so never read the statistics. The pause also keeps a burst at
    // the start from counting as progress.
    tokio::time::sleep(timeout / 4).await;
    loop {
        let before = moved();
        tokio::time::sleep(timeout * 3 / 4).await;
        if moved().saturating_sub(before) < PROGRESS_MIN_BYTES {
            return;
        }
    }
}
