//! QUIC's timeouts and flow control, for admitted peers and for unknown ones.

use std::sync::Arc;
use std::time::Duration;

pub use aspen_raft::consensus::timings::LinkTimeouts;
use iroh::endpoint::{Connection, QuicTransportConfig, QuicTransportConfigBuilder, VarInt};

use super::congestion::ByDistance;
use super::reach::Relay;

/// Streams that one peer may have open at a time on one connection.
pub(crate) const WIRE_STREAMS_MAX_COUNT: u32 = 1_024;

/// The most unread bytes that an admitted peer may have sent on all streams of a connection together. It is
/// enough for eight busy streams.
const WIRE_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// The receive window of one stream, which is the most unread bytes that a peer may send on it. That is
/// enough to keep sending at 100 Mbit/s while a lost packet is resent, which takes two round trips of 80 ms.
///
/// The window must stay below the total size of 2,048 minimum-size packets. noq, the QUIC library, closes a
/// connection if a stream has more than 1,024 gaps. A larger window could have that many if every second
/// packet were lost.
const WIRE_STREAM_WINDOW_BYTES: u32 = 2_000_000;

/// The most QUIC paths of one connection. A connection uses only a few at a time. But noq, the QUIC library,
/// never frees the IDs of some failed paths, so spare IDs are needed (`connection/worn_out.rs`).
pub(crate) const PATHS_MAX_COUNT: u32 = 16;

/// The number of keep-alive pings that are sent on a path within its idle timeout. That timeout starts only
/// at the first unanswered packet. So with fewer pings, a connection takes longer to notice a dead path and
/// switch to another.
const PINGS_PER_PATH_TIMEOUT: u32 = 4;

/// How much later than the dialing side the accepting side of a connection schedules its keep-alive ping. The
/// dialer's ping then arrives first, and makes the second ping unnecessary. The delay covers a round trip
/// within one network, and a timer that fires late.
const PING_DELAY_MS: u64 = 50;

/// The interval of QUIC's built-in pings on connections that Aspen keeps alive itself, in
/// `connection/keep_alive.rs`. It is the longest interval that iroh allows.
const RARE_PING_INTERVAL: Duration = Duration::from_secs(5);

/// The buffer for received datagrams. It is small, because the only datagrams are pings, which nothing reads.
const DATAGRAM_BUFFER_BYTES: usize = 256;

/// The most streams that a caller may open before it is admitted. One stream carries its hello or its ticket.
/// A second is allowed only so that this node can detect a caller that opens more streams without waiting for
/// the answer to the first.
pub(crate) const WIRE_UNKNOWN_STREAMS_MAX_COUNT: u32 = 2;

/// The receive window of a connection whose caller is not admitted yet. Such a caller needs to send only its
/// hello, which has a few hundred bytes.
pub(crate) const WIRE_UNKNOWN_WINDOW_BYTES: u32 = 64 * 1024;

pub(crate) fn quic(timeouts: &LinkTimeouts) -> QuicTransportConfig {
    dialing(timeouts).build()
}

/// QUIC's settings for the long-lived outgoing connections that `Dialer` opens to other nodes.
pub(crate) fn quic_to_peer(timeouts: &LinkTimeouts, relay: &Relay) -> QuicTransportConfig {
    let interval = RARE_PING_INTERVAL.saturating_sub(ping_delay(relay));
    with_rare_pings(dialing(timeouts), relay, interval, timeouts.idle).build()
}

/// QUIC's settings for an incoming connection from an unknown caller. [`let_loose`] raises its limits once
/// the caller is admitted.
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
    // QUIC uses the shorter of the two sides' idle timeouts. The accepting side offers a long one, so that a
    // calling node's own timeout applies, and a client has time to move to another network.
    quic_builder(&LinkTimeouts { idle: LinkTimeouts::wan().idle, ..*timeouts })
        .default_path_keep_alive_interval(timeouts.path_idle / PINGS_PER_PATH_TIMEOUT + ping_delay(relay))
        .max_concurrent_bidi_streams(VarInt::from_u32(WIRE_UNKNOWN_STREAMS_MAX_COUNT))
        .receive_window(VarInt::from_u32(WIRE_UNKNOWN_WINDOW_BYTES))
}

/// Makes QUIC's keep-alive pings rare, and its idle timeouts long, if the node uses no relay. Frequent pings
/// let a connection switch quickly from a dead path to another, but without a relay there is no other path.
/// `connection/keep_alive.rs` then detects dead connections, and QUIC's timers are only a fallback.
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

// noq can panic when it asks the peer to change its acknowledgement frequency. So `clippy.toml` forbids the
// method that enables such requests, and this attribute enforces that here.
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

/// Returns how much later than the dialing side the accepting side sends its keep-alive ping. The dialer's
/// ping and its acknowledgement show both sides that the path works, so the delayed ping is normally never
/// sent. Without the delay, two nodes on one network would both ping at the same moment.
fn ping_delay(relay: &Relay) -> Duration {
    match relay {
        Relay::Disabled => Duration::from_millis(PING_DELAY_MS),
        // With a relay, both sides must ping, so there is no delay. Acknowledgements take the direct path
        // even if it is dead. The dialing side then hears from this side only through this side's own pings,
        // which arrive over the relay.
        Relay::N0 | Relay::Url(_) => Duration::ZERO,
    }
}
