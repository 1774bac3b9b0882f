//! Prevents split brain: nodes exchange statements, so that a cluster never splits into two that both acknowledge writes.
//!
//! A `statement` lists the runs of `aspen-node recover` that its sender knows of. It also has the sender's testimony: how far
//! its log goes, whether it votes and serves, and which rollbacks it knows of. The [`watch`] module sends statements without the
//! usual hello exchange, so they also reach nodes that refuse each other's hellos. The `membership` crate decides how to react
//! to a statement.
//!
//! # Invariants
//!
//! - A node whose cluster was replaced by a recovery connects to members only to exchange statements.
//! - The recovered node dials under a temporary key. It may be a copy of a node that still runs, and under the same key iroh
//!   would mistake its address for the original's.

mod asking;
pub mod record_file;
pub(crate) mod statement;
pub mod watch;
