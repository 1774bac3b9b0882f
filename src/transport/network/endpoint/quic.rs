//! QUIC's timeouts and flow control, for admitted peers and for unknown ones.

use std::sync::Arc;
use std::time::Duration;

pub use aspen_raft::consensus::timings::LinkTimeouts;
use iroh::endpoint::{Connection, QuicTransportConfig, QuicTransportConfigBuilder, VarInt};

use super::congestion::ByDistance;
use super::reach::Relay;

/// Streams that one peer may have open at a time on one connection.
pub(crate) const WIRE_STREAMS_MAX_COUNT: u32 = 1_024;

/// Unread bytes that an admitted peer may have sent on all streams of a connection. Eight busy streams
/// need less.
const WIRE_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// Unread bytes on one stream: 100 Mbit/s for two round trips of 80 ms, as the repair of a lost packet takes. It must stay
/// below 2,048 packets of the least size, because noq closes a connection whose stream has more than 1,024 gaps.
const WIRE_STREAM_WINDOW_BYTES: u32 = 2_000_000;

/// Paths of one connection. It needs few, but loses some IDs permanently (`connection/worn_out.rs`).
pub(crate) const PATHS_MAX_COUNT: u32 = 16;

/// A path's timeout runs from its first unanswered packet, so the time until a ping delays the change to another path.
const PINGS_PER_PATH_TIMEOUT: u32 = 4;

/// It covers a round trip on one network, and a late timer.
const PING_DELAY_MS: u64 = 50;

/// Time between QUIC's own pings on a connection that `connection/keep_alive.rs` watches. iroh allows no more.
const RARE_PING_INTERVAL: Duration = Duration::from_secs(5);

/// Received datagrams that are kept. They are pings, and nothing reads them.
const DATAGRAM_BUFFER_BYTES: usize = 256;

/// Streams that a caller may open before it is admitted: one for its hello or its ticket, and a second one,
/// which shows that it did not wait for the answer.
pub(crate) const WIRE_UNKNOWN_STREAMS_MAX_COUNT: u32 = 2;

/// Unread bytes that a caller may have sent before it is admitted. Its hello has a few hundred.
pub(crate) const WIRE_UNKNOWN_WINDOW_BYTES: u32 = 64 * 1024;

pub(crate) fn quic(timeouts: &LinkTimeouts) -> QuicTransportConfig {
    dialing(timeouts).build()
}

/// The same for a connection that the dialer keeps.
pub(crate) fn quic_to_peer(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfig {
    let interval = RARE_PING_INTERVAL.saturating_sub(ping_delay(relay));
    with_rare_pings(dialing(timeouts), relay, interval, timeouts.idle).build()
}

/// The same for callers, of whom nothing is known yet. They get the rest with [`let_loose`].
pub(crate) fn quic_of_unknown(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfig {
    accepting(timeouts, relay).build()
}

/// The same for a caller at the address of a known node.
pub(crate) fn quic_of_peer(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfig {
    with_rare_pings(accepting(timeouts, relay), relay, RARE_PING_INTERVAL, LinkTimeouts::wan().idle).build()
}

fn dialing(timeouts: &LinkTimeouts) -> QuicTransportConfigBuilder {
    quic_builder(timeouts).max_concurrent_bidi_streams(VarInt::from_u32(WIRE_STREAMS_MAX_COUNT))
}

fn accepting(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfigBuilder {
    // The shorter idle timeout of the two sides counts. Nodes keep theirs, and a client gets time to change its network.
    quic_builder(&LinkTimeouts { idle: LinkTimeouts::wan().idle, ..*timeouts })
        .default_path_keep_alive_interval(timeouts.path_idle / PINGS_PER_PATH_TIMEOUT + ping_delay(relay))
        .max_concurrent_bidi_streams(VarInt::from_u32(WIRE_UNKNOWN_STREAMS_MAX_COUNT))
        .receive_window(VarInt::from_u32(WIRE_UNKNOWN_WINDOW_BYTES))
}

/// Without a relay, a connection has no other path to change to, and QUIC's timers only back up `connection/keep_alive.rs`.
fn with_rare_pings(
    builder: QuicTransportConfigBuilder,
    relay: &Relay,
    interval: Duration,
    idle: Duration,
) -> QuicTransportConfigBuilder {
    if !matches!(relay, Relay::Disabled) {
        return builder;
    }
    let timeout = RARE_PING_INTERVAL + idle;
    builder
        .keep_alive_interval(interval)
        .default_path_keep_alive_interval(interval)
        .max_idle_timeout(Some(timeout.try_into().expect("the idle timeout is some seconds")))
        .default_path_max_idle_timeout(timeout)
}

/// Gives a caller that was let in what a connection may have.
pub(crate) fn let_loose(connection: &Connection) {
    connection.set_receive_window(VarInt::from_u32(WIRE_WINDOW_BYTES));
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(WIRE_STREAMS_MAX_COUNT));
}

// noq can panic when it asks for another acknowledgement frequency, so `clippy.toml` forbids that setting.
#[deny(clippy::disallowed_methods)]
pub(crate) fn quic_builder(timeouts: &LinkTimeouts) -> QuicTransportConfigBuilder {
    let idle = timeouts.idle.try_into().expect("the idle timeout is some seconds");
    QuicTransportConfig::builder()
        .congestion_controller_factory(Arc::new(ByDistance))
        .stream_receive_window(VarInt::from_u32(WIRE_STREAM_WINDOW_BYTES))
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(timeouts.keep_alive)
        .default_path_max_idle_timeout(timeouts.path_idle)
        .default_path_keep_alive_interval(timeouts.path_idle / PINGS_PER_PATH_TIMEOUT)
        .max_concurrent_multipath_paths(PATHS_MAX_COUNT)
        .receive_window(VarInt::from_u32(WIRE_WINDOW_BYTES))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
}

/// How much later than its caller a node pings. The caller's ping and its acknowledgement serve both sides, and on one
/// network both would otherwise ping at the same moment.
fn ping_delay(relay: &Relay) -> Duration {
    match relay {
        Relay::Disabled => Duration::from_millis(PING_DELAY_MS),
        // Acknowledgements take the direct path even if it is dead, so the caller needs this side's pings over the relay.
        Relay::N0 | Relay::Url(_) => Duration::ZERO,
    }
}
