//! Consensus by openraft, and the guard that keeps rolled-back disks from voting.
//!
//! It must never import the network: `node` injects one.

pub mod backend;
pub mod clock_offset;
pub mod consensus;
pub mod forward;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod guard;
pub mod peers;
pub mod ticks;

/// A running Raft node.
pub type RaftHandle = openraft::Raft<aspen_store::types::TypeConfig, consensus::apply_from_log::ApplyFromLog>;
