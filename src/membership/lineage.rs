//! Keeps one cluster to one history when data directories are rolled back (ADR 0064).
//!
//! Raft is safe only while no node forgets what it has stored. So nodes report their progress whenever they connect
//! ([`testimony`]), and remember what the others have reported (`evidence`). From both, the state machine in [`participation`]
//! decides whether this node and each peer may vote and serve. [`comparison`] decides whether a leader's entries continue this
//! node's log, and [`findings`] says what an operator can do.
//!
//! # Invariants
//! - A data directory that is proven to be rolled back never again votes, leads or serves.
//! - A node of another cluster changes nothing.
//! - A node neither makes nor adopts a proof of a rollback against a node whose history has gone on beyond its own.
//! - A node that starts neither votes, campaigns nor acknowledges entries until it has asked the others.

pub mod comparison;
mod evidence;
pub mod findings;
pub mod participation;
pub mod testimony;
