//! Detects a redb file with a different format version, which redb itself would report as corrupt.
//!
//! A redb file's header has two commit records. Each begins with the version of the file format, and ends
//! with its own XXH3 checksum.
//!
//! # Invariants
//!
//! A version number is trusted only if its commit record has the right checksum. So a corrupted version byte
//! is treated as corruption, not as another format.

use std::io;
use std::path::Path;

use twox_hash::XxHash3_128;

use crate::files::corruption::{FaultLocation, Kind, StorageFault};

/// The file format version that Aspen's pinned release of redb writes. `page_checksums` can parse only pages
/// of this format.
pub(super) const FORMAT_VERSION: u8 = 3;

pub(super) const COMMIT_OFFSETS: [usize; 2] = [64, 192];

/// The length of a commit record in a redb file's header, without the record's checksum.
const COMMIT_BYTES: usize = 112;

/// Returns the commit record at `offset` in a redb file's header, or `None` if it is incomplete or fails its
/// checksum.
pub(super) fn intact_commit(header: &[u8], offset: usize) -> Option<&[u8; COMMIT_BYTES]> {
    let (commit, rest) = header.get(offset..)?.split_first_chunk::<COMMIT_BYTES>()?;
    rest.starts_with(&XxHash3_128::oneshot(commit).to_le_bytes()).then_some(commit)
}

/// Returns an error if `bytes`, just read from `offset`, are a file header whose format version is not
/// `FORMAT_VERSION`. Failing the read keeps redb from seeing that header and reporting it as corrupt.
pub(super) fn check_read(path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
    if offset != 0 {
        return Ok(());
    }
    let mut versions = COMMIT_OFFSETS.into_iter().filter_map(|at| Some(intact_commit(bytes, at)?[0]));
    let Some(version) = versions.find(|version| *version != FORMAT_VERSION) else { return Ok(()) };
    let problem = format!(
        "it has redb's file format {version}, and this build reads only format {FORMAT_VERSION}. Start the version of Aspen that last wrote it"
    );
    Err(StorageFault { kind: Kind::Newer, ..StorageFault::new(path, FaultLocation::File, problem) }
        .into_read_error())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use redb::{MultimapTableDefinition, ReadableDatabase, ReadableMultimapTable};
    use tempfile::TempDir;

    use super::*;
    use crate::files::corruption::CorruptionAlarm;
    use crate::files::db::{OpenDatabaseError, explain, open_checked, open_or_create, read_only};
    use crate::files::disk::{Disk, RealDisk};

    /// A kind of table that `page_checksums` does not know.
    const MULTIMAP: MultimapTableDefinition<u64, u64> = MultimapTableDefinition::new("multimap");

    fn create(path: &Path) {
        let created = open_or_create(&RealDisk, path, 0, |transaction| {
            transaction.open_multimap_table(MULTIMAP)?.insert(1, 2)?;
            Ok(())
        });
        drop(created.unwrap());
    }

    /// Opens a file with these bytes in every way, and returns how each refuses it.
    fn refusals(path: &Path, bytes: &[u8]) -> [Kind; 4] {
        fs::write(path, bytes).unwrap();
        let (disk, alarm): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), CorruptionAlarm::default());
        let kind = |error| StorageFault::of_opening(path, FaultLocation::File, error).kind;
        let kinds = [
            kind(open_or_create(&RealDisk, path, 0, |_| Ok(())).unwrap_err()),
            kind(open_checked(&disk, path, 0, &alarm, 0).unwrap_err()),
            kind(open_checked(&disk, path, 0, &alarm, u64::MAX).unwrap_err()),
            read_only::open(path).unwrap_err().kind,
        ];
        assert!(fs::read(path).unwrap() == bytes, "the file was changed");
        kinds
    }

    #[test]
    fn another_file_format_is_not_corruption_but_a_changed_version_byte_is() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("x.redb");
        create(&path);
        let written = fs::read(&path).unwrap();
        for at in COMMIT_OFFSETS {
            assert_eq!(intact_commit(&written, at).unwrap()[0], FORMAT_VERSION);
            for version in [FORMAT_VERSION - 1, FORMAT_VERSION + 1] {
                let mut bytes = written.clone();
                bytes[at] = version;
                assert_eq!(refusals(&path, &bytes), [Kind::Damaged; 4]);
                let checksum = XxHash3_128::oneshot(&bytes[at..][..COMMIT_BYTES]);
                bytes[at + COMMIT_BYTES..][..16].copy_from_slice(&checksum.to_le_bytes());
                assert_eq!(refusals(&path, &bytes), [Kind::Newer; 4]);
            }
        }
    }

    #[test]
    fn a_page_of_an_unknown_kind_of_table_is_refused_and_is_not_corruption() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("x.redb");
        create(&path);
        let (disk, alarm): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), CorruptionAlarm::default());
        let read = |database: redb::Database| -> Result<usize, redb::Error> {
            Ok(database.begin_read()?.open_multimap_table(MULTIMAP)?.iter()?.count())
        };
        // With debug assertions, redb reads the page while it opens the file.
        let error = open_checked(&disk, &path, 0, &alarm, 0)
            .and_then(|(database, _)| read(database).map_err(|error| explain(&path, error)))
            .unwrap_err();
        assert!(matches!(error, OpenDatabaseError::UnknownFormat(_)), "{error}");
        assert!(!error.to_string().contains("corrupt"), "{error}");
        assert_eq!(alarm.get().unwrap().kind, Kind::Newer);
    }
}
