//! The disk code that the Raft log and the state database share: file system access, redb, checksummed
//! records, syncs and throttling.

pub(crate) mod background;
pub mod corruption;
pub mod db;
pub mod disk;
pub mod durability;
pub mod format;
