//! The network of a node: one iroh endpoint, known by its key, with QUIC connections by purpose.
//!
//! It carries Raft's messages, snapshots, requests that followers forward, those of clients, and the sessions of actors.
//! It must never take more from an unknown peer than one short message with a ticket or a proof of the cluster secret,
//! and never let one stream's trouble become another's.
//!
//! Each stage is built from the one before it: the [`NodeEndpoint`] is bound, the [`Dialer`] needs the open storage, Raft
//! starts on the dialer's [`Network`](peer::raft::network::Network), and the [`Server`](peer::server::Server) needs Raft.
//!
//! # Invariants
//! - A connection is admitted by key and purpose in the handshake, and again by what it says at its
//!   hello.
//! - Until then it has two streams and a window of 64 KiB, and strangers use up their own share of
//!   handshakes.
//! - Every message has a size limit, checked before memory is taken, and every wait a bound.
//! - Bulk never shares a connection with heartbeats and votes.

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod network;
pub mod peer;
pub mod secret_file;
#[cfg(test)]
mod tests;
pub mod ticket;
pub mod wire;

pub use aspen_raft::guard::OpenedStorage;

pub use self::network::endpoint::quic::LinkTimeouts;
pub use self::network::endpoint::{BindError, EndpointSettings, NodeEndpoint};
pub use self::peer::connection::dialer::Dialer;
pub use self::peer::connection::links::PeerConnection;
pub use self::peer::connection::rate_limit::STRANGERS_MAX_COUNT;

/// Time to set up a connection: handshake and hello.
pub const WIRE_CONNECT_TIMEOUT_MS: u64 = 3_000;

/// Time in which the other nodes of one network must find a node that moves to another address.
pub const FOLLOWED_WITHIN_MS: u64 = 5_000;
