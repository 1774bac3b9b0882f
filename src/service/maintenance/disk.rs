//! Keeps the cluster writable while disks fill up, and gives space back.

pub mod abandoned_restore;
pub mod defragment;
pub mod monitor;
pub mod reclaim;
