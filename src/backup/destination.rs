//! Where backups are written: the same operations on files and on S3 objects.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tokio::io::AsyncReadExt;

use super::location::Location;
use super::partial::Partial;
use super::s3::{Download, Object, Upload};
use super::writeback::Writeback;
use crate::access::S3Settings;
use crate::error::Error;
use crate::error::storage::StorageError;

/// Bytes of a file that are read at a time.
const READ_BYTES: usize = 256 * 1024;

/// A listing of a local directory yields to the runtime after this many names, because its thread may also be
/// writing a backup chain.
const YIELD_NAMES_COUNT: usize = 1_024;

/// The location of a backup, as a local path or an S3 object. If its name ends with a slash, it is a
/// directory of backups.
pub enum Destination {
    File(PathBuf),
    Object(Object),
}

/// A backup that is being written. It appears under its name only after [`Output::keep`].
pub enum Output {
    File { path: PathBuf, partial: Option<Partial>, writeback: Writeback, may_replace: bool },
    Object(Upload),
}

impl Destination {
    pub fn new(path: &Path, s3: &S3Settings) -> Result<Self, StorageError> {
        Ok(match Location::parse(path)? {
            Location::File(path) => Self::File(path.to_owned()),
            Location::Object { bucket, key } => Self::Object(Object::new(bucket, key, s3)?),
        })
    }

    /// Returns the local path, or the URL of the S3 object.
    pub fn path(&self) -> PathBuf {
        match self {
            Self::File(path) => path.clone(),
            Self::Object(object) => object.url().into(),
        }
    }

    pub fn is_directory(&self) -> bool {
        match self {
            Self::File(path) => path.as_os_str().as_encoded_bytes().ends_with(b"/"),
            Self::Object(object) => object.is_directory(),
        }
    }

    /// Treats this destination as a directory, by appending a slash to an S3 key that lacks one. A local path
    /// is unchanged.
    pub fn into_directory(self) -> Self {
        match self {
            Self::Object(object) if !object.is_directory() => Self::Object(object.append("/")),
            directory => directory,
        }
    }

    /// Returns the destination of the file with this name in this directory.
    pub fn join(&self, name: &str) -> Self {
        match self {
            Self::File(path) => Self::File(path.join(name)),
            Self::Object(object) => Self::Object(object.append(name)),
        }
    }

    /// Splits a destination into its directory and its file name. It is the inverse of [`Self::join`].
    pub fn split(&self) -> (Self, String) {
        let path = self.path();
        let name = path.file_name().expect("a name was joined").to_string_lossy().into_owned();
        match self {
            Self::File(path) => (Self::File(path.with_file_name("")), name),
            Self::Object(object) => (Self::Object(object.directory()), name),
        }
    }

    pub async fn exists(&self) -> Result<bool, StorageError> {
        match self {
            Self::File(path) => Ok(path.exists()),
            Self::Object(object) => object.exists().await,
        }
    }

    /// Reads the file or object, and calls `visit` with each chunk of its bytes, without decrypting them.
    /// Does not block the runtime.
    pub async fn read(&self, mut visit: impl AsyncFnMut(&[u8])) -> Result<(), StorageError> {
        let path = match self {
            Self::File(path) => path,
            Self::Object(object) => return Download::visit(object.clone(), visit).await,
        };
        let failed = |source| StorageError::File { operation: "read", path: path.clone(), source };
        let mut file = tokio::fs::File::open(path).await.map_err(failed)?;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            match file.read(&mut buffer).await.map_err(failed)? {
                0 => return Ok(()),
                count => visit(&buffer[..count]).await,
            }
        }
    }

    /// Stores `content` at this destination. The name must be a generated one, because an existing file of
    /// that name may be replaced.
    pub async fn put(&self, content: Bytes) -> Result<(), Error> {
        if let Self::Object(object) = self {
            return Ok(object.put(content).await?);
        }
        let mut output = self.create_unchecked()?;
        output.write(&content).await?;
        output.keep().await
    }

    /// Begins to write a backup. Fails if a backup with this name exists.
    pub async fn create(&self) -> Result<Output, Error> {
        if self.exists().await? { Err(Error::FileExists { path: self.path() }) } else { self.output(false) }
    }

    /// Begins to write a backup without checking whether its name exists. The caller must know that the name
    /// is new.
    pub fn create_unchecked(&self) -> Result<Output, Error> {
        // Allow replacing a local file with the same name. Callers generate names that contain the current
        // time, so such a file must have been created in the same second.
        self.output(matches!(self, Self::File(_)))
    }

    /// Begins to write a backup. Once complete, it replaces any existing backup with this name.
    pub fn replace(&self) -> Result<Output, Error> {
        self.output(true)
    }

    fn output(&self, may_replace: bool) -> Result<Output, Error> {
        Ok(match self {
            Self::File(path) => Output::File {
                path: path.clone(),
                partial: Some(Partial::create(path)?),
                writeback: Writeback::default(),
                may_replace,
            },
            Self::Object(object) => Output::Object(Upload::new(object.clone(), may_replace)),
        })
    }

    /// Visits the name and the size of each file in this directory whose name begins with one of `prefixes`.
    /// They must be sorted, and none may begin with another.
    pub async fn list(
        &self,
        prefixes: &[String],
        mut visit: impl FnMut(&str, u64),
    ) -> Result<(), StorageError> {
        assert!(prefixes.is_sorted(), "the prefixes are searched by bisection");
        match self {
            Self::File(path) => {
                let visit = |name: &str, entry: &fs::DirEntry| {
                    let before = &prefixes[..prefixes.partition_point(|prefix| prefix.as_str() <= name)];
                    if before.last().is_some_and(|prefix| name.starts_with(prefix))
                        && entry.file_type()?.is_file()
                    {
                        visit(name, entry.metadata()?.len());
                    }
                    Ok(())
                };
                visit_entries(path, visit).await
            }
            Self::Object(directory) => {
                for prefix in prefixes {
                    Box::pin(directory.list(prefix, &mut visit)).await?;
                }
                Ok(())
            }
        }
    }

    /// Visits the names in this directory that begin with `prefix`. If `skip` returns a text for a visited
    /// name, the names that sort between the two may be left out. That saves requests on S3.
    pub async fn skim(
        &self,
        prefix: &str,
        mut visit: impl FnMut(&str),
        skip: impl Fn(&str) -> Option<String>,
    ) -> Result<(), StorageError> {
        match self {
            Self::File(path) => {
                let visit = |name: &str, entry: &fs::DirEntry| {
                    if name.starts_with(prefix) && entry.file_type()?.is_file() {
                        visit(name);
                    }
                    Ok(())
                };
                visit_entries(path, visit).await
            }
            Self::Object(directory) => Box::pin(directory.skim(prefix, |name, _| visit(name), skip)).await,
        }
    }

    /// Deletes the file or object. It is not an error if another process has already deleted it.
    pub async fn delete(self) -> Result<(), StorageError> {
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

/// Visits the entries of a local directory. It passes over a file that is deleted meanwhile. Any other error
/// fails the listing, because an incomplete one must not decide what is restored or deleted.
async fn visit_entries(
    directory: &Path,
    mut visit: impl FnMut(&str, &fs::DirEntry) -> io::Result<()>,
) -> Result<(), StorageError> {
    let failed = |source| StorageError::File { operation: "list", path: directory.to_owned(), source };
    for (index, entry) in fs::read_dir(directory).map_err(failed)?.enumerate() {
        let entry = entry.map_err(failed)?;
        if let Some(name) = entry.file_name().to_str()
            && let Err(error) = visit(name, &entry)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(failed(error));
        }
        if (index + 1).is_multiple_of(YIELD_NAMES_COUNT) {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

const OPEN: &str = "a file is open until it is kept";

impl Output {
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        match self {
            Self::File { path, partial, writeback, .. } => {
                let partial = partial.as_mut().expect(OPEN);
                partial.write(bytes)?;
                let synced = writeback.advance(partial.file(), bytes.len()).await;
                synced.map_err(|source| Error::OutputFile { path: path.clone(), source })
            }
            Self::Object(upload) => Ok(upload.write(bytes).await?),
        }
    }

    /// Completes the backup, and returns once it is stored under its final name.
    pub async fn keep(&mut self) -> Result<(), Error> {
        match self {
            // Another backup may have created the file since this one began.
            Self::File { path, may_replace: false, .. } if path.exists() => {
                Err(Error::FileExists { path: path.clone() })
            }
            Self::File { path, partial, writeback, .. } => {
                writeback
                    .finish()
                    .await
                    .map_err(|source| Error::OutputFile { path: path.clone(), source })?;
                // Sync on a blocking thread, because this thread may also be writing a backup chain and must
                // not stall.
                let partial = partial.take().expect(OPEN);
                let path = path.clone();
                tokio::task::spawn_blocking(move || partial.keep(&path))
                    .await
                    .expect("syncing does not panic")
            }
            Self::Object(upload) => Ok(upload.complete().await?),
        }
    }

    /// Removes what was written so far. Returns false if an S3 upload could not be aborted.
    pub async fn discard(self) -> bool {
        match self {
            Self::File { .. } => true,
            Self::Object(upload) => upload.abort().await,
        }
    }
}
