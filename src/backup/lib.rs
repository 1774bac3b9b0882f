//! Reads and writes backups: single ones, chains and snapshots of etcd, in files, pipes and S3 stores.
//!
//! The formats are in `aspen-store`, because nodes write them too. `aspen-cli` passes in the arguments, and prints the results.

pub mod abandoned;
pub mod access;
pub mod chain;
pub mod destination;
pub mod download;
pub mod encryption;
pub mod error;
pub mod follow;
pub mod location;
mod partial;
pub mod progress;
pub mod reader;
pub mod retention;
pub mod rows;
pub mod s3;
pub mod scratch;
mod sort;
pub mod source;
mod text;

pub use self::error::Error;
