//! Why a log cannot be opened.

use std::io;
use std::path::PathBuf;

use crate::files::corruption::{self, StorageFault};
use crate::files::disk;

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenLogError {
    /// A file operation failed.
    #[error("cannot open the log {}: {source}. Check that the directory is writable for this user, and has free space", path.display())]
    Io {
        /// The log's directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another process holds the lock.
    #[error("{} is in use by another process. Stop that process, or give this node another data directory", path.display())]
    InUse {
        /// The log's directory.
        path: PathBuf,
    },
    /// The log is corrupt or unreadable, or a newer Aspen wrote it.
    #[error("{}{}", .0, what_to_do(.0))]
    Disk(StorageFault),
    /// The writer thread could not be started.
    #[error("cannot start the thread that writes the log: {0}. Check the limits on processes and memory")]
    Thread(io::Error),
}

fn what_to_do(damage: &StorageFault) -> String {
    if !damage.is_corruption() {
        return String::new();
    }
    // `damage.file` is either a segment in the log's directory, or that directory itself. Only a segment has
    // an extension.
    let log_dir = if damage.file.extension().is_some() { disk::parent(&damage.file) } else { &damage.file };
    format!(". {}", corruption::what_to_do(disk::parent(log_dir)))
}
