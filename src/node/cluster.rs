//! An agent on each node for those who operate the cluster, and the calls to all of them.
//!
//! Members call each other's agents on streams of the transport. Reads and writes have no part in any of this:
//! without it a cluster serves as before, and operators see less.

pub mod agent;
pub mod agents;
mod bundle;
mod operations;
mod report;
