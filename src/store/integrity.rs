//! Checks that log and state are intact and belong together: at a start, and while the node runs.

pub mod foreign_state;
pub mod log_gap;
pub mod log_lineage;
mod reached;
pub mod scrub;
