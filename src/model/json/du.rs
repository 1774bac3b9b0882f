//! `POST /du`: the sizes of keys and of their history.

use serde::{Deserialize, Serialize};

use super::KeyName;

/// The body of `POST /du`, which selects the keys whose sizes are measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct DuForm {
    /// Only the keys with this prefix are measured.
    pub prefix: KeyName,
}

/// The reply to `POST /du`: the sizes of the keys that have the requested prefix. The lists `prefixes` and
/// `largest_keys` hold only the largest rows, in descending order of size. The size that ranks a row includes
/// earlier versions that are not compacted yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DuReplyForm {
    /// The size of all keys below the prefix, including those that the lists leave out.
    pub total: SizeForm,
    /// The sizes grouped by the next path segment, such as `/registry/pods/` below `/registry/`.
    pub prefixes: Vec<SizeForm>,
    /// The largest individual keys. A deleted key can be listed too, as long as its history is stored.
    pub largest_keys: Vec<SizeForm>,
    /// The key at which the measurement stopped, if it ran out of time. This key and all later keys are not
    /// counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_at: Option<KeyName>,
}

/// The size of one key, or of all keys with a prefix. The byte counts cover keys and values, before
/// compression.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SizeForm {
    /// The prefix or the key.
    pub name: KeyName,
    /// The number of keys that currently exist.
    pub keys: u64,
    /// The size of the keys that exist, with their current values.
    pub bytes: u64,
    /// The number of earlier versions and deletions that have not been compacted yet.
    pub history_versions: u64,
    /// The size of the earlier versions and deletions that are not compacted.
    pub history_bytes: u64,
}

impl SizeForm {
    /// Creates a `SizeForm` for the prefix or key `name`, with all counts at zero.
    pub fn new(name: &[u8]) -> Self {
        Self { name: KeyName::of(name), ..Self::default() }
    }
}
