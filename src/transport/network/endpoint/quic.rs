//! QUIC's timeouts and flow control, for admitted peers and for unknown ones.

use std::sync::Arc;
use std::time::Duration;

pub use aspen_raft::consensus::timings::LinkTimeouts;
use iroh::endpoint::{Connection, QuicTransportConfig, QuicTransportConfigBuilder, VarInt};

use super::congestion::ByDistance;
use super::reach::Relay;

/// Streams that one peer may have open at a time on one connection.
pub(crate) const WIRE_STREAMS_MAX_COUNT: u32 = 1_024;

/// The most unread bytes that an admitted peer may have sent on all streams of a connection together. It is enough for
/// eight busy streams.
const WIRE_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// The most unread bytes on one stream. It allows 100 Mbit/s for two round trips of 80 ms, which is the time to repair
/// a lost packet. It must stay below 2,048 packets of the smallest size, because noq closes a connection whose stream
/// has more than 1,024 gaps.
const WIRE_STREAM_WINDOW_BYTES: u32 = 2_000_000;

/// The most paths of one connection. A connection needs few, but permanently loses some path IDs
/// (`connection/worn_out.rs`).
pub(crate) const PATHS_MAX_COUNT: u32 = 16;

/// Pings within one path timeout. The timeout starts at the first unanswered packet, so the wait for the next ping adds
/// to the time before a connection changes to another path.
const PINGS_PER_PATH_TIMEOUT: u32 = 4;

/// How much later than the caller the callee pings. It covers a round trip within one network, and a late timer.
const PING_DELAY_MS: u64 = 50;

/// Time between QUIC's own pings on a connection that `connection/keep_alive.rs` watches. iroh allows no more.
const RARE_PING_INTERVAL: Duration = Duration::from_secs(5);

/// The buffer for received datagrams. It is small, because the only datagrams are pings, which nothing reads.
const DATAGRAM_BUFFER_BYTES: usize = 256;

/// Streams that a caller may open before it is admitted. One carries its hello or its ticket. The second reveals a
/// caller that did not wait for the answer.
pub(crate) const WIRE_UNKNOWN_STREAMS_MAX_COUNT: u32 = 2;

/// Unread bytes that a caller may have sent before it is admitted. Its hello has a few hundred.
pub(crate) const WIRE_UNKNOWN_WINDOW_BYTES: u32 = 64 * 1024;

pub(crate) fn quic(timeouts: &LinkTimeouts) -> QuicTransportConfig {
    dialing(timeouts).build()
}

/// QUIC's settings for a connection to a peer that the dialer opens and keeps.
pub(crate) fn quic_to_peer(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfig {
    let interval = RARE_PING_INTERVAL.saturating_sub(ping_delay(relay));
    with_rare_pings(dialing(timeouts), relay, interval, timeouts.idle).build()
}

/// QUIC's settings for an incoming connection from an unknown caller. [`let_loose`] raises its limits once the caller
/// is admitted.
pub(crate) fn quic_of_unknown(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfig {
    accepting(timeouts, relay).build()
}

/// QUIC's settings for an incoming connection from the address of a known node.
pub(crate) fn quic_of_peer(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfig {
    with_rare_pings(accepting(timeouts, relay), relay, RARE_PING_INTERVAL, LinkTimeouts::wan().idle).build()
}

fn dialing(timeouts: &LinkTimeouts) -> QuicTransportConfigBuilder {
    quic_builder(timeouts).max_concurrent_bidi_streams(VarInt::from_u32(WIRE_STREAMS_MAX_COUNT))
}

fn accepting(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfigBuilder {
    // QUIC uses the shorter of the two sides' idle timeouts. This side offers a long one, so that a calling node keeps
    // its own, and a client gets time to change its network.
    quic_builder(&LinkTimeouts { idle: LinkTimeouts::wan().idle, ..*timeouts })
        .default_path_keep_alive_interval(timeouts.path_idle / PINGS_PER_PATH_TIMEOUT + ping_delay(relay))
        .max_concurrent_bidi_streams(VarInt::from_u32(WIRE_UNKNOWN_STREAMS_MAX_COUNT))
        .receive_window(VarInt::from_u32(WIRE_UNKNOWN_WINDOW_BYTES))
}

/// Makes QUIC ping rarely if the node has no relay. A connection then has no other path to change to, and QUIC's timers
/// are only a fallback for `connection/keep_alive.rs`.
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

/// Raises the receive window and the stream limit of a connection whose caller was admitted.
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
