//! Ranges of keys, and reads of them.

use std::any::Any;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KvError, RangeRequest, RangeResponse, Revision, SortOrder, SortTarget, limits};
use crate::error::bad;

/// The value of `range_end` that means that the range has no upper limit.
const LAST: &[u8] = b"\0";

/// A single key or a range of keys, in the representation that etcd's messages use. An empty `range_end`
/// selects only `key`. Any other `range_end` selects the keys from `key` up to but excluding `range_end`. A
/// `range_end` of one zero byte means no upper limit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    pub key: Bytes,
    pub range_end: Bytes,
}

impl KeyRange {
    /// One key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::owned_key(copy(key))
    }

    /// Every key.
    pub fn all() -> Self {
        Self::owned_span(Bytes::new(), None)
    }

    /// Every key that starts with these bytes.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::owned_prefix(copy(prefix))
    }

    /// The keys from `start` up to but excluding `end`.
    pub fn span(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self::owned_span(copy(start), Some(copy(end)))
    }

    /// The key `start`, and all keys after it.
    pub fn starting_at(start: impl AsRef<[u8]>) -> Self {
        Self::owned_span(copy(start), None)
    }

    /// Like [`Self::key`], without a copy. A node uses these variants for the keys of requests.
    #[doc(hidden)]
    pub fn owned_key(key: Bytes) -> Self {
        Self { key, range_end: Bytes::new() }
    }

    /// Like [`Self::prefix`], without a copy.
    #[doc(hidden)]
    pub fn owned_prefix(prefix: Bytes) -> Self {
        let end = prefix_end(&prefix);
        Self::owned_span(prefix, end)
    }

    /// Like [`Self::span`], without a copy. If `end` is absent, the range has no upper limit.
    #[doc(hidden)]
    pub fn owned_span(start: Bytes, end: Option<Bytes>) -> Self {
        let last = Bytes::from_static(LAST);
        let start = if start.is_empty() { last.clone() } else { start };
        match end {
            None => Self { key: start, range_end: last },
            // An `end` that is empty or a single zero byte makes the range empty, because no key sorts before
            // it. But as a `range_end`, these two values mean "a single key" and "no upper limit". So return
            // a different empty range.
            Some(end) if end.is_empty() || end == last => {
                Self { key: Bytes::from_static(b"\x01"), range_end: Bytes::from_static(b"\x01") }
            }
            Some(end) => Self { key: start, range_end: end },
        }
    }

    /// Whether this is a single key, and not a range with two ends.
    pub fn is_key(&self) -> bool {
        self.range_end.is_empty()
    }

    /// Whether the range is empty, because its end is not after its start. Do not pass the bounds of such a
    /// range to an ordered map, which may panic.
    pub fn is_empty(&self) -> bool {
        !self.is_key() && self.range_end != LAST && self.range_end <= self.key
    }

    /// Whether a key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_key() {
            return self.key == key;
        }
        self.key <= key && (self.range_end == LAST || key < self.range_end)
    }

    /// The bounds of the range in bytewise order.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let start = Bound::Included(&*self.key);
        match &*self.range_end {
            b"" => (start, start),
            LAST => (start, Bound::Unbounded),
            end => (start, Bound::Excluded(end)),
        }
    }

    /// The exclusive end of the range, even of a single key. It is `None` if the range has no upper limit.
    pub(crate) fn end(&self) -> Option<Bytes> {
        match &*self.range_end {
            b"" => Some(next_key(&self.key)),
            LAST => None,
            _ => Some(self.range_end.clone()),
        }
    }

    /// Checks that `key` is not empty and has at most `KEY_MAX_BYTES`. `range_end` may be one byte longer
    /// than that. This is used for the range of a permission, for example.
    ///
    /// # Errors
    ///
    /// [`KvError::EmptyKey`] and [`KvError::KeyTooLarge`].
    pub fn validate(&self) -> Result<(), KvError> {
        validate_key(&self.key)?;
        validate_length(&self.key, limits::KEY_MAX_BYTES)?;
        // Allow one extra byte in `range_end`. It is exclusive, so a range that includes a maximum-length key
        // may end at that key plus a zero byte.
        validate_length(&self.range_end, limits::KEY_MAX_BYTES + 1)
    }
}

pub(super) fn copy(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

/// Returns the smallest key that is greater than `key`.
pub fn next_key(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Returns the first key after all keys with this prefix, or `None` if the prefix is empty or all 0xff.
fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let kept = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=kept].to_vec();
    end[kept] += 1;
    Some(end.into())
}

/// Checks the limits on a key that do not depend on a cluster's settings: the key must have at least one
/// byte, and must fit into the largest request that any setting allows.
pub(super) fn validate_key(key: &[u8]) -> Result<(), KvError> {
    if key.is_empty() {
        return Err(KvError::EmptyKey);
    }
    validate_length(key, limits::REQUEST_CEILING_BYTES)
}

pub(super) fn validate_length(key: &[u8], max_bytes: usize) -> Result<(), KvError> {
    let bytes = key.len();
    if bytes > max_bytes { Err(KvError::KeyTooLarge { bytes, max_bytes }) } else { Ok(()) }
}

/// Creates a linearizable read of the range's current values.
impl From<KeyRange> for RangeRequest {
    fn from(KeyRange { key, range_end }: KeyRange) -> Self {
        Self { key, range_end, ..Self::default() }
    }
}

impl RangeRequest {
    /// A linearizable read of one key.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        KeyRange::key(key).into()
    }

    /// Returns this read, but at the given revision.
    #[must_use]
    pub fn at(self, revision: Revision) -> Self {
        Self { revision: revision.into(), ..self }
    }

    /// The keys that are asked for.
    pub fn range(&self) -> KeyRange {
        KeyRange { key: self.key.clone(), range_end: self.range_end.clone() }
    }

    /// Returns the revision to read at, or `None` if the request reads the newest revision.
    pub fn at_revision(&self) -> Option<Revision> {
        (self.revision > 0).then(|| self.revision.into())
    }

    /// Whether the read asks for an order other than ascending by key.
    pub fn is_sorted(&self) -> bool {
        self.sort_target() != SortTarget::Key || self.sort_order() == SortOrder::Descend
    }

    /// Whether the read filters keys by a minimum or maximum of their create revision or mod revision.
    pub fn is_filtered(&self) -> bool {
        [self.min_mod_revision, self.max_mod_revision, self.min_create_revision, self.max_create_revision]
            .iter()
            .any(|bound| *bound != 0)
    }

    /// Validates a read that a client has sent.
    ///
    /// # Errors
    /// If the key is empty or too long, and [`KvError::BadRequest`] for an unknown sort order or sort target.
    pub fn validate(&self) -> Result<(), KvError> {
        validate_key(&self.key)?;
        if !self.is_known() {
            return Err(bad("unknown sort order or sort target".to_owned()));
        }
        Ok(())
    }

    /// Whether this build knows the requested sort order and sort target.
    pub(super) fn is_known(&self) -> bool {
        SortOrder::try_from(self.sort_order).is_ok() && SortTarget::try_from(self.sort_target).is_ok()
    }
}

/// How old the answer to a stale read may be. A stale read does not contact the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staleness {
    /// The answer's maximum staleness in milliseconds: it includes every write that was acknowledged more
    /// than this long ago. Absent if the node does not know.
    pub age_ms: Option<u64>,
}

/// The answer to a [`RangeRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadReply {
    /// The newest revision in the state that was read (not the revision that was asked for).
    pub revision: Revision,
    /// The keys that were found, with their values.
    pub range: RangeResponse,
    /// Only for stale reads: how old the answer may be.
    pub staleness: Option<Staleness>,
    /// The memory that the node has reserved for this reply.
    #[serde(skip)]
    pub share: ReplyShare,
}

impl ReadReply {
    /// A reply with these parts.
    pub fn new(
        revision: Revision,
        range: RangeResponse,
        staleness: Option<Staleness>,
        share: ReplyShare,
    ) -> Self {
        Self { revision, range, staleness, share }
    }
}

/// A reservation of memory for a reply, which is released when the last clone is dropped. It is not part of
/// the reply's content, so all values compare as equal.
#[derive(Clone, Default)]
pub struct ReplyShare(Option<Arc<dyn Any + Send + Sync>>);

impl ReplyShare {
    /// Wraps a guard that releases the memory when it is dropped.
    pub fn new(guard: impl Any + Send + Sync) -> Self {
        Self(Some(Arc::new(guard)))
    }
}

impl PartialEq for ReplyShare {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReplyShare {}

impl fmt::Debug for ReplyShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "ReplyShare(held)" } else { "ReplyShare(none)" })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn prefix_ends_before_the_first_key_without_it() {
        assert_eq!(prefix_end(b"a"), Some(Bytes::from_static(b"b")));
        assert_eq!(prefix_end(b"a\xff\xff"), Some(Bytes::from_static(b"b")));
        assert_eq!(prefix_end(b"\xff"), None);
        assert_eq!(prefix_end(b""), None);
    }

    fn short() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(vec![0, 1, 7, 0xff]), 0..4)
    }

    proptest! {
        #[test]
        fn range_has_the_keys_that_it_says(start in short(), end in prop::option::of(short()), key in short()) {
            prop_assume!(!key.is_empty());
            let span = end.as_ref().map_or_else(|| KeyRange::starting_at(&start), |end| KeyRange::span(&start, end));
            prop_assert_eq!(span.contains(&key), start <= key && end.as_ref().is_none_or(|end| key < *end));
            prop_assert_eq!(KeyRange::prefix(&start).contains(&key), key.starts_with(&start));
            for range in [span, KeyRange::prefix(start), KeyRange::key(&key)] {
                prop_assert!(range.validate().is_ok());
                if range.is_empty() {
                    prop_assert!(!range.contains(&key));
                } else {
                    use std::ops::RangeBounds;
                    prop_assert_eq!(RangeBounds::<[u8]>::contains(&range.bounds(), &*key), range.contains(&key));
                }
            }
        }
    }
}
