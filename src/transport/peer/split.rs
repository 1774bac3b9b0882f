//! Exchanges statements with other nodes, so that a cluster never splits into two that both acknowledge writes.
//!
//! A `statement` has what a node knows of runs of `aspen-node recover`, and its testimony: how far its log goes, whether it
//! votes and serves, and which rollbacks it knows of. The [`watch`] module sends it without a hello, so that even nodes that
//! refuse each other's hellos exchange statements. The crate `membership` decides what follows from a statement.
//!
//! # Invariants
//! - A node whose cluster was replaced by a recovery connects to members only for these exchanges.
//! - The recovered node dials under a temporary key. It may be a copy of a node that still runs, and under the same key iroh
//!   would mistake its address for the original's.

mod asking;
pub mod record_file;
pub(crate) mod statement;
pub mod watch;
