//! The reconciler, which runs on the leader. It chooses the next membership change that brings the cluster closer to the members
//! that the settings list. It also answers machines that ask for a node ID (ADR 0056).
//!
//! Both decisions depend only on a [`view::View`], the leader's current picture of the cluster. So a new leader continues where
//! the last one stopped.

pub mod contacts;
mod lists;
pub mod next_step;
pub mod report;
pub mod step;
#[cfg(test)]
mod tests;
pub mod verdict;
pub mod view;
