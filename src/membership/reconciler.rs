//! The leader's side: the next step towards the declared membership, and the answer to a machine that applies (ADR 0056).
//!
//! Both follow from one [`view::View`] alone, so a new leader continues where the last one stopped.

pub mod contacts;
mod lists;
pub mod next_step;
pub mod report;
pub mod step;
#[cfg(test)]
mod tests;
pub mod verdict;
pub mod view;
