//! Keys, values, and the record that a read returns.

use std::fmt;

use aspen_model::{Revision, limits};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::KvError;

/// A key: 1 to [`limits::KEY_MAX_BYTES`] arbitrary bytes, ordered bytewise. A key that was read may be
/// longer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key(Bytes);

/// A value: up to [`limits::VALUE_MAX_BYTES`] arbitrary bytes. A value that was read may be longer.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value(Bytes);

/// A key with its value and its revisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    pub key: Key,
    /// Empty if only keys were requested.
    pub value: Value,
    pub create_revision: Revision,
    pub mod_revision: Revision,
    /// The number of writes since the key was created.
    pub version: u64,
    /// 0 for none.
    pub lease: u64,
}

impl Key {
    /// Checks the length.
    ///
    /// # Errors
    /// [`KvError::EmptyKey`] and [`KvError::KeyTooLarge`].
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, KvError> {
        let key = Self(bytes.into());
        key.validate().map(|()| key)
    }

    /// The key's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The key's bytes, shared.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    pub(super) fn validate(&self) -> Result<(), KvError> {
        if self.0.is_empty() { Err(KvError::EmptyKey) } else { validate_key_length(self.0.len()) }
    }
}

pub(super) fn validate_key_length(bytes: usize) -> Result<(), KvError> {
    let max_bytes = limits::KEY_MAX_BYTES;
    if bytes > max_bytes { Err(KvError::KeyTooLarge { bytes, max_bytes }) } else { Ok(()) }
}

impl Value {
    /// Checks the length.
    ///
    /// # Errors
    /// [`KvError::ValueTooLarge`].
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, KvError> {
        let value = Self(bytes.into());
        value.validate().map(|()| value)
    }

    /// The value's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The value's bytes, shared.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    pub(super) fn validate(&self) -> Result<(), KvError> {
        let (bytes, max_bytes) = (self.0.len(), limits::VALUE_MAX_BYTES);
        if bytes > max_bytes { Err(KvError::ValueTooLarge { bytes, max_bytes }) } else { Ok(()) }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} B", self.0.len())
    }
}

impl From<aspen_model::KeyValue> for KeyValue {
    fn from(kv: aspen_model::KeyValue) -> Self {
        Self {
            key: Key(kv.key),
            value: Value(kv.value),
            create_revision: kv.create_revision.into(),
            mod_revision: kv.mod_revision.into(),
            version: kv.version.cast_unsigned(),
            lease: kv.lease.cast_unsigned(),
        }
    }
}
