//! Exchanges statements with other nodes, so that a cluster never splits into two that both acknowledge writes.
//!
//! A `statement` has a node's testimony and what it knows of runs of `aspen-node recover`. The [`watch`] sends it without a hello,
//! so it also passes between nodes that refuse each other. The crate `membership` decides what follows from it.
//!
//! # Invariants
//! - A node that a recovery has stopped connects to members only for these exchanges.
//! - The recovered node dials under a temporary key. If it is a copy of a running node, iroh would otherwise mistake
//!   its address for the original's.

mod asking;
pub mod record_file;
pub(crate) mod statement;
pub mod watch;
