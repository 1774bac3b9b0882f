//! Migrates a data directory of release 0.1.0.
//!
//! That release kept its Raft log in `raft.redb`, stored its key history as an undo log, and encoded its
//! commands with postcard. When a node starts on such a directory, it converts the checkpointed state once
//! ([`migrate`]) and copies the log entry by entry. Log IDs, votes and the bytes of the commands stay the
//! same, so members whose logs differ reconcile them as after any restart.
//!
//! # Invariants
//!
//! - Converting the state at index `n` gives the same rows as converting it earlier and applying the entries
//!   up to `n`.
//! - No file of the old release changes before all new files are durable.
//! - The structures in this module describe the files of release 0.1.0, so they must never change.

mod directory;
mod error;
mod log;
mod progress;
mod state;
#[cfg(test)]
mod tests;
pub mod verify;

pub use directory::migrate;
pub use error::MigrationError;
pub use verify::verify;
