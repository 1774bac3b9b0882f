//! Opens the files of a backup chain. A problem with the chain itself, such as a missing or corrupt file, is
//! reported as a [`Fault`]. Other failures, such as an outage of the S3 store, keep their own errors.

use std::io::Read;
use std::path::{Path, PathBuf};

use aspen_model::BackupCatalog;
use aspen_store::copies::backup::{
    BackupHeader, BackupRow, ChainId, ChangeError, ChangeReader, Decoded, rows_of,
};
use indicatif::ProgressBar;

use super::directory::Directory;
use super::listing::Chain;
use super::name::{self, ChangeFile};
use crate::error::Error;
use crate::error::chain::{ChainError, Fault};
use crate::error::storage::StorageError;
use crate::reader::BackupReader;
use crate::source::read_error;

pub(super) struct BaseReader(BackupReader);

impl BaseReader {
    /// Opens the chain's full backup and reads its header. Fails if the header's cluster or revision differs
    /// from the chain's name.
    pub(super) fn open(
        directory: &mut Directory,
        chain: &Chain,
        bar: &ProgressBar,
    ) -> Result<(Self, BackupHeader), Error> {
        let missing = || broken(Fault::NoBase { chain: directory.path(&name::stem(chain.id)) });
        let name = name::base_name(chain.id, chain.base.ok_or_else(missing)?.is_encrypted);
        let path = directory.path(&name);
        let input = directory.open(&name, bar).map_err(as_fault)?;
        let mut reader = BackupReader::new(&path, input);
        let header = reader.header().map_err(as_fault)?;
        if (header.origin.cluster_id, header.revision) != (Some(chain.id.cluster_id), chain.id.base.revision)
        {
            return Err(misnamed(&path));
        }
        Ok((Self(reader), header))
    }

    pub(super) fn catalog(&self) -> BackupCatalog {
        self.0.catalog().cloned().unwrap_or_default()
    }

    /// Calls `visit` with each row of the full backup, in key order, and verifies the file to its end.
    pub(super) fn for_each(
        mut self,
        mut visit: impl FnMut(BackupRow<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while let Some(part) = self.0.next_part().map_err(as_fault)? {
            if let Decoded::Chunk { rows, .. } = part {
                rows_of(&rows).try_for_each(&mut visit)?;
            }
        }
        Ok(())
    }
}

/// Opens a change file, and returns its path and a reader. Fails if the chain or start position in the file's
/// header differs from that in its name.
pub(super) fn open_changes(
    directory: &mut Directory,
    chain: ChainId,
    file: &ChangeFile,
    bar: &ProgressBar,
) -> Result<(PathBuf, ChangeReader<Box<dyn Read>>), Error> {
    let name = file.name(chain);
    let path = directory.path(&name);
    let reader =
        ChangeReader::open(directory.open(&name, bar)?).map_err(|error| change_error(&path, error))?;
    if (reader.chain, reader.from) == (chain, file.from) { Ok((path, reader)) } else { Err(misnamed(&path)) }
}

pub(super) fn change_error(path: &Path, error: ChangeError) -> Error {
    match error {
        ChangeError::Io(error) => read_error(path, error),
        error => unusable(path, error),
    }
}

/// Wraps `fault` in a `ChainError::Broken`. Its field `last`, the last position that can be restored, is left
/// empty for the caller to fill in.
fn broken(fault: Fault) -> Error {
    ChainError::Broken { fault, last: None }.into()
}

fn unusable(path: &Path, reason: impl ToString) -> Error {
    broken(Fault::Unusable { path: path.to_owned(), reason: reason.to_string() })
}

pub(super) fn misnamed(path: &Path) -> Error {
    unusable(path, "its content is of another chain or position than its name says")
}

/// Converts an error about a corrupt or unreadable file into a `Fault::Unusable` for that file. Returns other
/// errors unchanged.
fn as_fault(error: Error) -> Error {
    match error {
        Error::Storage(StorageError::Corrupt { path, reason }) => {
            unusable(&path, format!("it is corrupt or incomplete: {reason}"))
        }
        Error::BadBackup { path, source } => unusable(&path, source),
        Error::BackupInput { path, source } => unusable(&path, source),
        error => error,
    }
}

/// Converts an error from reading a change file into a `Fault`, if the problem lies with that file alone. The
/// caller can then try other files with the same changes. Any other error is returned as `Err`.
pub(super) fn fault_of(path: &Path, error: Error) -> Result<Fault, Error> {
    let reason = match as_fault(error) {
        Error::Chain(ChainError::Broken { fault, last: None }) => return Ok(fault),
        Error::Storage(StorageError::WrongIdentity { .. }) => {
            "it is corrupt, or not encrypted to any of the given keys"
        }
        Error::Storage(error) if error.failure().is_some_and(|failure| failure.is_absent()) => {
            "it was deleted"
        }
        error => return Err(error),
    };
    Ok(Fault::Unusable { path: path.to_owned(), reason: reason.to_owned() })
}
