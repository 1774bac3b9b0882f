//! Calls between nodes that know only each other's host names and a shared secret (ADR 0052).
//!
//! The caller learns the key at an address (`key_scan`), connects to that key, and sends one request. Each side proves
//! the secret with an HMAC of the connection's TLS exporter (`secret`).
//!
//! # Invariants
//! - A caller that has not proved the secret gets no answer, and changes nothing.
//! - An answer without a valid proof is never used.
//! - A request has at most `NAME_REQUEST_MAX_BYTES`, and every wait has a timeout.

pub mod caller;
mod key_scan;
pub mod secret;
pub mod server;

use aspen_membership::bootstrap::by_name::Affiliation;
use aspen_model::PublicKey;
use serde::{Deserialize, Serialize};

use crate::network::endpoint::quic::WIRE_UNKNOWN_WINDOW_BYTES;
use crate::ticket::join::JoinSecret;
pub(crate) use crate::wire::protocols::NAME_REQUEST_MAX_BYTES;

/// The most host names in the setting `initial_cluster`. Raft gains nothing from more voters, and each name has to be polled.
pub const INITIAL_CLUSTER_MAX_COUNT: usize = 15;

/// Size limit of an answer. The largest answer lists all host names, each with its node's key.
pub(crate) const NAME_ANSWER_MAX_BYTES: u64 = 16 * 1024;

const _: () = assert!(NAME_REQUEST_MAX_BYTES < WIRE_UNKNOWN_WINDOW_BYTES as u64);

/// The code that closes a connection whose caller has not proved the secret.
const WRONG_SECRET: u32 = 401;

/// The code that closes a connection to a node without a secret.
const NO_SECRET: u32 = 404;

/// A message with its sender's proof of the secret.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Proved<T> {
    pub proof: [u8; 32],
    pub message: T,
}

/// What a node asks. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks for the callee's [`Affiliation`].
    Affiliation {
        /// The host name that the caller dialed, if the callee is the only node at that name. This is how a node behind NAT
        /// learns its own name.
        dialed: Option<String>,
    },
    /// Asks a member for a join ticket.
    Admit {
        /// The caller's name.
        name: String,
        /// The keys that members have recorded for the caller's host name. The caller's key is to replace them.
        replaces: Vec<PublicKey>,
    },
}

/// What a node answers. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The answer to [`Request::Affiliation`].
    Affiliation(Affiliation),
    /// The secret of a join ticket for one node.
    Admitted(JoinSecret),
    /// Why the caller gets no ticket now.
    Refused(String),
}
