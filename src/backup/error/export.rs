//! Why a file cannot be imported.

use aspen_client::text::EncodingError;

#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Encoding(EncodingError),
    #[error(transparent)]
    Syntax(serde_json::Error),
    #[error("{mistake} at line {line}")]
    Entry { line: usize, mistake: Mistake },
}

/// None quotes a value, which may be a secret.
#[derive(Debug, thiserror::Error)]
pub enum Mistake {
    #[error("expected a string in quotes, or an object with only `base64`")]
    NotBytes,
    #[error("invalid base64 ({0})")]
    Base64(#[from] data_encoding::DecodeError),
    #[error("the key of line {first_line} is repeated")]
    Duplicate { first_line: usize },
    #[error("an empty key")]
    EmptyKey,
    #[error("a key outside the file's prefix")]
    OutsidePrefix,
    #[error("a value that is too large for one write (kv.max_request_bytes)")]
    TooLarge,
}
