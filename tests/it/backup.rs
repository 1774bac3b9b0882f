//! Data leaves and enters a cluster through backups, chains, snapshots of etcd, exports and imports.

mod chain;
pub mod etcd_snapshot;
mod follow;
mod full;
mod import;
mod inputs;
mod interrupted_operations;
mod prefix_restore;
mod s3_faults;
mod status;
