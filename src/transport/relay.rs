//! The relay that a node can serve for its own cluster.

mod pending;
mod server;

use aspen_access::open_files::RELAY_ARRIVALS_MAX_COUNT;

pub use self::server::RelayServer;

/// Connections from one address, or of IPv6 from one network, that are not admitted yet. As many are left to
/// all others.
pub(crate) const RELAY_ARRIVALS_OF_SOURCE_MAX_COUNT: usize = 64;

/// Time for a connection to the relay to prove its key, and for all connections to end at a stop.
pub(crate) const RELAY_HANDSHAKE_TIMEOUT_MS: u64 = 5_000;

const _: () = assert!(RELAY_ARRIVALS_OF_SOURCE_MAX_COUNT * 2 <= RELAY_ARRIVALS_MAX_COUNT);
