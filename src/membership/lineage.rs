//! Keeps a cluster's history from forking when a data directory is rolled back, that is, replaced by an older copy (ADR 0064).
//!
//! Raft is safe only while no node forgets what it has stored. So nodes report their progress whenever they connect
//! ([`testimony`]), and remember what the others have reported (`evidence`). From both, the state machine in [`participation`]
//! decides whether this node and each peer may vote and serve. [`comparison`] decides whether a leader's entries continue this
//! node's log, and [`findings`] says what an operator can do.
//!
//! # Invariants
//!
//! - A data directory that is proven to be rolled back never again votes, leads or serves.
//! - A node of another cluster affects none of these decisions.
//! - If another node's history has gone on beyond this node's, this node neither makes nor adopts a rollback proof against it.
//! - A starting node neither votes, campaigns nor acknowledges entries until it has asked the other nodes whether it was rolled back.

pub mod comparison;
mod evidence;
pub mod findings;
pub mod participation;
pub mod testimony;
