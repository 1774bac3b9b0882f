//! Why keys cannot be exported to a directory, or imported from one. Nothing was changed after any of these.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("the key {key} cannot be a file, because {reason}")]
    Unfit { key: String, reason: Unfit },
    #[error(
        "the prefix does not end with a separator, so the names of the files would continue its last word"
    )]
    NoSeparator,
    #[error("cannot read {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} is a link or a special file", path.display())]
    Irregular { path: PathBuf },
    #[error("{} is too large for one write (kv.max_request_bytes)", path.display())]
    TooLarge { path: PathBuf },
    #[error("{} has no files", path.display())]
    Empty { path: PathBuf },
    #[error("an export into {} has not finished, so files may be missing", path.display())]
    Unfinished { path: PathBuf },
}

impl DirectoryError {
    pub(super) fn action(&self) -> &'static str {
        match self {
            Self::Unfit { .. } => {
                "rename it, choose a prefix without it, or use a JSON file, which can hold any key"
            }
            Self::NoSeparator => "end the prefix with /",
            Self::Unreadable { .. } => "pass a directory whose files you may read",
            Self::Irregular { .. } => {
                "replace it with a regular file, or pass a directory that holds only the keys"
            }
            Self::TooLarge { .. } => {
                "take the file out of the directory, or raise that setting on all members"
            }
            Self::Empty { .. } => {
                "check the directory. To delete all keys of a prefix, use `aspen del --prefix PREFIX`"
            }
            Self::Unfinished { .. } => {
                "repeat the export, or restore the files and delete the folder .aspen-unfinished"
            }
        }
    }
}

/// Why a key cannot be a file. `other` is a path in the directory.
#[derive(Debug, thiserror::Error)]
pub enum Unfit {
    #[error("its name or that of a folder would be empty")]
    EmptyName,
    #[error("its path would contain . or ..")]
    Dots,
    #[error("it contains a zero byte")]
    ZeroByte,
    #[error("its path would contain .git or .aspen-unfinished")]
    Reserved,
    #[error("its name or its path would be too long")]
    TooLong,
    #[error("its path differs from {other} only in case, which some file systems ignore")]
    Case { other: String },
    #[error("{other} would be both a file and a folder")]
    FileAndFolder { other: String },
}
