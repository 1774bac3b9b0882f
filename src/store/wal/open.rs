//! Finds a log's files, and builds the view of a log that was just opened.
//!
//! Nothing is repaired: a node that guesses about its log can lose entries that it has acknowledged.

use std::io;
use std::path::{Path, PathBuf};

use super::error::OpenLogError;
use super::files;
use super::index::LogCatalog;
use super::view::LogView;
use crate::files::corruption::StorageFault;
use crate::files::disk::Disk;
use crate::types::LogId;

/// Whether there is a log in a directory. It may be corrupt.
///
/// # Errors
/// If the directory cannot be read.
pub fn exists(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    Ok(disk.exists(path)? && !files::list(disk, path)?.0.is_empty())
}

/// Segments that a crash has left unfinished. The next start removes them.
pub(crate) fn unfinished(disk: &dyn Disk, path: &Path) -> Vec<PathBuf> {
    files::list(disk, path).map(|(_, unfinished)| unfinished).unwrap_or_default()
}

/// Builds the view of a log that was just opened.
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
