//! How far log and state are on disk, and how long their syncs take.

pub mod fsync_monitor;
pub mod watermarks;
