//! The control plane, through which members send each other administrative calls. Each node runs a
//! `ractor_cluster::NodeServer`, and one control actor that all members can call.
//!
//! A call starts in [`control_plane`], travels over a session of the [`node_server`], and arrives at a
//! member's [`control_actor`]. That actor passes the call to its [`agent`], which reports on the node or runs
//! an operation such as a snapshot. On the leader, the control actor also asks the Raft actor to change the
//! membership. Reads and writes do not pass through the control actor or the sessions.
//!
//! This crate depends on `transport` and the crates below it. It reaches the rest of the node's process
//! through an [`agent::Host`] that is passed in.

pub mod actor_name;
pub mod agent;
pub mod agents;
mod announcements;
mod bundle;
mod clocks;
pub mod comparison;
pub mod connections;
pub mod control_actor;
pub mod control_plane;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzz;
mod handler;
pub mod hashes;
pub mod line;
pub mod messages;
pub mod node_server;
mod operations;
pub mod placement;
mod reachability;
mod report;
pub mod report_delta;
mod sessions;
#[cfg(test)]
mod test_reports;
#[cfg(test)]
mod tests;
pub mod turns;
