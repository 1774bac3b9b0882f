//! Distinguishes a stalled connection from a slow one, on which a large message may take longer than any
//! timeout.

use std::time::Duration;

use iroh::endpoint::Connection;

/// The fewest bytes that a connection must move between two checks to count as making progress. Keep-alives
/// and QUIC's probes for a lost peer amount to far fewer.
const PROGRESS_MIN_BYTES: u64 = 64 * 1024;

/// Waits until the connection stalls, which means that it moves fewer than `PROGRESS_MIN_BYTES` in three
/// quarters of `timeout`. It never returns before `timeout` has passed.
pub(crate) async fn stalled(connection: &Connection, timeout: Duration) {
    let moved = || {
        let stats = connection.stats();
        stats.udp_tx.bytes + stats.udp_rx.bytes
    };
    // Wait a quarter of the timeout before the first measurement. Most callers drop this future by then, so
    // the statistics need not be read at all. The wait also keeps an initial burst of data from counting as
    // progress.
    tokio::time::sleep(timeout / 4).await;
    loop {
        let before = moved();
        tokio::time::sleep(timeout * 3 / 4).await;
        if moved().saturating_sub(before) < PROGRESS_MIN_BYTES {
            return;
        }
    }
}
