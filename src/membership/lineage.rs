//! Keeps one cluster to one history when data directories are rolled back (ADR 0064).
//!
//! Raft is safe only while no node forgets. So nodes give a [`testimony`] whenever they meet, and remember what the others
//! have said (`evidence`). [`participation`] is the state machine that decides from both whether this node, and each peer, takes
//! part. [`comparison`] decides whether a leader's entries continue this node's log, and [`findings`] says what an operator
//! can do.
//!
//! # Invariants
//! - A directory that a proof binds never again votes, leads or serves.
//! - A node of another cluster changes nothing.
//! - No proof is made or adopted against a history that has gone on beyond the witness's.
//! - A node that starts neither votes, campaigns nor acknowledges entries until it has asked the others.

pub mod comparison;
mod evidence;
pub mod findings;
pub mod participation;
pub mod testimony;
