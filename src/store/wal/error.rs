//! Why a log cannot be opened.

use std::io;
use std::path::PathBuf;

use crate::corruption::{self, Corruption};
use crate::disk;

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenLogError {
    /// The operating system refused.
    #[error("cannot open the log {}: {source}. Check that the directory is writable for this user, and has free space", path.display())]
    Io {
        /// Its directory.
        path: PathBuf,
        /// What the operating system said.
        source: io::Error,
    },
    /// Another process holds the lock.
    #[error("{} is in use by another process. Stop that process, or give this node another data directory", path.display())]
    InUse {
        /// Its directory.
        path: PathBuf,
    },
    /// What is on disk is not what was written, or cannot be read.
    #[error("{}{}", .0, what_to_do(.0))]
    Disk(Corruption),
    /// The operating system gave no thread.
    #[error("cannot start the thread that writes the log: {0}. Check the limits on processes and memory")]
    Thread(io::Error),
}

fn what_to_do(damage: &Corruption) -> String {
    if !damage.is_damage() {
        return String::new();
    }
    // The file is a segment, or the log's directory itself, which has no extension.
    let log_dir = if damage.file.extension().is_some() { disk::parent(&damage.file) } else { &damage.file };
    format!(". {}", corruption::what_to_do(disk::parent(log_dir)))
}
