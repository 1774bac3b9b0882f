//! Finds a log's files, and builds the in-memory view of a log that was just opened.
//!
//! A corrupt log is never repaired here, because a node that guesses about its log can lose entries that it
//! has acknowledged.

use std::io;
use std::path::{Path, PathBuf};

use super::error::OpenLogError;
use super::files;
use super::index::LogCatalog;
use super::view::LogView;
use crate::files::corruption::StorageFault;
use crate::files::disk::Disk;
use crate::types::LogId;

/// Whether the directory `path` holds at least one log segment. The segments are not verified, so the log may
/// be corrupt.
///
/// # Errors
///
/// Fails if the directory cannot be read.
pub fn exists(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    Ok(disk.exists(path)? && !files::list(disk, path)?.0.is_empty())
}

/// Lists the files in the log directory `path` that were still being prepared as segments when the node
/// stopped or crashed. The next startup removes them.
pub(crate) fn unfinished(disk: &dyn Disk, path: &Path) -> Vec<PathBuf> {
    files::list(disk, path).map(|(_, unfinished)| unfinished).unwrap_or_default()
}

/// Builds the in-memory view of a log that was just opened, from the catalog of its segments on disk.
pub(super) fn view_of(catalog: &LogCatalog) -> Result<LogView, OpenLogError> {
    let mut view = LogView::on_disk(catalog.start.purged, last_id(catalog).map_err(OpenLogError::Disk)?);
    view.vote = catalog.start.vote;
    (view.committed, view.saved_committed) = (catalog.committed, catalog.committed);
    Ok(view)
}

/// The ID of the last entry, or of the last purged entry if the log is empty.
pub(super) fn last_id(catalog: &LogCatalog) -> Result<Option<LogId>, StorageFault> {
    let next = catalog.start.next;
    if catalog.first() == next {
        return Ok(catalog.start.purged);
    }
    Ok(catalog.read(&(next - 1..next), usize::MAX)?.last().map(|entry| entry.log_id))
}
