//! Reads and writes single backups, backup chains and etcd snapshots, in files, pipes and S3 stores. [`rows`]
//! and [`history`] read keys and their changes from a backup or from the live cluster, through the same
//! interface. [`undo`] writes selected keys from such a source back to the cluster, [`restore`] replaces all
//! keys, and [`import`] copies a running etcd.
//!
//! The file formats are defined in `aspen-store`, because nodes write them too. `aspen-cli` passes the
//! arguments to this crate, and prints the results.

pub mod abandoned;
pub mod access;
pub mod chain;
pub mod destination;
pub mod download;
pub mod encryption;
pub mod error;
pub mod export;
pub mod follow;
pub mod history;
pub mod import;
pub mod location;
pub mod moment;
mod partial;
pub mod past;
pub mod progress;
pub mod reader;
pub mod restore;
pub mod retention;
pub mod rewrite;
pub mod rows;
pub mod s3;
mod scratch;
pub mod selection;
mod sort;
pub mod source;
mod spool;
pub mod stored;
mod system;
mod text;
pub mod undo;
mod writeback;

pub use self::error::Error;
