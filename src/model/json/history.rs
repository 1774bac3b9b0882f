//! `POST /history`, `GET /revision` and `GET /revision-times`: past changes, and when they were made.

use serde::{Deserialize, Serialize};

use super::{AuthorsShown, Encoding, FormError};
use crate::{Author, KeyRange, KeyValue, Revision};

/// The reply to `GET /revision`: the revision that was the newest at the requested time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionAtForm {
    /// The revision.
    pub revision: u64,
    /// The requested time, rounded down to the second, in milliseconds since 1970.
    pub time_ms: u64,
}

/// The revisions that were made within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeSpan {
    /// The first revision.
    pub first: u64,
    /// The last revision, which is included.
    pub last: u64,
    /// The start of the second, in milliseconds since 1970.
    pub time_ms: u64,
}

/// The reply to `GET /revision-times`: when each revision in the requested range was made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionTimesForm {
    /// The revisions, grouped by the second in which they were made, in ascending order. Compacted revisions
    /// are left out. So are revisions from before cluster version 4, which have no timestamps.
    pub spans: Vec<TimeSpan>,
    /// Whether the requested range has more revisions after the last entry of `spans`.
    pub more: bool,
    /// The newest revision. It includes every write that was acknowledged before `now_ms`.
    pub revision: u64,
    /// The cluster's time, in milliseconds since 1970.
    pub now_ms: u64,
}

impl RevisionTimesForm {
    /// Returns the start of the second in which a revision was made, or `None` if none of the spans contains
    /// the revision.
    pub fn time_ms(&self, Revision(revision): Revision) -> Option<u64> {
        let span = self.spans.get(self.spans.partition_point(|span| span.last < revision))?;
        (span.first <= revision).then_some(span.time_ms)
    }
}

/// A request for one page of past changes. Exactly one of `key` and `prefix` must be set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryForm {
    /// Return only the changes of this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Return the changes of every key with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The first revision whose changes are returned. Defaults to the oldest revision that has not been
    /// compacted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// The last revision whose changes are returned. Defaults to the newest revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
    /// Where to continue: the `next` field of the previous page's reply. It overrides `from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resume: Option<HistoryPosition>,
    /// The most changes to return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Leave the values out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keys_only: bool,
    /// The encoding of keys and values in this request and its reply.
    #[serde(default, skip_serializing_if = "Encoding::is_default")]
    pub encoding: Encoding,
}

/// The position of a change in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPosition {
    /// The revision that made the change.
    pub revision: u64,
    /// The change's index among the changes of that revision, starting at 0.
    pub index: u32,
}

/// A [`HistoryForm`] after it has been decoded and validated.
#[derive(Clone, Debug)]
pub struct HistoryQuery {
    /// The keys whose changes are returned.
    pub range: KeyRange,
    /// The position of the first change to return. If it is `None`, the page starts at the oldest change that
    /// has not been compacted.
    pub from: Option<HistoryPosition>,
    /// The last revision whose changes are returned. It may be higher than the store's newest revision.
    pub to: Revision,
    /// The most changes to return; at least 1.
    pub limit: u64,
    /// Leave the values out.
    pub keys_only: bool,
}

impl HistoryForm {
    /// Decodes and validates the request.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_query(self) -> Result<HistoryQuery, FormError> {
        let Self { key, prefix, from, to, resume, limit, keys_only, encoding } = self;
        let sent = [("key", key.is_some()), ("prefix", prefix.is_some())];
        FormError::exactly_one("the request", "key, prefix", &sent)?;
        if limit == Some(0) {
            return Err(FormError::field("limit", "is 0: use 1 or more, or omit it"));
        }
        let range = match key {
            Some(key) => KeyRange::owned_key(encoding.key(key, &"key")?),
            None => KeyRange::owned_prefix(encoding.decode(prefix.unwrap_or_default(), &"prefix")?),
        };
        crate::range::validate_key(&range.key)
            .map_err(|error| FormError::Limit { field: "prefix".to_owned(), error })?;
        let from = resume.or(from.map(|revision| HistoryPosition { revision, index: 0 }));
        let to = Revision(to.unwrap_or(u64::MAX));
        let limit = limit.unwrap_or(u64::MAX);
        Ok(HistoryQuery { range, from, to, limit, keys_only })
    }
}

/// One page of changes, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryReplyForm {
    /// The newest revision.
    pub revision: u64,
    /// The oldest revision that compaction has kept.
    pub compacted_revision: u64,
    /// The changes. The list may be empty although further pages follow.
    pub changes: Vec<PastChangeForm>,
    /// Where the next page begins, to be sent as `resume` in the next request. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<HistoryPosition>,
    /// Which authors the caller may see. Absent below cluster version 6, which records no authors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authors: Option<AuthorsShown>,
}

/// What a change did to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// The change set the key.
    Put,
    /// The change deleted the key.
    Delete,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PastChangeForm {
    /// The revision that made the change.
    pub revision: u64,
    /// When the change was made, in milliseconds since 1970, rounded down to the second. Absent if the
    /// time is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// Whether the change was a put or a delete.
    #[serde(rename = "type")]
    pub kind: ChangeKind,
    /// The key.
    pub key: String,
    /// The value of a put; empty if only keys were asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The lease of a put, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// Who made the change. Absent if the author is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Author>,
}

impl PastChangeForm {
    /// Builds the JSON form of the change that produced `kv`. A `kv` with version 0 represents a deletion.
    ///
    /// # Errors
    ///
    /// [`FormError::NotUtf8`].
    pub fn new(kv: &KeyValue, time_ms: Option<u64>, encoding: Encoding) -> Result<Self, FormError> {
        let (Revision(revision), is_put) = (kv.mod_revision.into(), kv.version != 0);
        let text = |bytes: &[u8], what: &str| {
            encoding.encode(bytes, &format_args!("a {what} of revision {revision}"))
        };
        Ok(Self {
            revision,
            time_ms,
            kind: if is_put { ChangeKind::Put } else { ChangeKind::Delete },
            key: text(&kv.key, "key")?,
            value: is_put.then(|| text(&kv.value, "value")).transpose()?,
            lease: (kv.lease != 0).then_some(kv.lease.cast_unsigned()),
            author: None,
        })
    }
}
