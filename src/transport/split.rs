//! Keeps `aspen-node recover` from leaving two clusters that both acknowledge writes.
//!
//! The recovered node and the old members exchange statements (`statement`), whichever side can dial (`watch`). Each old member
//! then decides whether to stop (`decision`), and stores that (`record`).
//!
//! # Invariants
//! - Only a member's key can stop a node, or make it serve again.
//! - A stopped node has no connections to members but these exchanges, and changes none of its data.
//! - The recovered node dials these exchanges under a temporary key. If it is a copy, iroh would otherwise take its address
//!   for the original's.

mod decision;
mod findings;
pub mod record;
pub(crate) mod statement;
pub mod watch;
