//! The file with a node's [`Record`] of recoveries. It is one checksummed record, which is replaced atomically.

use std::path::Path;
use std::{fs, io};

use aspen_membership::recovery::record::Record;
use aspen_store::files::disk::{self, RealDisk};
use aspen_store::files::format::record::{encode_checksummed, verify_and_decode};

/// Its name in the data directory. Must stay stable.
pub const RECORD_FILE: &str = "quorum-history";

/// Reads the record of a data directory. It is empty if there is no file.
///
/// # Errors
/// If the file is unreadable or corrupt.
pub fn load(dir: &Path) -> io::Result<Record> {
    match fs::read(dir.join(RECORD_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Record::default()),
        read => verify_and_decode(RECORD_FILE, &read?).map_err(io::Error::other),
    }
}

/// Replaces the file durably.
///
/// # Errors
/// Those of the disk.
pub fn save(record: &Record, dir: &Path) -> io::Result<()> {
    disk::replace_public_file(&RealDisk, &dir.join(RECORD_FILE), &encode_checksummed(record))
}
