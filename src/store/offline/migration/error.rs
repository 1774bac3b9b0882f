//! Why a data directory was not migrated.

use std::error::Error;
use std::io;
use std::path::Path;

use crate::files::corruption::StorageFault;
use crate::files::disk;
use crate::mvcc::error::StateError;
use crate::suggest;

/// Returns advice for an operator who has a corrupt data directory of release 0.1.0: repair it with that
/// release first.
pub(super) fn if_corrupt(dir: &Path) -> String {
    format!(
        "Keep the directory as it is. Run `{}` with release 0.1.0, which can rebuild the state from that \
         release's snapshot and log, then start this build again",
        suggest::offline_command("repair", dir)
    )
}

/// Why a data directory of release 0.1.0 was not migrated.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    /// An old file is corrupt, or cannot be read.
    #[error(
        "cannot migrate the data of release 0.1.0: {0}. The old data is unchanged. {advice}",
        advice = advice(.0)
    )]
    Source(StorageFault),
    /// The new files do not fit beside the old ones.
    #[error(
        "cannot migrate the data of release 0.1.0: the disk is full. The old data is unchanged. Free about twice \
         the size of state.redb and raft.redb together, then try again"
    )]
    Full,
    /// A new file cannot be written.
    #[error(
        "cannot migrate the data of release 0.1.0: {0}. The old data is unchanged. Check that the data directory \
         is writable and its disk is healthy, then try again"
    )]
    Write(io::Error),
    /// The last step, which replaces the old files with the new ones, has failed. The new files are already
    /// durable.
    #[error(
        "cannot complete the migration of the data of release 0.1.0: {0}. No data is lost. Check that the data \
         directory is writable and has free space, then try again: the migration continues"
    )]
    Switch(io::Error),
    /// The caller stopped the migration.
    #[error("the migration of the data of release 0.1.0 was stopped. The old data is unchanged")]
    Stopped,
}

impl From<StorageFault> for MigrationError {
    fn from(damage: StorageFault) -> Self {
        Self::Source(damage)
    }
}

impl From<io::Error> for MigrationError {
    fn from(error: io::Error) -> Self {
        if is_full(&error) { Self::Full } else { Self::Write(error) }
    }
}

/// Converts an error from the new, migrated state. Errors from reading the old state have the type
/// [`StorageFault`] instead.
impl From<StateError> for MigrationError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Database(error) => match *error {
                redb::Error::Io(error) => error.into(),
                other => Self::Write(io::Error::other(other)),
            },
            other => Self::Write(other.into()),
        }
    }
}

fn advice(damage: &StorageFault) -> String {
    if damage.is_corruption() {
        if_corrupt(disk::parent(&damage.file))
    } else {
        "Check the disk and the file's permissions, then try again".to_owned()
    }
}

/// Whether `error`, or any error in its source chain, reports a full disk.
fn is_full(error: &io::Error) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn Error), |error| Error::source(*error));
    causes.any(|cause| cause.downcast_ref().is_some_and(disk::is_full))
}
