//! Verifies, repairs, recovers and migrates a data directory while Raft does not run on it.

pub mod migration;
pub mod recover;
pub mod repair;
pub mod verify;
