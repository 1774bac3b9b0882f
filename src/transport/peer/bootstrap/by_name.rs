//! Calls between nodes that know only each other's host names and a shared secret (ADR 0052).
//!
//! The caller first finds out the public key of the node at an address (`key_scan`). It then connects to the
//! node with that key, and sends one request. Each side proves that it knows the secret by sending an HMAC,
//! computed over bytes that are unique to the TLS connection (`secret`).
//!
//! # Invariants
//!
//! - A caller that has not proved that it knows the secret gets no answer, and changes nothing.
//! - An answer without a valid proof is never used.
//! - A request has at most `NAME_REQUEST_MAX_BYTES`, and every wait has a timeout.

pub mod caller;
mod secret;
pub mod server;

use aspen_membership::bootstrap::by_name::Affiliation;
use aspen_model::PublicKey;
use serde::{Deserialize, Serialize};

use crate::network::endpoint::quic::WIRE_UNKNOWN_WINDOW_BYTES;
use crate::ticket::join::JoinSecret;
pub(crate) use crate::wire::protocols::NAME_REQUEST_MAX_BYTES;

/// The most host names in the setting `initial_cluster`. Raft gains nothing from more voters, and each name
/// has to be polled.
pub const INITIAL_CLUSTER_MAX_COUNT: usize = 15;

/// Size limit of an answer. The largest answer lists all host names, each with its node's key.
pub(crate) const NAME_ANSWER_MAX_BYTES: u64 = 16 * 1024;

const _: () = assert!(NAME_REQUEST_MAX_BYTES < WIRE_UNKNOWN_WINDOW_BYTES as u64);

/// The QUIC close code for a caller that failed to prove that it knows the cluster secret.
const WRONG_SECRET: u32 = 401;

/// The QUIC close code by which a node reports that it has no cluster secret.
const NO_SECRET: u32 = 404;

/// A message, together with proof that its sender knows the cluster secret.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Proved<T> {
    pub proof: [u8; 32],
    pub message: T,
}

/// A request to a node that the caller knows only by host name. Add new variants only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks for the callee's [`Affiliation`]: whether it belongs to a cluster.
    Affiliation {
        /// The host name that the caller dialed, which tells a callee behind NAT its own name. It is set only
        /// if the callee is the only node at that name.
        dialed: Option<String>,
    },
    /// Asks a member for a join ticket.
    Admit {
        /// The caller's host name.
        name: String,
        /// The keys that members have on record for the caller's host name. The caller asks to replace these
        /// keys with its own.
        replaces: Vec<PublicKey>,
    },
}

/// The response to a `Request`. Add new variants only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The answer to [`Request::Affiliation`].
    Affiliation(Affiliation),
    /// Grants a `Request::Admit`. Holds the secret of a join ticket that is valid for one node.
    Admitted(JoinSecret),
    /// Denies a `Request::Admit` for now, with the reason why the caller gets no join ticket.
    Refused(String),
}
