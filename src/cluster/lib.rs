//! The control plane: a `ractor_cluster::NodeServer` on each node, and one control actor on each node that all members can call.
//!
//! A call goes from [`control_plane`] through a session of the [`node_server`] to the [`control_actor`] of a member. That actor
//! asks its [`agent`] for a report on the node, or to run an operation such as a snapshot. On the leader, the actor also asks
//! the Raft actor to change the membership. Reads and writes do not pass through this crate.
//!
//! The crate uses `transport` and the crates below it. Functions that need the whole node are passed in as an [`agent::Host`].

pub mod agent;
pub mod agents;
mod bundle;
mod clocks;
pub mod comparison;
pub mod connections;
pub mod control_actor;
pub mod control_plane;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzz;
mod handler;
pub mod hashes;
pub mod legacy;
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
