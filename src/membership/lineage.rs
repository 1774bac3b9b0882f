//! Keeps a cluster's history from forking when a data directory is rolled back, that is, replaced by an older
//! copy (ADR 0064).
//!
//! Raft is safe only while no node forgets what it has stored. So nodes check each other whenever they
//! connect:
//!
//! - [`testimony`] defines the report in which a node states how far its log goes.
//! - `evidence` remembers what other nodes have reported.
//! - [`participation`] decides from both whether this node and each peer may vote and serve.
//! - [`comparison`] decides whether a leader's entries continue this node's log.
//! - [`findings`] tells the operator what to do.
//!
//! # Invariants
//!
//! - A data directory that is proven to be rolled back never again votes, leads or serves.
//! - A node of another cluster affects none of these decisions.
//! - If another node's history has gone on beyond this node's, this node does not treat that node as rolled
//!   back. It creates no proof of that rollback, and accepts none from a peer.
//! - A node that starts with a log neither votes, campaigns nor acknowledges entries until it has asked the
//!   other nodes whether it was rolled back. A sole voter does not wait for the answers before it leads.

pub mod comparison;
mod evidence;
pub mod findings;
pub mod participation;
pub mod testimony;
