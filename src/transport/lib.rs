//! The network of a node: one iroh endpoint, known by its key, with QUIC connections by purpose.
//!
//! It carries Raft's messages, snapshots, requests that followers forward, those of clients, and the sessions of actors.
//! It must never take more from an unknown peer than one short message with a ticket or a proof of the cluster secret,
//! and never let one stream's trouble become another's.
//!
//! Each stage is built from the one before it: the [`NodeEndpoint`] is bound, the [`Dialer`] needs the open storage, Raft
//! starts on the dialer's [`Network`](raft::network::Network), and the [`Server`](server::Server) needs Raft.
//!
//! # Invariants
//! - A connection is admitted by key and purpose in the handshake, and again by what it says at its
//!   hello.
//! - Until then it has two streams and a window of 64 KiB, and strangers use up their own share of
//!   handshakes.
//! - Every message has a size limit, checked before memory is taken, and every wait a bound.
//! - Bulk never shares a connection with heartbeats and votes.

pub mod address_book;
pub mod bootstrap;
pub mod cause;
pub mod cause_report;
pub mod connection;
pub mod crypto_provider;
pub mod discovery;
pub mod endpoint;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod handlers;
pub mod identity;
pub mod interfaces;
mod legacy;
mod open_sockets;
pub mod outbound;
mod protocols;
pub mod raft;
pub mod relay;
mod relay_listener;
mod relay_mux;
mod rollback;
pub mod secret_file;
pub mod server;
pub mod split;
#[cfg(test)]
mod tests;
pub mod ticket;
pub mod tunnel;
pub mod wire;

pub use aspen_raft::guard::OpenedStorage;

pub use self::connection::dialer::Dialer;
pub use self::connection::links::PeerConnection;
pub use self::connection::rate_limit::STRANGERS_MAX_COUNT;
pub use self::endpoint::quic::LinkTimeouts;
pub use self::endpoint::{BindError, EndpointSettings, NodeEndpoint};

/// Time to set up a connection: handshake and hello.
pub const WIRE_CONNECT_TIMEOUT_MS: u64 = 3_000;

/// Time in which the other nodes of one network must find a node that moves to another address.
pub const FOLLOWED_WITHIN_MS: u64 = 5_000;
