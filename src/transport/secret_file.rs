//! Reads secret keys and tokens from files, by the rules of [`aspen_client::secret_file`].
//!
//! A secret must never be shown, so the debug output of [`Secret`] omits it.

use std::path::Path;

pub use aspen_client::secret_file::{SecretFileError, check_mode};
use aspen_client::token::HttpToken;
use aspen_client::{secret_file, text};
use data_encoding::HEXLOWER;
use iroh::SecretKey;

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

/// Reads the secret in the file at `path`, skipping comments and empty lines. Only the file's owner may have
/// access to it, except that a file under systemd's `credentials_dir` may also be readable by its group.
///
/// # Errors
///
/// A [`SecretFileError`] that says what is wrong with the file.
pub fn read(path: &Path, credentials_dir: Option<&Path>) -> Result<Secret, SecretFileError> {
    secret_file::read(path, credentials_dir).map(Secret)
}

/// Like [`read`], but also accepts a pipe, such as `<(pass show aspen)`. Use it only for a secret that is
/// read once. A node reads its secret files repeatedly, so it cannot use a pipe.
///
/// # Errors
///
/// Those of [`read`].
pub fn read_once(path: &Path, credentials_dir: Option<&Path>) -> Result<Secret, SecretFileError> {
    secret_file::read_once(path, credentials_dir).map(Secret)
}

/// Checks a file with a token or a shared secret for likely mistakes, and returns a warning if it finds one.
/// For example, quotes around a secret are read as part of the secret.
pub fn warning(path: &Path, credentials_dir: Option<&Path>) -> Option<String> {
    let saved = secret_file::read_text(path, credentials_dir).ok()?;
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

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;

    use aspen_client::secret_file::SECRET_FILE_MAX_BYTES;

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
