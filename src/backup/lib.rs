//! Reads and writes backups: single ones, chains and snapshots of etcd, in files, pipes and S3 stores.
//! [`rows`] and [`history`] read a backup and the cluster through one interface, and [`undo`] puts some of
//! their keys back.
//!
//! The formats are in `aspen-store`, because nodes write them too. `aspen-cli` passes in the arguments, and prints the results.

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
pub mod location;
mod partial;
pub mod progress;
pub mod reader;
pub mod retention;
pub mod rewrite;
pub mod rows;
pub mod s3;
mod scratch;
pub mod selection;
mod sort;
pub mod source;
mod spool;
mod text;
pub mod undo;
mod writeback;

pub use self::error::Error;
