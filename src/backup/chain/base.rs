//! Reads the full backup with which a chain begins, and separates the faults of a chain's files from other errors.

use std::io::Read;
use std::path::{Path, PathBuf};

use aspen_model::BackupCatalog;
use aspen_store::backup::{BackupDecoder, BackupHeader, BackupRow, Decoded, rows_of};
use indicatif::ProgressBar;

use super::directory::Directory;
use super::listing::Chain;
use super::name;
use crate::error::Error;
use crate::error::chain::{ChainError, Fault};
use crate::error::storage::StorageError;
use crate::source::read_error;

/// Bytes of the full backup that are read at a time: about one chunk.
const BASE_READ_BYTES: usize = 256 * 1024;

pub(super) struct BaseReader {
    path: PathBuf,
    input: Box<dyn Read>,
    decoder: BackupDecoder,
    buffer: Vec<u8>,
}

impl BaseReader {
    /// Reads the header, which must agree with the chain's name.
    pub(super) fn open(
        directory: &mut Directory,
        chain: &Chain,
        bar: &ProgressBar,
    ) -> Result<(Self, BackupHeader), Error> {
        let missing = || broken(Fault::NoBase { chain: directory.path(&name::stem(chain.id)) });
        let name = name::base_name(chain.id, chain.base.ok_or_else(missing)?.is_encrypted);
        let (path, input) = (directory.path(&name), directory.open(&name, bar).map_err(as_fault)?);
        let mut reader =
            Self { path, input, decoder: BackupDecoder::default(), buffer: vec![0; BASE_READ_BYTES] };
        let named = (Some(chain.id.cluster_id), chain.id.base.revision);
        match reader.next_part()? {
            Some(Decoded::Header(header)) if (header.origin.cluster_id, header.revision) == named => {
                Ok((reader, header))
            }
            _ => Err(misnamed(&reader.path)),
        }
    }

    pub(super) fn catalog(&self) -> BackupCatalog {
        self.decoder.catalog().cloned().unwrap_or_default()
    }

    /// Visits the keys in their order, and checks the file to its end.
    pub(super) fn for_each(
        mut self,
        mut visit: impl FnMut(BackupRow<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while let Some(part) = self.next_part()? {
            if let Decoded::Chunk { rows, .. } = part {
                rows_of(&rows).try_for_each(&mut visit)?;
            }
        }
        Ok(())
    }

    fn next_part(&mut self) -> Result<Option<Decoded>, Error> {
        let bad = |error| unusable(&self.path, error);
        loop {
            if let Some(part) = self.decoder.next_part().map_err(bad)? {
                return Ok(Some(part));
            }
            match self
                .input
                .read(&mut self.buffer)
                .map_err(|error| as_fault(read_error(&self.path, error)))?
            {
                0 => return self.decoder.finish().map(|()| None).map_err(bad),
                count => self.decoder.feed(&self.buffer[..count]),
            }
        }
    }
}

/// An error whose last restorable position the caller fills in.
pub(super) fn broken(fault: Fault) -> Error {
    ChainError::Broken { fault, last: None }.into()
}

pub(super) fn unusable(path: &Path, reason: impl ToString) -> Error {
    broken(Fault::Unusable { path: path.to_owned(), reason: reason.to_string() })
}

pub(super) fn misnamed(path: &Path) -> Error {
    unusable(path, "its content is of another chain or position than its name says")
}

/// Turns an error that concerns only one file into a fault of the chain.
pub(super) fn as_fault(error: Error) -> Error {
    match error {
        Error::Storage(StorageError::Corrupt { path, reason }) => {
            unusable(&path, format!("it is corrupt or incomplete: {reason}"))
        }
        Error::BackupInput { path, source } => unusable(&path, source),
        error => error,
    }
}
