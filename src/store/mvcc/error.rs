//! Why the tables cannot be read or written.

use std::path::Path;

use aspen_model::ClusterVersion;
use bytes::Bytes;

use super::table::Table;
use crate::files::corruption::{FaultLocation, Kind, StorageFault, is_io_failure};
use crate::files::db::checksummed_file::ChecksummedFile;
use crate::files::format::packed::ExpandError;

/// Why the state could not be read or written. Except for `NotInMemory` and `NotSpilled`, the node must then
/// stop.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The storage engine failed.
    #[error("the state database failed: {0}")]
    Database(Box<redb::Error>),
    /// A stored value is not what was written.
    #[error("the value of {key:?} in table '{table}' fails its checksum: the stored state is corrupt")]
    Checksum {
        /// The value's table.
        table: Table,
        /// The key of the corrupt row.
        key: Bytes,
    },
    /// A stored value is undecodable, or inconsistent with other rows.
    #[error("the value of {key:?} in table '{table}' cannot be decoded: {reason}")]
    Malformed {
        /// The value's table.
        table: Table,
        /// The key of the malformed row.
        key: Bytes,
        /// What is wrong with the value.
        reason: String,
    },
    /// The number of rows in a table differs from its recorded count.
    #[error("table '{table}' has {found} rows, expected {expected}: the stored state is corrupt")]
    Rows {
        /// The table whose count is wrong.
        table: Table,
        /// The recorded count.
        expected: u64,
        /// The number of rows that were found.
        found: u64,
    },
    /// A change that is not compacted is missing, or belongs to another key.
    #[error("change {sub} of revision {revision} is missing from the history of key {key:?}")]
    BrokenHistory {
        /// The key whose history is broken.
        key: Bytes,
        /// The change's revision.
        revision: u64,
        /// The change's number in its revision.
        sub: u32,
    },
    /// A log entry cannot be applied.
    #[error(
        "a log entry cannot be applied: {0}. If other nodes run a newer version, upgrade this node and it continues where it stopped; otherwise replace the node"
    )]
    Request(#[from] DecodeRequestError),
    /// A newer Aspen wrote the file.
    #[error(
        "the state has format {found}, but this build reads only formats up to {known}. Start the node with the Aspen version that wrote it, or a newer one"
    )]
    NewerFormat {
        /// The file's format.
        found: u32,
        /// The newest format that this build reads.
        known: u32,
    },
    /// A read would have to go to the disk, but its caller allowed only reads that do not block.
    #[error("the rows are not in memory")]
    NotInMemory,
    /// A large write failed to move its changes from memory to a temporary file. The write must be applied
    /// again, entirely in memory.
    #[error("a large write cannot use a temporary file: {0}")]
    NotSpilled(std::io::Error),
    /// The cluster version is newer than this build supports, so the log may hold requests that this build
    /// cannot apply.
    #[error(
        "the cluster is at version {version}, but this build supports only versions up to {supports}. No data was lost: install the version that the other members run, and the node continues where it stopped"
    )]
    ClusterVersion {
        /// The cluster's version.
        version: ClusterVersion,
        /// The newest version that this build supports.
        supports: ClusterVersion,
    },
}

impl StateError {
    pub(crate) fn database(error: impl Into<redb::Error>) -> Self {
        Self::Database(Box::new(error.into()))
    }

    pub(crate) fn malformed(table: Table, key: &[u8], reason: impl Into<String>) -> Self {
        Self::Malformed { table, key: Bytes::copy_from_slice(key), reason: reason.into() }
    }

    /// Whether the error is a failed I/O operation, which does not imply corruption.
    pub(crate) fn is_io_failure(&self) -> bool {
        matches!(self, Self::Database(error) if is_io_failure(error))
    }

    /// Replaces redb's `PreviousIo`, which says only that an earlier I/O operation failed, by the error of
    /// that operation on `file`. Other errors are returned unchanged.
    pub(crate) fn with_cause(self, file: &ChecksummedFile) -> Self {
        match self {
            Self::Database(error) => Self::Database(Box::new(file.cause_of(*error))),
            other => other,
        }
    }

    /// Converts this error into a `StorageFault` for the state's database at `file`. Returns `None` if the
    /// error is not caused by that file or its disk.
    pub(crate) fn damage_in(&self, file: &Path) -> Option<StorageFault> {
        let (place, problem) = match self {
            Self::Request(_) | Self::ClusterVersion { .. } | Self::NotInMemory | Self::NotSpilled(_) => {
                return None;
            }
            Self::Database(error) if matches!(**error, redb::Error::DatabaseClosed) => return None,
            Self::Database(error) => {
                return Some(StorageFault::of_database(file, FaultLocation::File, error));
            }
            Self::Checksum { table, key } => (FaultLocation::row(table, key), "checksum mismatch".to_owned()),
            Self::Malformed { table, key, reason } => (FaultLocation::row(table, key), reason.clone()),
            Self::NewerFormat { .. } => {
                return Some(StorageFault {
                    kind: Kind::Newer,
                    ..StorageFault::new(file, FaultLocation::File, self)
                });
            }
            Self::Rows { .. } => (FaultLocation::File, self.to_string()),
            Self::BrokenHistory { key, .. } => (FaultLocation::row(Table::Changes, key), self.to_string()),
        };
        Some(StorageFault::new(file, place, problem))
    }
}

/// A log entry that this version of Aspen cannot apply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode a request of {bytes} bytes ({reason}): it is corrupt, or a newer node wrote it")]
pub struct DecodeRequestError {
    /// The request's length.
    pub bytes: usize,
    /// Why decoding failed.
    pub reason: String,
}

impl DecodeRequestError {
    /// Creates the error for a request with a value that cannot be decompressed. `original_bytes` is the
    /// request's length before compression.
    pub(crate) fn of_value(original_bytes: u64, error: &ExpandError) -> Self {
        Self { bytes: usize::try_from(original_bytes).unwrap_or(usize::MAX), reason: error.to_string() }
    }
}
