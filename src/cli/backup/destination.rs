//! Where backups are written: the same operations on files and on S3 objects.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::location::Location;
use super::partial::Partial;
use super::s3::{Object, Upload};
use crate::args::S3Args;
use crate::error::CliError;
use crate::error::storage::StorageError;

/// A backup, or a directory of backups if its name ends with a slash.
pub(super) enum Destination {
    File(PathBuf),
    Object(Object),
}

/// A backup that is being written. It is invisible under its name until it is kept.
pub(super) enum Output {
    File { path: PathBuf, partial: Option<Partial>, may_replace: bool },
    Object(Upload),
}

impl Destination {
    pub(super) fn new(path: &Path, s3: &S3Args) -> Result<Self, StorageError> {
        Ok(match Location::parse(path)? {
            Location::File(path) => Self::File(path.to_owned()),
            Location::Object { bucket, key } => Self::Object(Object::new(bucket, key, s3)?),
        })
    }

    /// The file or the URL.
    pub(super) fn path(&self) -> PathBuf {
        match self {
            Self::File(path) => path.clone(),
            Self::Object(object) => object.url().into(),
        }
    }

    pub(super) fn is_directory(&self) -> bool {
        match self {
            Self::File(path) => path.as_os_str().as_encoded_bytes().ends_with(b"/"),
            Self::Object(object) => object.is_directory(),
        }
    }

    /// The directory of this name, with or without its final slash.
    pub(super) fn into_directory(self) -> Self {
        match self {
            Self::Object(object) if !object.is_directory() => Self::Object(object.append("/")),
            directory => directory,
        }
    }

    /// A backup in this directory.
    pub(super) fn join(&self, name: &str) -> Self {
        match self {
            Self::File(path) => Self::File(path.join(name)),
            Self::Object(object) => Self::Object(object.append(name)),
        }
    }

    /// The directory and the name of a backup that [`Self::join`] gave.
    pub(super) fn split(&self) -> (Self, String) {
        let path = self.path();
        let name = path.file_name().expect("a name was joined").to_string_lossy().into_owned();
        match self {
            Self::File(path) => (Self::File(path.with_file_name("")), name),
            Self::Object(object) => (Self::Object(object.directory()), name),
        }
    }

    pub(super) async fn exists(&self) -> Result<bool, StorageError> {
        match self {
            Self::File(path) => Ok(path.exists()),
            Self::Object(object) => object.exists().await,
        }
    }

    /// Stores a file that is in memory, under a generated name.
    pub(super) async fn put(&self, content: Bytes) -> Result<(), CliError> {
        if let Self::Object(object) = self {
            return Ok(object.put(content).await?);
        }
        let mut output = self.create_unchecked()?;
        output.write(&content).await?;
        output.keep().await
    }

    /// Begins a backup, unless one has this name.
    pub(super) async fn create(&self) -> Result<Output, CliError> {
        if self.exists().await? {
            Err(CliError::FileExists { path: self.path() })
        } else {
            self.output(false)
        }
    }

    /// Begins a backup under a name that is known to be new.
    pub(super) fn create_unchecked(&self) -> Result<Output, CliError> {
        // A file from the same second is replaced.
        self.output(matches!(self, Self::File(_)))
    }

    /// Begins a backup that replaces any of this name once it is complete.
    pub(super) fn replace(&self) -> Result<Output, CliError> {
        self.output(true)
    }

    fn output(&self, may_replace: bool) -> Result<Output, CliError> {
        Ok(match self {
            Self::File(path) => {
                Output::File { path: path.clone(), partial: Some(Partial::create(path)?), may_replace }
            }
            Self::Object(object) => Output::Object(Upload::new(object.clone(), may_replace)),
        })
    }

    /// Visits the name and the size of each file in this directory whose name begins with `prefix`.
    pub(super) async fn list(&self, prefix: &str, visit: impl FnMut(&str, u64)) -> Result<(), StorageError> {
        match self {
            Self::File(path) => list_files(path, prefix, visit).map_err(|source| StorageError::File {
                operation: "list",
                path: path.clone(),
                source,
            }),
            Self::Object(directory) => directory.list(prefix, visit).await,
        }
    }

    /// Deletes a backup, which another process may have deleted first.
    pub(super) async fn delete(self) -> Result<(), StorageError> {
        match self {
            Self::File(path) => match fs::remove_file(&path) {
                Err(source) if source.kind() != ErrorKind::NotFound => {
                    Err(StorageError::File { operation: "delete", path, source })
                }
                _ => Ok(()),
            },
            Self::Object(object) => object.delete().await,
        }
    }
}

fn list_files(directory: &Path, prefix: &str, mut visit: impl FnMut(&str, u64)) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str().filter(|name| name.starts_with(prefix))
            && let Ok(metadata) = entry.metadata()
            && metadata.is_file()
        {
            visit(name, metadata.len());
        }
    }
    Ok(())
}

const OPEN: &str = "a file is open until it is kept";

impl Output {
    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        match self {
            Self::File { partial, .. } => partial.as_mut().expect(OPEN).write(bytes),
            Self::Object(upload) => Ok(upload.write(bytes).await?),
        }
    }

    /// Returns once the backup is stored under its name.
    pub(super) async fn keep(&mut self) -> Result<(), CliError> {
        match self {
            // Another one may have been made meanwhile.
            Self::File { path, may_replace: false, .. } if path.exists() => {
                Err(CliError::FileExists { path: path.clone() })
            }
            Self::File { path, partial, .. } => {
                // A chain is written on this thread while a large backup is synced.
                let (partial, path) = (partial.take().expect(OPEN), path.clone());
                tokio::task::spawn_blocking(move || partial.keep(&path))
                    .await
                    .expect("syncing does not panic")
            }
            Self::Object(upload) => Ok(upload.complete().await?),
        }
    }

    /// Removes what was written so far, and returns whether that succeeded.
    pub(super) async fn discard(self) -> bool {
        match self {
            Self::File { .. } => true,
            Self::Object(upload) => upload.abort().await,
        }
    }
}
