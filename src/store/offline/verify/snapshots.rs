//! Verifies the snapshots of a stopped node: every chunk, and every row in it.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use crate::copies::snapshot::SnapshotError;
use crate::copies::snapshot::files::{FINISHED, TEMPORARY};
use crate::copies::snapshot::format::SnapshotCheck;
use crate::files::corruption::{FaultLocation, StorageFault};
use crate::files::format::blocks::BlockError;
use crate::mvcc::encoding;
use crate::mvcc::error::StateError;
use crate::types::SnapshotMeta;

/// The path, the metadata and the row count of a snapshot that was verified.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotSummary {
    pub(crate) path: PathBuf,
    pub(crate) meta: SnapshotMeta,
    pub(crate) records: u64,
}

/// What the directory of snapshots holds.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// The complete snapshots, sorted by name and so the oldest first.
    pub(crate) finished: Vec<PathBuf>,
    /// The temporary files that a crash left.
    pub(crate) unfinished: Vec<PathBuf>,
}

/// Lists the complete and the unfinished snapshot files in `dir`. Both lists are empty if `dir` does not
/// exist.
pub(crate) fn list(dir: &Path) -> std::io::Result<Snapshots> {
    let mut snapshots = Snapshots::default();
    if !dir.exists() {
        return Ok(snapshots);
    }
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some(FINISHED) => snapshots.finished.push(path),
            Some(TEMPORARY) => snapshots.unfinished.push(path),
            _ => {}
        }
    }
    snapshots.finished.sort_unstable();
    snapshots.unfinished.sort_unstable();
    Ok(snapshots)
}

/// Verifies every chunk and row of a snapshot file, and returns its summary.
pub(crate) fn verify_file(path: &Path) -> Result<SnapshotSummary, StorageFault> {
    read(path).map_err(|error| {
        if let SnapshotError::Blocks(BlockError::Io(error)) = &error {
            return StorageFault::of_io(path, FaultLocation::File, error);
        }
        let place = match &error {
            SnapshotError::Blocks(BlockError::Checksum(part) | BlockError::Malformed(part, _)) => {
                FaultLocation::Part(part.to_string())
            }
            SnapshotError::State(
                StateError::Checksum { table, key } | StateError::Malformed { table, key, .. },
            ) => FaultLocation::row(table, key),
            _ => FaultLocation::File,
        };
        StorageFault::new(path, place, error)
    })
}

fn read(path: &Path) -> Result<SnapshotSummary, SnapshotError> {
    let file = File::open(path).map_err(BlockError::Io)?;
    let mut check = SnapshotCheck::begin(BufReader::new(file))?;
    while check.next_chunk(encoding::check_row)?.is_some() {}
    Ok(SnapshotSummary { path: path.to_owned(), meta: check.meta().clone(), records: check.rows() })
}
