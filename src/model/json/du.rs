//! `POST /du`: the sizes of keys and of their history.

use serde::{Deserialize, Serialize};

use super::KeyName;

/// What to measure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct DuForm {
    /// The keys with this prefix.
    pub prefix: KeyName,
}

/// The reply to `POST /du`: the sizes of the keys below a prefix. Each list has only its largest rows, in descending order of
/// size. A row's size includes its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DuReplyForm {
    /// The size of all keys below the prefix, including those that the lists leave out.
    pub total: SizeForm,
    /// The sizes grouped by the next path segment, such as `/registry/pods/` below `/registry/`.
    pub prefixes: Vec<SizeForm>,
    /// Single keys, including deleted ones that have a history.
    pub largest_keys: Vec<SizeForm>,
    /// The key at which the measurement stopped, if it ran out of time. This key and all later keys are not counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_at: Option<KeyName>,
}

/// The size of a prefix or a key. Bytes are those of keys and values before compression.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SizeForm {
    /// The prefix or the key.
    pub name: KeyName,
    /// Keys that exist.
    pub keys: u64,
    /// The size of the keys that exist, with their current values.
    pub bytes: u64,
    /// Earlier versions and deletions that are not compacted.
    pub history_versions: u64,
    /// The size of the earlier versions and deletions that are not compacted.
    pub history_bytes: u64,
}

impl SizeForm {
    /// An empty row for a prefix or a key.
    pub fn new(name: &[u8]) -> Self {
        Self { name: KeyName::of(name), ..Self::default() }
    }
}
