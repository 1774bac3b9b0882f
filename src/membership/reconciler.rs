//! The reconciler, which runs on the leader. It chooses the next step towards the declared membership, and answers machines that
//! ask for a node ID (ADR 0056).
//!
//! Both decisions follow from one [`view::View`] alone, so a new leader continues where the last one stopped.

pub mod contacts;
mod lists;
pub mod next_step;
pub mod report;
pub mod step;
#[cfg(test)]
mod tests;
pub mod verdict;
pub mod view;
