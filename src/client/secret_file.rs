//! Reads files that hold a secret key, a token or a password.
//!
//! A file that its group or other
//! users can access is refused, because its secret may have leaked. systemd's credential files may be
//! group-readable, because the access control list for the unit's user makes them look that way. They are
//! refused only if other users can access them.
//!
//! # Invariants
//!
//! A file that is larger than `SECRET_FILE_MAX_BYTES` is refused as soon as reading passes that limit.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::parse_error::ParseError;
use crate::{system, text};

/// Size limit of a file that holds a key or a token. Two tokens of the maximum length, encoded in UTF-16,
/// take a quarter of it.
pub const SECRET_FILE_MAX_BYTES: u64 = 16 * 1024;

/// Why a secret file is refused.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    /// An I/O error occurred while the file was opened or read.
    #[error(
        "cannot read the secret file {}: {source}. Check the path and its owner",
        crate::printable::secret_path(path)
    )]
    Read {
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The path names a directory, a pipe or a device, and not a regular file.
    #[error("the secret file {} is not a regular file", path.display())]
    NotAFile { path: PathBuf },
    /// The file's mode grants access to its group or to other users.
    #[error(
        "the secret file {} can be read by others (mode {mode:04o}), so the secret may have leaked. Run \
         `chmod 600 {}`, and replace the secret if other users had access to this machine. If its file system \
         has fixed modes, keep the file on another one",
        path.display(),
        aspen_model::shell::quoted(path)
    )]
    Exposed {
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// The file is larger than `SECRET_FILE_MAX_BYTES`.
    #[error("the secret file {} is larger than {SECRET_FILE_MAX_BYTES} bytes. Check that the path names the right file", path.display())]
    TooLong { path: PathBuf },
    /// The file's contents cannot be decoded as text.
    #[error("cannot read the secret file {}: {source}", path.display())]
    Encoding {
        path: PathBuf,
        /// Why decoding failed.
        source: ParseError,
    },
    /// The file has only comments: all of its lines begin with `#`.
    #[error("the secret file {} has only comments. Write the secret on a line that does not begin with '#'", path.display())]
    OnlyComments { path: PathBuf },
    /// The file is empty, or has only white space.
    #[error("the secret file {} is empty. Write the secret into it", path.display())]
    Empty { path: PathBuf },
}

/// Reads the secret in the file at `path`, without comments, empty lines and surrounding white space.
///
/// # Errors
/// A [`SecretFileError`] that says what is wrong with the file.
pub fn read(path: &Path, credentials_dir: Option<&Path>) -> Result<String, SecretFileError> {
    secret_in(&read_text(path, credentials_dir)?, path.to_owned())
}

/// Like [`read`], but also accepts a pipe, such as `<(pass show aspen)`.
///
/// # Errors
/// Those of [`read`].
pub fn read_once(path: &Path, credentials_dir: Option<&Path>) -> Result<String, SecretFileError> {
    let is_pipe = fs::metadata(path).is_ok_and(|metadata| system::is_pipe(&metadata));
    if is_pipe {
        secret_in(&open_and_read(path, credentials_dir)?, path.to_owned())
    } else {
        read(path, credentials_dir)
    }
}

fn secret_in(saved: &str, path: PathBuf) -> Result<String, SecretFileError> {
    match text::secret_lines(saved).join("\n").trim() {
        "" if text::lines(saved).next().is_some() => Err(SecretFileError::OnlyComments { path }),
        "" => Err(SecretFileError::Empty { path }),
        secret => Ok(secret.to_owned()),
    }
}

/// Checks that only its owner has access to a secret file. A file under systemd's `credentials_dir` may also
/// be accessible to its group.
///
/// # Errors
///
/// [`SecretFileError::Exposed`] if the file's mode grants more than that. On Windows,
/// [`SecretFileError::Read`] if the file is outside the user's profile.
pub fn check_mode(
    path: &Path,
    metadata: &fs::Metadata,
    credentials_dir: Option<&Path>,
) -> Result<(), SecretFileError> {
    let mode = system::mode(path, metadata)
        .map_err(|source| SecretFileError::Read { path: path.to_owned(), source })?;
    let is_credential = credentials_dir.is_some_and(|dir| path.starts_with(dir));
    let forbidden = if is_credential { 0o007 } else { 0o077 };
    if mode & forbidden != 0 {
        return Err(SecretFileError::Exposed { path: path.to_owned(), mode });
    }
    Ok(())
}

/// Reads the whole text of a secret file, with its comments.
///
/// # Errors
/// Those of [`read`].
pub fn read_text(path: &Path, credentials_dir: Option<&Path>) -> Result<String, SecretFileError> {
    let failed = |source| SecretFileError::Read { path: path.to_owned(), source };
    // Check the type before opening the file, because opening a pipe would wait for its other end.
    if !fs::metadata(path).map_err(failed)?.is_file() {
        return Err(SecretFileError::NotAFile { path: path.to_owned() });
    }
    open_and_read(path, credentials_dir)
}

fn open_and_read(path: &Path, credentials_dir: Option<&Path>) -> Result<String, SecretFileError> {
    let failed = |source| SecretFileError::Read { path: path.to_owned(), source };
    let file = File::open(path).map_err(failed)?;
    check_mode(path, &file.metadata().map_err(failed)?, credentials_dir)?;
    let mut bytes = Vec::new();
    let length = file.take(SECRET_FILE_MAX_BYTES + 1).read_to_end(&mut bytes).map_err(failed)?;
    if length as u64 > SECRET_FILE_MAX_BYTES {
        return Err(SecretFileError::TooLong { path: path.to_owned() });
    }
    let decoded = text::decode(&bytes).map(String::from);
    decoded.map_err(|source| SecretFileError::Encoding { path: path.to_owned(), source })
}
