//! Prevents split brain: a cluster must never split into two that both acknowledge writes. To this end, nodes
//! exchange messages called statements.
//!
//! A `statement` lists the runs of `aspen-node recover` that its sender knows of. It also has the sender's
//! testimony: how far its log goes, whether it votes and serves, and which rollbacks it knows of. The
//! [`watch`] module sends statements without the usual hello exchange, so they also reach nodes that refuse
//! each other's hellos. The `membership` crate decides how to react to a statement.
//!
//! # Invariants
//!
//! - A node whose cluster was replaced by a recovery connects to members only to exchange statements.
//! - The node on which the recovery ran uses a temporary key pair to dial the members that the recovery
//!   removed. That node may be a copy of one that still runs. If both used the same key, iroh would mistake
//!   the copy's address for the original's.

mod asking;
pub mod record_file;
pub(crate) mod statement;
pub mod watch;
