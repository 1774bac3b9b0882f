//! Opens a backup for reading: a file or an S3 object, which is decrypted if it is encrypted. Nothing is copied to disk,
//! unless it is a snapshot of etcd, which is converted when it is first opened.

use std::cell::OnceCell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use aspen_store::etcd_snapshot::{START_BYTES, is_snapshot};

use super::encryption::{HEADER_MAX_BYTES, Identities, is_encrypted};
use super::location::Location;
use super::s3::{Download, Object};
use crate::args::{S3Args, SourceArgs};
use crate::error::CliError;
use crate::error::storage::StorageError;
use crate::etcd_snapshot::Converted;

/// A backup that can be opened any number of times.
pub(crate) struct Source {
    path: PathBuf,
    identities: Identities,
    s3: S3Args,
    converted: OnceCell<Converted>,
}

impl Source {
    pub(crate) fn new(path: &Path, args: &SourceArgs) -> Result<Self, CliError> {
        Ok(Self {
            path: path.to_owned(),
            identities: Identities::read(&args.identity)?,
            s3: args.s3.clone(),
            converted: OnceCell::new(),
        })
    }

    /// The file or the URL, as the user gave it.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns its plain bytes. Reads block, and [`read_error`] explains their errors.
    pub(crate) fn open(&self) -> Result<Box<dyn Read>, CliError> {
        let failed = |error| read_error(&self.path, error);
        if let Some(converted) = self.converted() {
            return Ok(Box::new(converted.open().map_err(failed)?));
        }
        let (mut rest, mut start) = (self.open_stored()?, Vec::new());
        rest.by_ref().take(START_BYTES as u64).read_to_end(&mut start).map_err(failed)?;
        let (is_of_etcd, plain) = (is_snapshot(&start), io::Cursor::new(start).chain(rest));
        if !is_of_etcd {
            return Ok(Box::new(plain));
        }
        let converted = Converted::new(&self.path, plain, failed)?;
        Ok(Box::new(self.converted.get_or_init(|| converted).open().map_err(failed)?))
    }

    /// The result of the conversion, once a snapshot of etcd was opened.
    pub(crate) fn converted(&self) -> Option<&Converted> {
        self.converted.get()
    }

    fn open_stored(&self) -> Result<Box<dyn Read>, CliError> {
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
