//! Keeps the cluster writable while disks fill up, and returns unused space to the file system.

pub mod abandoned_restore;
pub mod defragment;
pub mod monitor;
pub mod reclaim;
