//! What the log and the state share on disk: the file system, redb, checksummed records, syncs and throttles.

pub(crate) mod background;
pub mod corruption;
pub mod db;
pub mod disk;
pub mod durability;
pub mod format;
