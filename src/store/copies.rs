//! The file formats for copies of the state: snapshots for members, backups for operators, and etcd's
//! snapshots.

pub mod backup;
pub mod etcd_snapshot;
pub mod snapshot;
