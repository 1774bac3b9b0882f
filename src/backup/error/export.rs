//! Why a file cannot be imported.

use aspen_client::parse_error::ParseError;

#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Syntax(ParseError),
    #[error("{mistake} at line {line}")]
    Entry { line: usize, mistake: Mistake },
    #[error("this is the output of etcdctl")]
    OfEtcdctl,
    #[error("this output of etcdctl has no values, or lacks some keys")]
    PartOfEtcdctl,
    #[error("this is an export of Consul")]
    OfConsul,
}

impl ExportError {
    pub(super) fn action(&self) -> &'static str {
        match self {
            Self::OfEtcdctl => {
                r#"import what this command prints, which leaves out keys with a lease: `jq '{prefix: "", keys: [.kvs[]? | select(.lease == null) | {key: {base64: .key}, value: {base64: (.value // "")}}]}' FILE`"#
            }
            Self::PartOfEtcdctl => "run etcdctl again, without --keys-only and --limit",
            Self::OfConsul => {
                r#"import what this command prints: `jq '{prefix: "", keys: [.[] | {key, value: {base64: (.value // "")}}]}' FILE`"#
            }
            _ => "correct the file; `aspen export --help` shows the format",
        }
    }
}

/// What is wrong with one entry of a file that is being imported. No message quotes the entry's value,
/// because it may be a secret.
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
