//! Consensus by openraft, the actor that owns it, and the key-value service on top of it.
//!
//! Reads and writes call [`RaftHandle`] directly; only lifecycle and membership go through the actor.
//! It must never import the network: `node` injects one.

#[cfg(not(madsim))]
pub mod actor;
pub mod backend;
pub mod clock_offset;
pub mod consensus;
pub mod doctor;
pub mod forward;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod guard;
pub mod leader_read;
pub mod peers;
pub mod service;
pub mod ticks;

/// A running Raft node.
pub type RaftHandle = openraft::Raft<aspen_store::types::TypeConfig, consensus::apply_from_log::ApplyFromLog>;
