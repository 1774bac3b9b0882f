//! Raft consensus, built on openraft, and the guard that keeps a node with a rolled-back data directory from
//! voting.
//!
//! This crate must never import the network code: the crate `node` passes a network in.

pub mod backend;
pub mod clock_offset;
pub mod consensus;
pub mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
pub mod guard;
pub mod peers;
pub mod ticks;

/// A running Raft node.
pub type RaftHandle = openraft::Raft<aspen_store::types::TypeConfig, consensus::apply_from_log::ApplyFromLog>;
