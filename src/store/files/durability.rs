//! Tracks up to which index the Raft log and the state are durable on disk, and how long their syncs take.

pub mod fsync_monitor;
pub mod watermarks;
