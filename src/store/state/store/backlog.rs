//! The backlog of a defragmentation: the changes that are checkpointed while it copies the state. They are kept in a temporary
//! file until they can be added to the copy.
//!
//! # Invariants
//! The temporary file never uses the disk's last reserve, which is the free space that is kept for votes, checkpoints and a
//! restart. If the file cannot be written, the defragmentation fails, but the checkpoint does not.

use std::io;
use std::sync::Arc;

use super::Store;
use crate::copies::snapshot::files::TemporaryFile;
use crate::files::disk::{Appender, DiskFile};
use crate::mvcc::tables::{FrozenChanges, encode_changes};
use crate::state::disk_space::NoSpace;

/// The changes that were checkpointed since the defragmentation began, the oldest first.
#[derive(Default)]
pub(super) struct BacklogFile {
    /// The temporary file, which is created for the first change.
    file: Option<(TemporaryFile, Appender)>,
    bytes: u64,
    failure: Option<Arc<io::Error>>,
}

/// The part of the temporary file that holds the changes from the start of a defragmentation up to one checkpoint.
pub(super) struct Backlog {
    pub(super) file: Option<Arc<dyn DiskFile>>,
    /// The offset in the file at which the changes end.
    pub(super) end: u64,
}

impl BacklogFile {
    pub(super) fn push(&mut self, store: &Store, changes: &FrozenChanges) {
        if self.failure.is_none() {
            self.failure = self.append(store, changes).err().map(Arc::new);
        }
    }

    fn append(&mut self, store: &Store, changes: &FrozenChanges) -> io::Result<()> {
        store.space().admit_temporary(changes.bytes() as u64).map_err(NoSpace::into_error)?;
        let (temporary, writer) = if let Some(file) = &mut self.file {
            file
        } else {
            let temporary = store.snapshots.create_temporary()?;
            let writer = temporary.writer();
            self.file.insert((temporary, writer))
        };
        encode_changes(changes, writer)?;
        self.bytes = temporary.reader().len()?;
        // Without a sync, the system would write the dirty pages in a burst, which delays the log.
        temporary.reader().sync_data()
    }

    /// All changes so far. Fails if one of them could not be written to the file.
    pub(super) fn backlog(&self) -> Result<Backlog, Arc<io::Error>> {
        match &self.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(Backlog { file: self.file.as_ref().map(|(file, _)| file.reader()), end: self.bytes }),
        }
    }
}
