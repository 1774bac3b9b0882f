//! The errors of reads and writes, under their old names.

use std::fmt;

use aspen_model::json::ErrorBody;
use aspen_model::{LeaderHint, NodeId, RestoreId, Revision};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Declares [`KvError`] with the given variants, which `aspen-model` has too, and with those that it lacks.
macro_rules! kv_error {
    ($($name:ident $({ $($field:ident: $type:ty),* })?,)*) => {
        /// Why a read or a write failed. [`aspen_model::KvError`] describes the variants.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum KvError {
            $($name $({ $($field: $type),* })?,)*
            /// The write is too large.
            #[serde(alias = "RequestTooLarge")]
            CommandTooLarge { bytes: usize, max_bytes: usize },
            /// A client over iroh cannot restore a backup.
            NotOverIroh,
            /// A refusal that release 0.1.0 did not have, such as `permission_denied`. Nothing was changed.
            Other { code: String, message: String, action: String },
        }

        impl KvError {
            fn current(&self) -> Option<aspen_model::KvError> {
                match self.clone() {
                    $(Self::$name $({ $($field),* })? => Some(aspen_model::KvError::$name $({ $($field),* })?),)*
                    Self::CommandTooLarge { bytes, max_bytes } => {
                        Some(aspen_model::KvError::RequestTooLarge { bytes, max_bytes })
                    }
                    Self::NotOverIroh | Self::Other { .. } => None,
                }
            }
        }
    };
}

kv_error! {
    EmptyKey,
    KeyTooLarge { bytes: usize, max_bytes: usize },
    ValueTooLarge { bytes: usize, max_bytes: usize },
    TooManyOps { ops: usize, max_ops: usize },
    ZeroSequence,
    SequenceTooOld { sequence: u64, last: u64 },
    SessionExpired { forgotten: Revision },
    Compacted { requested: Revision, compacted: Revision },
    FutureRevision { requested: Revision, current: Revision },
    NotLeader { leader: LeaderHint, reason: String },
    NoQuorum { waited_ms: u64, reason: String },
    OutcomeUnknown { waited_ms: u64 },
    NotInitialized,
    Recovering,
    Overloaded { in_work: usize },
    Stopping { reason: String },
    Storage { reason: String },
    UnsupportedByBackend { backend: String, operation: String },
    DiskFull { node_id: NodeId, free_bytes: u64, kept_bytes: u64, needed_bytes: u64 },
    NotEmpty { keys: u64, revision: Revision },
    NoSuchRestore { id: RestoreId },
    RestoreOutOfOrder { given: u64, expected: u64 },
    BackupsFull { in_work: usize },
    BadRestore { reason: String },
    NotForClients,
    Contended { waited_ms: u64 },
    Removed { node_id: NodeId },
}

impl KvError {
    /// The stable error code. For [`KvError::Other`] it is `refused`, unless the error is transient.
    pub fn code(&self) -> &'static str {
        match self {
            Self::CommandTooLarge { .. } => "command_too_large",
            Self::Other { code, .. } => aspen_model::KvError::TRANSIENT_CODES
                .iter()
                .find(|known| *known == code)
                .unwrap_or(&"refused"),
            _ => self.current().map_or("not_over_iroh", |error| error.code()),
        }
    }

    /// What the caller can do.
    pub fn action(&self) -> &'static str {
        match self.current() {
            Some(error) => error.action(),
            None if *self == Self::NotOverIroh => {
                "restore over HTTP: `aspen --addr http://HOST:PORT restore FILE`"
            }
            None => "follow the advice in the message",
        }
    }

    /// Whether another attempt may succeed.
    pub fn is_transient(&self) -> bool {
        aspen_model::KvError::TRANSIENT_CODES.contains(&self.code())
    }

    /// Decodes an error of the HTTP API. Its code is the name of the variant, and its details are the fields.
    pub(crate) fn decode(body: ErrorBody) -> Self {
        let ErrorBody { code, message, action, leader, mut details } = body;
        let capitalized = |word: &str| {
            let mut letters = word.chars();
            letters
                .next()
                .map(|first| first.to_ascii_uppercase())
                .into_iter()
                .chain(letters)
                .collect::<String>()
        };
        let name: String = code.split('_').map(capitalized).collect();
        details.insert("leader".to_owned(), json!(leader));
        let decoded = serde_json::from_value(json!({ &name: details }));
        decoded.or_else(|_| serde_json::from_value(json!(name))).unwrap_or(Self::Other {
            code,
            message,
            action,
        })
    }
}

impl From<aspen_model::KvError> for KvError {
    fn from(error: aspen_model::KvError) -> Self {
        Self::decode(ErrorBody::from(&error))
    }
}

impl fmt::Display for KvError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.current()) {
            (_, Some(error)) => error.fmt(f),
            (Self::Other { message, action, .. }, None) => write!(f, "{message}; {action}"),
            (_, None) => f.write_str("a client over iroh may read and write keys, but not restore a backup"),
        }
    }
}

impl std::error::Error for KvError {}
