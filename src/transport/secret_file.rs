//! Reads files that hold a secret key or a token.
//!
//! A secret must never be shown, so the debug output of [`Secret`] omits it. A file that its group or other
//! users can access is refused, because its secret may have leaked. systemd's credential files may be
//! group-readable, because the access control list for the unit's user makes them look that way. They are
//! refused only if other users can access them.
//!
//! # Invariants
//!
//! A file that is larger than `SECRET_FILE_MAX_BYTES` is refused as soon as reading passes that limit.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use aspen_client::text::{self, EncodingError};
use aspen_client::token::HttpToken;
use data_encoding::HEXLOWER;
use iroh::SecretKey;

/// Size limit of a file that holds a key or a token. Two tokens of the maximum length, encoded in UTF-16,
/// take a quarter of it.
const SECRET_FILE_MAX_BYTES: u64 = 16 * 1024;

/// The text of a key or token, with surrounding white space trimmed. It is never empty.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Secret")]
pub struct Secret(String);

impl Secret {
    /// Trims the text and makes a secret of it. Returns `None` if the text has only white space.
    pub fn new(text: &str) -> Option<Self> {
        Some(text.trim()).filter(|secret| !secret.is_empty()).map(|secret| Self(secret.to_owned()))
    }

    /// Returns the secret's plain text. Call this only where the text itself is needed.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Parses the secret as an iroh secret key. Returns `None` unless it is 64 hex digits, in upper or lower
    /// case.
    pub fn to_key(&self) -> Option<SecretKey> {
        let bytes = HEXLOWER.decode(text::encoded_word(&self.0).as_bytes()).ok()?;
        Some(SecretKey::from_bytes(&bytes.try_into().ok()?))
    }
}

/// Why a secret file is refused.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    /// An I/O error occurred while the file was opened or read.
    #[error("cannot read the secret file {}: {source}. Check the path and its owner", path.display())]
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
        aspen_store::suggest::quoted(path)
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
        source: EncodingError,
    },
    /// The file has only comments: all of its lines begin with `#`.
    #[error("the secret file {} has only comments. Write the secret on a line that does not begin with '#'", path.display())]
    OnlyComments { path: PathBuf },
    /// The file is empty, or has only white space.
    #[error("the secret file {} is empty. Write the secret into it", path.display())]
    Empty { path: PathBuf },
}

/// Reads the secret in the file at `path`, skipping comments and empty lines. Only the file's owner may have
/// access to it, except that a file under systemd's `credentials_dir` may also be readable by its group.
///
/// # Errors
///
/// A [`SecretFileError`] that says what is wrong with the file.
pub fn read(path: &Path, credentials_dir: Option<&Path>) -> Result<Secret, SecretFileError> {
    secret_in(&read_text(path, credentials_dir)?, path.to_owned())
}

/// Like [`read`], but also accepts a pipe, such as `<(pass show aspen)`. Use it only for a secret that is
/// read once. A node reads its secret files repeatedly, so it cannot use a pipe.
///
/// # Errors
///
/// Those of [`read`].
pub fn read_once(path: &Path, credentials_dir: Option<&Path>) -> Result<Secret, SecretFileError> {
    let is_pipe = fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo());
    if is_pipe {
        secret_in(&open_and_read(path, credentials_dir)?, path.to_owned())
    } else {
        read(path, credentials_dir)
    }
}

fn secret_in(saved: &str, path: PathBuf) -> Result<Secret, SecretFileError> {
    Secret::new(&text::secret_lines(saved).join("\n")).ok_or_else(|| match text::lines(saved).next() {
        Some(_) => SecretFileError::OnlyComments { path },
        None => SecretFileError::Empty { path },
    })
}

/// Checks a file with a token or a shared secret for likely mistakes, and returns a warning if it finds one.
/// For example, quotes around a secret are read as part of the secret.
pub fn warning(path: &Path, credentials_dir: Option<&Path>) -> Option<String> {
    let saved = read_text(path, credentials_dir).ok()?;
    let secrets = text::secret_lines(&saved);
    let doubt = if secrets.iter().any(|secret| text::is_quoted(secret)) {
        "has a secret in quotes. The quotes are part of the secret; if that is not intended, remove them"
    } else if secrets.first()?.starts_with('#') {
        "has only lines that begin with '#', so they are secrets and not comments. If that is not intended, add a line with a real secret"
    } else if text::lines(&saved).any(|line| line.starts_with('#') && HttpToken::new(line).is_ok()) {
        "has a line that begins with '#' and looks like a secret. It is a comment, and grants no access; put a space after the '#' to make that clear"
    } else {
        return None;
    };
    Some(format!("the secret file {} {doubt}", path.display()))
}

/// Checks that only its owner has access to a secret file. A file under systemd's `credentials_dir` may also
/// be accessible to its group.
///
/// # Errors
///
/// [`SecretFileError::Exposed`] if the file's mode grants more than that.
pub fn check_mode(
    path: &Path,
    metadata: &fs::Metadata,
    credentials_dir: Option<&Path>,
) -> Result<(), SecretFileError> {
    let mode = metadata.mode() & 0o7777;
    let is_credential = credentials_dir.is_some_and(|dir| path.starts_with(dir));
    let forbidden = if is_credential { 0o007 } else { 0o077 };
    if mode & forbidden != 0 {
        return Err(SecretFileError::Exposed { path: path.to_owned(), mode });
    }
    Ok(())
}

fn read_text(path: &Path, credentials_dir: Option<&Path>) -> Result<String, SecretFileError> {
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
    text::decode(&bytes).map_err(|source| SecretFileError::Encoding { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn secret_file(dir: &Path, text: &str, mode: u32) -> PathBuf {
        let path = dir.join("secret");
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        path
    }

    #[test]
    fn a_private_file_is_read_without_the_space_around_its_secret() {
        let dir = tempfile::tempdir().unwrap();
        let secret = read(&secret_file(dir.path(), " abc\n", 0o600), None).unwrap();
        assert_eq!(secret.expose(), "abc");
        assert!(!format!("{secret:?}").contains("abc"));
    }

    #[test]
    fn a_secret_is_a_key_only_as_64_hex_digits() {
        let key = SecretKey::from_bytes(&[7; 32]);
        let hex = HEXLOWER.encode(&key.to_bytes());
        assert_eq!(Secret(hex.clone()).to_key().unwrap().public(), key.public());
        for other in [&hex[1..], &format!("{hex}00"), &"x".repeat(64)] {
            assert!(Secret(other.to_owned()).to_key().is_none(), "{other}");
        }
    }

    #[test]
    fn a_file_that_group_or_others_can_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for mode in [0o640, 0o604, 0o666, 0o610] {
            let error = read(&secret_file(dir.path(), "abc", mode), None).unwrap_err();
            assert!(
                matches!(error, SecretFileError::Exposed { mode: found, .. } if found == mode),
                "{error}"
            );
            assert!(error.to_string().contains(&format!("{mode:04o}")), "{error}");
        }
    }

    #[test]
    fn a_credential_may_be_readable_by_its_group_but_not_by_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = secret_file(dir.path(), "abc", 0o440);
        assert!(read(&path, Some(dir.path())).is_ok());
        assert!(read(&path, Some(Path::new("/run/credentials/other"))).is_err());
        let path = {
            fs::remove_file(&path).unwrap();
            secret_file(dir.path(), "abc", 0o444)
        };
        assert!(matches!(read(&path, Some(dir.path())), Err(SecretFileError::Exposed { .. })));
    }

    #[test]
    fn what_holds_no_secret_is_refused_with_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let empty = read(&secret_file(dir.path(), " \n", 0o600), None).unwrap_err();
        assert!(matches!(empty, SecretFileError::Empty { .. }));
        let long = "x".repeat(usize::try_from(SECRET_FILE_MAX_BYTES).unwrap() + 1);
        assert!(matches!(
            read(&secret_file(dir.path(), &long, 0o600), None),
            Err(SecretFileError::TooLong { .. })
        ));
        assert!(matches!(read(dir.path(), None), Err(SecretFileError::NotAFile { .. })));
        let missing = read(&dir.path().join("none"), None).unwrap_err();
        assert!(missing.to_string().contains("none"), "{missing}");
    }
}
