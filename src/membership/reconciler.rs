//! The reconciler, which runs on the leader. It chooses the next membership change that brings the cluster
//! closer to the members that the settings list. It also answers machines that ask for a node ID (ADR 0056).
//!
//! Both decisions are made from a [`view::View`], the leader's current picture of the cluster. So a new
//! leader continues where the last one stopped. The answer to a machine also depends on its request, and on
//! what the leader's state and log say about it.

pub mod contacts;
mod invariants;
mod lists;
pub mod next_step;
pub mod report;
pub mod step;
#[cfg(test)]
mod tests;
pub mod verdict;
pub mod view;
