//! Creates a new log from the entries of another log. It writes the files directly, without the writer
//! thread.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::files::{Durability, Files};
use super::format::{RecordKind, Start};
use crate::files::disk::Disk;
use crate::types::{Entry, LogId, Vote};

/// A new log that is being filled with imported entries. The log must not be used unless [`Self::finish`]
/// succeeds.
pub(crate) struct LogImport {
    files: Files,
    start: Start,
}

impl LogImport {
    /// Begins a new log whose first entry follows the entry `purged`. The directory `path` must not hold a
    /// log yet.
    pub(crate) fn begin(
        disk: &Arc<dyn Disk>,
        path: &Path,
        vote: Option<Vote>,
        purged: Option<LogId>,
    ) -> io::Result<Self> {
        let (mut files, catalog) = Files::open(disk, path).map_err(io::Error::other)?;
        assert_eq!(catalog.start, Start::default(), "a log is imported into an empty directory");
        files.write(&catalog.start, None, Durability::Synced, &mut |write| {
            if let Some(vote) = &vote {
                write.put(RecordKind::Vote, vote);
            }
            if let Some(purged) = &purged {
                write.put(RecordKind::Purge, purged);
            }
        })?;
        Ok(Self { files, start: Start { vote, purged, next: purged.map_or(0, |purged| purged.index + 1) } })
    }

    /// Appends the next entries in one write.
    pub(crate) fn append(&mut self, entries: &[Entry]) -> io::Result<()> {
        let Some(first) = entries.first() else { return Ok(()) };
        assert_eq!(first.log_id.index, self.start.next, "the entries continue the log");
        self.files.write(&self.start, None, Durability::Synced, &mut |write| {
            for entry in entries {
                write.put(RecordKind::Entry, entry);
            }
        })?;
        self.start.next += entries.len() as u64;
        // `Files` keeps a handle to each segment that it starts. Drop these handles, so that the files of
        // full segments are closed.
        drop(self.files.take_begun());
        Ok(())
    }

    /// Records how far the log is committed. The whole log is durable when this returns.
    pub(crate) fn finish(mut self, committed: Option<LogId>) -> io::Result<()> {
        self.files.write_commit_marker(committed, Durability::Synced)
    }
}
