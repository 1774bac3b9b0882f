//! Checks that the Raft log and the state (the state machine's database) are intact and belong together. Some
//! checks run at startup, and others while the node runs.

pub mod foreign_state;
pub mod log_gap;
pub mod log_lineage;
mod reached;
pub mod scrub;
