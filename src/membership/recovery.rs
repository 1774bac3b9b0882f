//! Keeps `aspen-node recover` from leaving two clusters that both acknowledge writes.
//!
//! A recovery turns one member into a new cluster. The recovered node and the old members exchange
//! [`notices`] about it. Each old member then decides whether to stop (`decision`), and stores that in its
//! [`record`]. [`watch`] is the state machine that drives these steps.
//!
//! # Invariants
//!
//! - A notice can stop a node, or make it serve again, only if it comes from a member's key.
//! - A stopped node changes none of its data.

mod decision;
mod findings;
pub mod notices;
pub mod record;
pub mod watch;
