//! The JSON bodies of the HTTP API. The server and the client library both use these types.
//!
//! A type whose name ends in `Form` mirrors the JSON, and converts to or from the types of [`crate`]. Keys
//! and values are JSON strings, in UTF-8 or in base64. A request's `encoding` field applies to all keys and
//! values in the request and in its reply.
//!
//! Unknown fields in a request are refused, so that a misspelt option is an error and does not silently get
//! its default. Unknown fields in a reply are ignored, so that an older client understands a newer node. So a
//! new field needs `#[serde(default, skip_serializing_if = ..)]`.

mod access;
mod authors;
mod cluster;
mod du;
mod error;
mod history;
mod key_name;
mod lease;
mod read;
mod restore;
#[cfg(test)]
mod tests;
mod top;
mod write;
mod write_reply;

use std::fmt::Display;

use bytes::Bytes;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

pub use access::{
    AuditForm, AuditRecordForm, ChangeRightsForm, ClientForm, ClientsForm, NewClient, NewClientForm,
    RightsForm, RotateTokenForm,
};
pub use authors::{AuthorSpan, AuthorsShown, RevisionAuthorsForm};
pub use cluster::{
    AddLearnerForm, AddPeersForm, ChangeMembershipForm, Connection, FinalizedForm, HealthForm, KnownPeer,
    LeaderForm, LogFilterForm, NewTicket, NewTicketForm, OTHER_CLUSTER, OTHER_CLUSTER_ACTION, PeersForm,
    ReplaceMemberForm, RevokedForm, TicketsForm, TransferLeaderForm,
};
pub use du::{DuForm, DuReplyForm, SizeForm};
pub use error::{ErrorBody, ErrorForm};
pub use history::{
    ChangeKind, HistoryForm, HistoryPosition, HistoryQuery, HistoryReplyForm, PastChangeForm, RevisionAtForm,
    RevisionTimesForm, TimeSpan,
};
pub use key_name::KeyName;
pub use lease::{ChangeForm, ChangesForm, GrantForm, LeaseForm, LeaseLeftForm, LeasesForm, WatchForm};
pub use read::{Consistency, GetForm, KeyValueForm, RangeForm, ReadForm, ReadReplyForm};
pub use restore::{
    AbortRestoreForm, BeginRestoreForm, CatalogForm, ChainProgressForm, CommitRestoreForm, RaiseRevisionForm,
    RestoreCatalogForm, RestoreChunkForm, RestoreForm, RestoreMirrorForm, RestoreReplyForm,
    RestoreReportForm, StoredBackupForm,
};
pub use top::{LoadForm, TopForm, TopReplyForm, TopRowForm};
pub use write::{
    CompactForm, CompareForm, CompareOp, CompareWith, DeleteRangeForm, OpForm, PrefixForm, PutForm,
    SessionForm, SetMultiForm, TxnForm, WriteForm,
};
pub use write_reply::{OpResultForm, WriteReplyForm};

use crate::range::validate_key;
use crate::size::validate_value;
use crate::{KvError, code, limits};

/// How keys and values are written in JSON strings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// As plain text. Bytes that are not valid UTF-8 cannot be represented.
    #[default]
    Utf8,
    /// As base64 with padding, which can represent any bytes.
    Base64,
}

/// Why a JSON body is invalid, or why a request or reply cannot be written as JSON.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormError {
    /// A string is not valid base64.
    #[error("{field} is not valid base64: {reason}")]
    NotBase64 {
        /// Which field.
        field: String,
        /// What is wrong, and where.
        reason: String,
    },
    /// A JSON object must have exactly one field out of a set of alternatives, but has none or several.
    #[error("{form} must have exactly one of {allowed}; it has {given}")]
    NotExactlyOne {
        /// The name of the JSON object, for the error message.
        form: String,
        /// The fields to choose from.
        allowed: &'static str,
        /// The alternative fields that the object actually has, or the text "none of them".
        given: String,
    },
    /// A field is invalid, missing, or in conflict with another field.
    #[error("{field} {problem}")]
    Field {
        /// Which field.
        field: String,
        /// What is wrong with it, and what is allowed.
        problem: &'static str,
    },
    /// A key or value violates a limit.
    #[error("{field}: {error}")]
    Limit {
        /// Which field.
        field: String,
        /// The error that names the limit.
        error: KvError,
    },
    /// A key or value is not valid UTF-8, and the encoding is not base64.
    #[error("{field} is not valid UTF-8")]
    NotUtf8 {
        /// Which field.
        field: String,
    },
}

impl FormError {
    /// The error's stable name, for programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Limit { error, .. } => error.code(),
            Self::NotUtf8 { .. } => "not_utf8",
            _ => code::BAD_REQUEST,
        }
    }

    /// Returns advice for the caller on how to resolve this error.
    pub fn action(&self) -> &'static str {
        match self {
            Self::Limit { error, .. } => error.action(),
            Self::NotUtf8 { .. } => "request it with \"encoding\": \"base64\"",
            Self::NotBase64 { .. } => "send base64 with padding, or omit \"encoding\" to send text",
            _ => "correct the request",
        }
    }

    fn field(field: impl Display, problem: &'static str) -> Self {
        Self::Field { field: field.to_string(), problem }
    }

    /// Checks that the JSON object `form` has exactly one of `fields`. Each entry is a field's name and
    /// whether it is present. `allowed` lists the alternatives for the error message.
    fn exactly_one(
        form: impl Display,
        allowed: &'static str,
        fields: &[(&'static str, bool)],
    ) -> Result<(), Self> {
        let given: Vec<_> = fields.iter().filter(|(_, sent)| *sent).map(|(name, _)| *name).collect();
        if given.len() == 1 {
            return Ok(());
        }
        let given = if given.is_empty() { "none of them".to_owned() } else { given.join(" and ") };
        Err(Self::NotExactlyOne { form: form.to_string(), allowed, given })
    }
}

impl Encoding {
    /// Whether this is the default encoding, UTF-8, which applies if a request names none.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Decodes a JSON string into bytes. `field` names the string in an error.
    ///
    /// # Errors
    /// [`FormError::NotBase64`].
    pub fn decode(self, text: String, field: &dyn Display) -> Result<Bytes, FormError> {
        match self {
            Self::Utf8 => Ok(text.into()),
            Self::Base64 => match BASE64.decode(text.as_bytes()) {
                Ok(bytes) => Ok(bytes.into()),
                Err(reason) => {
                    Err(FormError::NotBase64 { field: field.to_string(), reason: reason.to_string() })
                }
            },
        }
    }

    /// Encodes bytes as a JSON string. `field` names the bytes in an error.
    ///
    /// # Errors
    /// [`FormError::NotUtf8`].
    pub fn encode(self, bytes: &[u8], field: &dyn Display) -> Result<String, FormError> {
        match self {
            Self::Utf8 => match std::str::from_utf8(bytes) {
                Ok(text) => Ok(text.to_owned()),
                Err(_) => Err(FormError::NotUtf8 { field: field.to_string() }),
            },
            Self::Base64 => Ok(BASE64.encode(bytes)),
        }
    }

    fn key(self, text: String, field: &dyn Display) -> Result<Bytes, FormError> {
        let key = self.decode(text, field)?;
        validate_key(&key).map_err(|error| FormError::Limit { field: field.to_string(), error })?;
        Ok(key)
    }

    fn value(self, text: String, field: &dyn Display) -> Result<Bytes, FormError> {
        let value = self.decode(text, field)?;
        validate_value(&value, limits::REQUEST_CEILING_BYTES)
            .map_err(|error| FormError::Limit { field: field.to_string(), error })?;
        Ok(value)
    }
}
