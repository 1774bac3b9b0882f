//! Opens a backup for reading: a file or an S3 object, which is decrypted if it is encrypted. Nothing is copied to disk.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use super::encryption::{HEADER_MAX_BYTES, Identities, is_encrypted};
use super::location::Location;
use super::s3::{Download, Object};
use crate::args::{S3Args, SourceArgs};
use crate::error::CliError;
use crate::error::storage::StorageError;

/// A backup that can be opened any number of times.
pub(crate) struct Source {
    path: PathBuf,
    identities: Identities,
    s3: S3Args,
}

impl Source {
    pub(crate) fn new(path: &Path, args: &SourceArgs) -> Result<Self, CliError> {
        Ok(Self { path: path.to_owned(), identities: Identities::read(&args.identity)?, s3: args.s3.clone() })
    }

    /// The file or the URL, as the user gave it.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns its plain bytes. Reads block, and [`read_error`] explains their errors.
    pub(crate) fn open(&self) -> Result<Box<dyn Read>, CliError> {
        let failed = |error| read_error(&self.path, error);
        let stored: Box<dyn Read> = match Location::parse(&self.path)? {
            Location::File(path) => Box::new(File::open(path).map_err(failed)?),
            Location::Object { bucket, key } => {
                let object = Object::new(bucket, key, &self.s3)?;
                if object.is_directory() {
                    return Err(StorageError::Directory { path: self.path.clone() }.into());
                }
                Box::new(Download::start(object).map_err(failed)?)
            }
        };
        let mut stored = BufReader::with_capacity(HEADER_MAX_BYTES, stored);
        Ok(match is_encrypted(&self.path, stored.fill_buf().map_err(failed)?)? {
            true => Box::new(self.identities.decrypt(&self.path, stored)?),
            false => Box::new(stored),
        })
    }
}

/// Says whether a read failed in the store, in the decryption or on the disk.
pub(crate) fn read_error(path: &Path, error: io::Error) -> CliError {
    let path = path.to_owned();
    match error.downcast::<StorageError>() {
        Ok(error) => error.into(),
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
            StorageError::Corrupt { path, reason: error.to_string() }.into()
        }
        Err(source) => CliError::BackupInput { path, source },
    }
}
