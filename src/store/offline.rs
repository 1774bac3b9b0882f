//! The tools for the data directory of a stopped node.

pub mod migration;
pub mod recover;
pub mod repair;
pub mod verify;
