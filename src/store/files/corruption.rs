//! Describes corruption on disk, and provides the alarm that stops the node when any is found.
//!
//! A full or failing disk also stops the node, and so does data that a newer Aspen wrote. Neither counts as
//! corruption, because the stored bytes may be intact.
//!
//! Code that finds corruption while the node runs raises its store's alarm, and returns an error. The node
//! then exits and reports the first corruption. A faulty disk cannot be trusted any further, and the other
//! members have intact copies.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use serde::Serialize;
use tokio::sync::SetOnce;
use tracing::error;

use super::format::record::DecodeProblem;
use crate::runtime::panic_message;
use crate::suggest;

/// Advice that is appended to the error if a node cannot start because its log, state or metadata is corrupt
/// or missing. It warns against restoring a copy of the data directory. A restored member would forget the
/// votes and entries that it has acknowledged since the copy was made.
const WHAT_TO_DO: &str = "Run `aspen-node repair --data-dir DIR`: it repairs what it can, or prints how to replace the node. Restore a copy of the data directory instead only if this is the cluster's only node: a member of a larger cluster would forget writes and votes that it has acknowledged";

/// Returns advice for the operator when a node cannot start from the data directory `dir`. The advice
/// includes the repair command for `dir`.
pub fn what_to_do(dir: &Path) -> String {
    WHAT_TO_DO.replacen("DIR", &suggest::quoted_absolute(dir), 1)
}

/// A problem with stored data: it is corrupt, cannot be read or written, or was written by a newer Aspen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{}{place} {kind}: {problem}", file.display())]
pub struct StorageFault {
    /// The file or directory that has the problem.
    pub file: PathBuf,
    /// The location in the file.
    pub place: FaultLocation,
    /// What is wrong there.
    pub problem: String,
    /// Whether the problem is corruption, an I/O failure or a newer format.
    pub kind: Kind,
}

/// The kind of a problem with stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The data differs from what was written.
    #[display("is corrupt")]
    Damaged,
    /// The operating system cannot read or write the data.
    #[display("cannot be read or written")]
    Failed,
    /// A newer Aspen wrote the data.
    #[display("cannot be read by this build")]
    Newer,
}

/// The location of a problem in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub enum FaultLocation {
    /// The file as a whole.
    #[display("")]
    File,
    /// The block that begins at this byte.
    #[display(", offset {_0},")]
    Offset(u64),
    /// A row of a table.
    #[display(", table '{table}', key \"{key}\",")]
    Row {
        table: String,
        /// The row's key. Bytes that are not printable ASCII are escaped.
        key: String,
    },
    /// A part of a snapshot, such as `chunk 3`.
    #[display(", {_0},")]
    Part(String),
}

impl StorageFault {
    /// Corruption at a location in a file.
    pub fn new(file: &Path, place: FaultLocation, problem: impl fmt::Display) -> Self {
        Self { file: file.to_owned(), place, problem: problem.to_string(), kind: Kind::Damaged }
    }

    /// An I/O failure at a location in a file: the operating system cannot read or write it, for example
    /// because the disk is full.
    pub(crate) fn failure(file: &Path, place: FaultLocation, problem: impl fmt::Display) -> Self {
        Self { kind: Kind::Failed, ..Self::new(file, place, problem) }
    }

    /// Creates a fault from an I/O error. `InvalidData` and `UnexpectedEof` (a truncated file) count as
    /// corruption, and all other errors as I/O failures.
    pub(crate) fn of_io(file: &Path, place: FaultLocation, error: &io::Error) -> Self {
        match is_io_failure_kind(error.kind()) {
            true => Self::failure(file, place, error),
            false => Self::new(file, place, error),
        }
    }

    /// Classifies a database error as an I/O failure or as corruption.
    pub(crate) fn of_database(file: &Path, place: FaultLocation, error: &redb::Error) -> Self {
        match is_io_failure(error) {
            true => Self::failure(file, place, error),
            false => Self::new(file, place, format!("the database cannot be read: {error}")),
        }
    }

    /// Creates a fault for a record that could not be decoded. Depending on `problem`, the record counts as
    /// corrupt or as written by a newer Aspen.
    pub(crate) fn of_record(file: &Path, place: FaultLocation, problem: &DecodeProblem) -> Self {
        let kind = if problem.is_corruption() { Kind::Damaged } else { Kind::Newer };
        Self { kind, ..Self::new(file, place, problem) }
    }

    /// Whether the data is corrupt. If not, the fault is a failing or full disk, or data that a newer Aspen
    /// wrote.
    pub fn is_corruption(&self) -> bool {
        self.kind == Kind::Damaged
    }
}

impl FaultLocation {
    /// A row of a table.
    pub fn row(table: impl fmt::Display, key: &[u8]) -> Self {
        Self::Row { table: table.to_string(), key: key.escape_ascii().to_string() }
    }
}

/// Runs `look`, which reads a database, and converts any panic into a corruption error for `file`. redb's
/// assertions can fail on a page that was already corrupt when it was first read.
pub(crate) fn panic_as_corruption<T>(
    file: &Path,
    look: impl FnOnce() -> Result<T, StorageFault>,
) -> Result<T, StorageFault> {
    catch_unwind(AssertUnwindSafe(look))
        .unwrap_or_else(|panic| Err(StorageFault::new(file, FaultLocation::File, panic_message(&*panic))))
}

/// An alarm that storage code raises when it finds corruption or a disk failure, so that the node stops. It
/// keeps the first fault that is reported. Clones share the alarm.
#[derive(Clone, Debug, Default)]
pub struct CorruptionAlarm(Arc<SetOnce<StorageFault>>);

impl CorruptionAlarm {
    /// Reports corruption or a disk failure. Each report is logged, and corruption is also counted in a
    /// metric. Only the first report is kept.
    pub fn raise(&self, damage: StorageFault) {
        if damage.is_corruption() {
            metrics::counter!("aspen_storage_damage_total").increment(1);
        }
        error!("{damage}");
        // Only the first report is kept, because it already stops the node.
        self.0.set(damage).ok();
    }

    /// The first problem that was reported, if any.
    pub fn get(&self) -> Option<&StorageFault> {
        self.0.get()
    }

    /// Waits until the alarm is raised, and returns the first problem.
    pub async fn raised(&self) -> StorageFault {
        self.0.wait().await.clone()
    }
}

/// Whether the error is a failed I/O operation, which does not imply corruption.
pub(crate) fn is_io_failure(error: &redb::Error) -> bool {
    match error {
        redb::Error::Io(source) => is_io_failure_kind(source.kind()),
        redb::Error::PreviousIo => true,
        _ => false,
    }
}

/// Whether an error of this kind is an I/O failure. `InvalidData` means a corrupt block instead, and
/// `UnexpectedEof` a truncated file.
pub(crate) fn is_io_failure_kind(kind: io::ErrorKind) -> bool {
    !matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damage(place: FaultLocation) -> StorageFault {
        StorageFault::new(Path::new("/d/state.redb"), place, "the checksum is wrong")
    }

    #[test]
    fn the_sentence_names_file_and_place() {
        for (place, expected) in [
            (FaultLocation::File, "/d/state.redb is corrupt: the checksum is wrong"),
            (FaultLocation::Offset(8192), "/d/state.redb, offset 8192, is corrupt: the checksum is wrong"),
            (
                FaultLocation::row("data", b"a\"\x00"),
                "/d/state.redb, table 'data', key \"a\\\"\\x00\", is corrupt: the checksum is wrong",
            ),
        ] {
            assert_eq!(damage(place).to_string(), expected);
        }
    }

    #[test]
    fn a_disk_that_fails_is_told_from_one_that_lies() {
        let file = Path::new("state.redb");
        let of = |error| StorageFault::of_database(file, FaultLocation::File, &error);
        let both = |kind: io::ErrorKind| {
            [of(redb::Error::Io(kind.into())), StorageFault::of_io(file, FaultLocation::File, &kind.into())]
        };
        for failed in both(io::ErrorKind::StorageFull).into_iter().chain([of(redb::Error::PreviousIo)]) {
            assert!(!failed.is_corruption());
            assert!(failed.to_string().starts_with("state.redb cannot be read or written: "), "{failed}");
        }
        let lies =
            [both(io::ErrorKind::InvalidData), both(io::ErrorKind::UnexpectedEof)].into_iter().flatten();
        for damaged in lies.chain([of(redb::Error::Corrupted("page".to_owned()))]) {
            assert!(damaged.is_corruption());
            assert!(damaged.to_string().starts_with("state.redb is corrupt: "), "{damaged}");
        }
    }

    #[test]
    fn what_a_newer_aspen_wrote_is_no_damage() {
        let of = |problem| StorageFault::of_record(Path::new("metadata.redb"), FaultLocation::File, &problem);
        let newer = of(DecodeProblem::Newer(2));
        assert!(!newer.is_corruption());
        let begins = "metadata.redb cannot be read by this build: it was written by a newer Aspen";
        assert!(newer.to_string().starts_with(begins), "{newer}");
        assert!(of(DecodeProblem::Version(2)).is_corruption());
    }

    #[test]
    fn a_panic_of_the_database_is_damage() {
        let seen: Result<(), _> = panic_as_corruption(Path::new("x.redb"), || panic!("no such page"));
        assert_eq!(seen.unwrap_err().to_string(), "x.redb is corrupt: no such page");
    }

    #[tokio::test]
    async fn the_first_damage_is_told_to_who_waits_and_to_who_comes() {
        let alarm = CorruptionAlarm::default();
        let waiting = tokio::spawn({
            let alarm = alarm.clone();
            async move { alarm.raised().await }
        });
        tokio::task::yield_now().await;
        alarm.raise(damage(FaultLocation::Offset(1)));
        alarm.raise(damage(FaultLocation::Offset(2)));
        assert_eq!(waiting.await.unwrap().place, FaultLocation::Offset(1));
        assert_eq!(alarm.raised().await.place, FaultLocation::Offset(1));
    }
}
