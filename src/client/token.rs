//! The bearer token that clients send to the HTTP API and that nodes check.
//!
//! The token is read from a file, never from a command line or an environment variable. `Debug` output hides
//! the token, so that it stays out of logs. Tokens are compared in constant time.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use subtle::ConstantTimeEq;

use crate::text;

/// Shortest bearer token. Shorter ones can be guessed.
pub const HTTP_TOKEN_MIN_BYTES: usize = 16;

/// Maximum length of a bearer token. The limit leaves space for a request's other headers.
pub const HTTP_TOKEN_MAX_BYTES: usize = 1024;

/// Maximum size of a token file. The limit leaves ample space for comments.
const TOKEN_FILE_MAX_BYTES: u64 = 1024 * 1024;

/// A secret that grants access to the HTTP API.
#[derive(Clone)]
pub struct HttpToken(String);

/// Why a token cannot be read or used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HttpTokenError {
    /// The file could not be read.
    #[error("cannot read the token file {}: {source}", crate::printable::secret_path(path))]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The token is too short to be a secret, or too long for an HTTP header.
    #[error(
        "the token has {bytes} bytes; it must have {HTTP_TOKEN_MIN_BYTES} to {HTTP_TOKEN_MAX_BYTES}, for example from `openssl rand -hex 32`"
    )]
    Length {
        /// The token's length, without the white space around it.
        bytes: usize,
    },
    /// The token has a character that is not allowed in the header.
    #[error(
        "the token has an invalid character at byte {at}; only printable ASCII without spaces is allowed"
    )]
    Character {
        /// The character's byte offset, from 0.
        at: usize,
    },
}

impl HttpToken {
    /// Creates a token from `token`, after trimming the white space around it and validating its length and
    /// characters.
    ///
    /// # Errors
    ///
    /// [`HttpTokenError::Length`] and [`HttpTokenError::Character`].
    pub fn new(token: &str) -> Result<Self, HttpTokenError> {
        let token = token.trim();
        if !(HTTP_TOKEN_MIN_BYTES..=HTTP_TOKEN_MAX_BYTES).contains(&token.len()) {
            return Err(HttpTokenError::Length { bytes: token.len() });
        }
        match token.bytes().position(|byte| !byte.is_ascii_graphic()) {
            Some(at) => Err(HttpTokenError::Character { at }),
            None => Ok(Self(token.to_owned())),
        }
    }

    /// Reads a token from the file's first line that is not a comment. If that yields no valid token, tries
    /// the first non-empty line, because a token may begin with `#`. Later lines are ignored: while a node's
    /// token is being rotated, its file holds a second token.
    ///
    /// # Errors
    ///
    /// The errors of reading the file, and of [`HttpToken::new`].
    pub fn read(path: &Path) -> Result<Self, HttpTokenError> {
        let unreadable = |source| HttpTokenError::Unreadable { path: path.to_owned(), source };
        let saved = text::read(path, TOKEN_FILE_MAX_BYTES).map_err(unreadable)?;
        let first = text::lines(&saved).next().unwrap_or_default();
        match text::content_lines(&saved).next().map(Self::new) {
            Some(Ok(token)) => Ok(token),
            // The first non-comment line is not a valid token. The real token may begin with `#` and so look
            // like a comment, with a note below it. So try the file's very first line.
            Some(Err(error)) => Self::new(first).map_err(|_| error),
            None if first.is_empty() => Self::new(first),
            None => Self::new(first).map_err(|_| unreadable(io::Error::other("it has only comments"))),
        }
    }

    /// Whether the token is enclosed in quotes. The quotes count as part of the token, which the operator
    /// rarely intends.
    pub fn is_quoted(&self) -> bool {
        text::is_quoted(&self.0)
    }

    /// Whether `sent` equals the token. The duration of the comparison reveals only the token's length.
    pub fn matches(&self, sent: &[u8]) -> bool {
        self.0.as_bytes().ct_eq(sent).into()
    }

    /// Returns the token's plain text. Call this only where the text itself is needed.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// The value of the header `authorization`.
    pub fn header(&self) -> String {
        format!("Bearer {}", self.0)
    }
}

impl PartialEq for HttpToken {
    fn eq(&self, other: &Self) -> bool {
        self.matches(other.0.as_bytes())
    }
}

impl fmt::Debug for HttpToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HttpToken(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_trimmed_and_matches_only_itself() {
        let token = HttpToken::new(" 0123456789abcdef\n").unwrap();
        assert!(token.matches(b"0123456789abcdef"));
        assert!(!token.matches(b"0123456789abcdeg"));
        assert!(!token.matches(b"0123456789abcde"));
        assert!(!format!("{token:?}").contains("0123"));
    }

    #[test]
    fn comments_in_a_file_are_skipped_but_a_token_may_begin_with_a_hash() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |saved: &str| {
            std::fs::write(&file, saved).unwrap();
            HttpToken::read(file.path()).map(|token| token.0).map_err(|error| error.to_string())
        };
        assert_eq!(read("\u{feff}#berlin-production\r\n0123456789abcdef\r\n").unwrap(), "0123456789abcdef");
        assert_eq!(read("#0123456789abcdef\n").unwrap(), "#0123456789abcdef");
        assert_eq!(read("#0123456789abcdef\nask Ann for a new one").unwrap(), "#0123456789abcdef");
        assert!(read("# the token goes here\n").unwrap_err().contains("only comments"));
    }

    #[test]
    fn weak_and_unsendable_tokens_are_refused() {
        assert!(matches!(HttpToken::new("short\n"), Err(HttpTokenError::Length { bytes: 5 })));
        assert!(matches!(HttpToken::new("0123456789 abcdef"), Err(HttpTokenError::Character { at: 10 })));
    }
}
