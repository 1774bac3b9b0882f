//! The backlog of a defragmentation: the changes that are checkpointed while it copies the state. They are
//! kept in a temporary file until they can be added to the copy.
//!
//! # Invariants
//! The temporary file never uses the disk's last reserve, which is the free space that is kept for votes,
//! checkpoints and a restart. If the file cannot be written, the defragmentation fails, but the checkpoint
//! does not.

use std::io;
use std::sync::Arc;

use super::Store;
use crate::copies::snapshot::files::TemporaryFile;
use crate::files::disk::{Appender, DiskFile};
use crate::mvcc::tables::{FrozenChanges, encode_changes};
use crate::state::disk_space::NoSpace;

/// A temporary file with the changes that were checkpointed since a defragmentation began, the oldest first.
/// The defragmentation later adds them to its copy of the state.
#[derive(Default)]
pub(super) struct BacklogFile {
    /// The temporary file and its writer. They are `None` until the first changes are added.
    file: Option<(TemporaryFile, Appender)>,
    bytes: u64,
    failure: Option<Arc<io::Error>>,
}

/// A read-only view of the changes that were checkpointed during a defragmentation, up to one checkpoint.
/// They are the first `end` bytes of a temporary file.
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
        // Sync now. Otherwise the kernel would later write the dirty pages in a burst, which delays the syncs
        // of the Raft log.
        temporary.reader().sync_data()
    }

    /// Returns a view of all changes that were added so far. Fails if any of them could not be written to the
    /// file.
    pub(super) fn backlog(&self) -> Result<Backlog, Arc<io::Error>> {
        match &self.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(Backlog { file: self.file.as_ref().map(|(file, _)| file.reader()), end: self.bytes }),
        }
    }
}
