//! Reads and their replies.

use std::ops::Bound;

use aspen_model::json::{Consistency, FormError};
use aspen_model::{RangeRequest, RangeResponse, Revision, Staleness, limits, signed};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::KvError;
use super::key::{Key, KeyValue, validate_key_length};

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRange {
    /// One key.
    Key(Key),
    /// All keys that start with these bytes.
    Prefix(Bytes),
    /// The keys from `start` (inclusive) to `end` (exclusive), or to the last key if there is no `end`.
    Span { start: Bytes, end: Option<Bytes> },
}

/// A read of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRequest {
    pub range: KeyRange,
    /// Most keys to return. A reply never has more than [`limits::RANGE_MAX_KEYS`].
    pub limit: Option<u64>,
    /// Leaves the values out.
    pub keys_only: bool,
    /// Reads at this revision instead of the newest.
    pub revision: Option<Revision>,
    pub consistency: Consistency,
}

/// The keys that a read found, in bytewise order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeReply {
    pub kvs: Vec<KeyValue>,
    /// Whether a limit cut the reply short.
    pub more: bool,
}

/// The reply to a [`ReadRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReply {
    /// The newest revision of the state that was read.
    pub revision: Revision,
    pub range: RangeReply,
    /// How old the reply to a stale read may be.
    pub staleness: Option<Staleness>,
}

impl KeyRange {
    /// The bounds of the range in bytewise order.
    pub fn bounds(&self) -> (Bound<Bytes>, Bound<Bytes>) {
        match self.clone() {
            Self::Key(key) => (Bound::Included(key.clone().into_bytes()), Bound::Included(key.into_bytes())),
            Self::Prefix(prefix) => {
                let end =
                    aspen_model::KeyRange::prefix(prefix.clone()).bounds().1.map(Bytes::copy_from_slice);
                (Bound::Included(prefix), end)
            }
            Self::Span { start, end } => {
                (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded))
            }
        }
    }

    /// Whether no key can be in the range.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Span { start, end: Some(end) } if end <= start)
    }

    /// Length of the keys that it names.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Self::Key(key) => key.as_bytes().len(),
            Self::Prefix(prefix) => prefix.len(),
            Self::Span { start, end } => start.len() + end.as_ref().map_or(0, Bytes::len),
        }
    }

    pub(super) fn validate(&self) -> Result<(), KvError> {
        match self {
            Self::Key(key) => key.validate(),
            Self::Prefix(prefix) => validate_key_length(prefix.len()),
            Self::Span { start, end } => {
                validate_key_length(start.len().max(end.as_ref().map_or(0, Bytes::len)))
            }
        }
    }

    /// A read of this range. In etcd's message a limit of 0 would mean no limit.
    pub(super) fn read(self, limit: Option<u64>, keys_only: bool) -> Result<RangeRequest, FormError> {
        if limit == Some(0) {
            let problem = "is 0: use 1 or more, or omit it";
            return Err(FormError::Field { field: "range.limit".to_owned(), problem });
        }
        Ok(RangeRequest {
            limit: limit.map_or(0, signed),
            keys_only,
            ..aspen_model::KeyRange::from(self).into()
        })
    }
}

impl From<Key> for KeyRange {
    fn from(key: Key) -> Self {
        Self::Key(key)
    }
}

impl From<KeyRange> for aspen_model::KeyRange {
    fn from(range: KeyRange) -> Self {
        match range {
            KeyRange::Key(key) => Self::key(key.into_bytes()),
            KeyRange::Prefix(prefix) => Self::prefix(prefix),
            KeyRange::Span { start, end } => Self::span(start, end),
        }
    }
}

impl ReadRequest {
    /// A linearizable read of one key.
    pub fn get(key: Key) -> Self {
        Self::range(KeyRange::Key(key))
    }

    /// A linearizable read of a range.
    pub fn range(range: KeyRange) -> Self {
        Self { range, limit: None, keys_only: false, revision: None, consistency: Consistency::default() }
    }

    /// The limit that applies, in keys.
    pub fn effective_limit(&self) -> usize {
        let asked = self.limit.and_then(|limit| usize::try_from(limit).ok());
        asked.unwrap_or(usize::MAX).min(limits::RANGE_MAX_KEYS)
    }

    /// Checks the lengths of the keys.
    ///
    /// # Errors
    /// [`KvError::EmptyKey`] and [`KvError::KeyTooLarge`].
    pub fn validate(&self) -> Result<(), KvError> {
        self.range.validate()
    }

    /// The request as etcd's message. Revision 0 would mean the newest one there, so revision 1 is read
    /// instead, and [`ReadRequest::reply`] drops what it finds.
    pub(crate) fn message(&self) -> Result<RangeRequest, FormError> {
        Ok(RangeRequest {
            revision: self.revision.map_or(0, |revision| signed(revision.0).max(1)),
            serializable: self.consistency == Consistency::Stale,
            ..self.range.clone().read(self.limit, self.keys_only)?
        })
    }

    /// Converts the reply to [`ReadRequest::message`].
    pub(crate) fn reply(&self, reply: aspen_model::ReadReply) -> ReadReply {
        let range =
            if self.revision == Some(Revision(0)) { RangeReply::default() } else { reply.range.into() };
        ReadReply { revision: reply.revision, range, staleness: reply.staleness }
    }
}

impl RangeReply {
    /// Length of all keys and values that were found.
    pub fn payload_bytes(&self) -> usize {
        self.kvs.iter().map(|kv| kv.key.as_bytes().len() + kv.value.as_bytes().len()).sum()
    }
}

impl From<RangeResponse> for RangeReply {
    fn from(response: RangeResponse) -> Self {
        Self { kvs: response.kvs.into_iter().map(KeyValue::from).collect(), more: response.more }
    }
}
