//! Reads a zip archive that holds a single file. k3s and RKE2 write their snapshots in this form.
//!
//! # Invariants
//!
//! File names in the archive are never used as paths. No more bytes are unzipped than the size that the
//! archive declares for the file.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use flate2::read::DeflateDecoder;
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive};

use crate::error::Error;
use crate::error::storage::StorageError;

/// The first bytes of an archive with files, and of an empty archive.
const MAGICS: [&[u8]; 2] = [b"PK\x03\x04", b"PK\x05\x06"];

/// When macOS creates a zip archive, it adds this directory to hold the files' attributes. Entries in it are
/// ignored.
const ATTRIBUTES_DIRECTORY: &[u8] = b"__MACOSX/";

pub(super) fn is_archive(start: &[u8]) -> bool {
    MAGICS.iter().any(|magic| start.starts_with(magic))
}

/// Calls `read` with a reader of the archive's only file, and with that file's unzipped size. If the file's
/// checksum is wrong, the reader fails when it reaches the end.
pub(super) fn read_only_file<T>(
    path: &Path,
    archive: File,
    read: impl FnOnce(&mut dyn Read, u64) -> Result<T, Error>,
) -> Result<T, Error> {
    let unsupported = |reason| StorageError::Archive { path: path.to_owned(), reason };
    let corrupt = |error: &dyn std::error::Error| StorageError::Corrupt {
        path: path.to_owned(),
        reason: format!("it cannot be unzipped ({error})"),
    };
    let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
    let archive = ZipArchive::from_file(archive, &mut buffer).map_err(|error| corrupt(&error))?;
    let mut entries = archive.entries(&mut buffer);
    let mut only = None;
    while let Some(entry) = entries.next_entry().map_err(|error| corrupt(&error))? {
        if entry.is_dir() || entry.file_path().as_bytes().starts_with(ATTRIBUTES_DIRECTORY) {
            continue;
        }
        if entry.flags().is_encrypted() {
            return Err(unsupported("a password").into());
        }
        if only
            .replace((entry.wayfinder(), entry.compression_method(), entry.uncompressed_size_hint()))
            .is_some()
        {
            return Err(unsupported("several files").into());
        }
    }
    let (location, method, bytes) = only.ok_or_else(|| unsupported("no file"))?;
    let entry = archive.get_entry(location).map_err(|error| corrupt(&error))?;
    let content: Box<dyn Read + '_> = match method {
        CompressionMethod::STORE => Box::new(entry.reader()),
        CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(entry.reader())),
        _ => return Err(unsupported("a compression other than deflate").into()),
    };
    read(&mut entry.verifying_reader(content.take(bytes)), bytes).map_err(|error| match error {
        // The decompressor reports corrupt data as `InvalidInput`.
        Error::BackupInput { source, .. } if source.kind() == ErrorKind::InvalidInput => {
            corrupt(&source).into()
        }
        error => error,
    })
}
