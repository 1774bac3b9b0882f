//! The JSON formats of the requests and replies for leases and watches.

use serde::{Deserialize, Serialize};

use super::{Encoding, FormError, KeyValueForm};
use crate::{Event, EventType, KeyRange, KeyValue, Revision, signed};

/// The body of `POST /leases`, which grants a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GrantForm {
    /// Time to live in seconds.
    pub ttl_s: u64,
    /// The ID for the new lease. If it is absent, the cluster chooses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
}

/// A lease that was granted or renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseForm {
    /// The lease's ID.
    pub lease: u64,
    /// Its time to live in seconds. The full time remains, because the lease was just granted or renewed.
    pub ttl_s: u64,
}

/// A lease with its remaining time and its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseLeftForm {
    /// The lease's ID.
    pub lease: u64,
    /// Its full time to live in seconds, as it was when the lease was granted or renewed.
    pub ttl_s: u64,
    /// The seconds that remain until it expires.
    pub left_s: u64,
    /// The keys attached to the lease, which are deleted when the lease ends. They are in base64 if the
    /// request asked for that encoding.
    pub keys: Vec<String>,
}

/// All leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasesForm {
    /// The IDs of the leases.
    pub leases: Vec<u64>,
}

/// The parameters of `GET /watch`: a key or a prefix, or nothing for all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchForm {
    /// Watch only this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Watch every key with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The first revision whose changes are sent. If it is absent, the watch starts with the next revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// Also send each key as it was before the change.
    #[serde(default)]
    pub previous: bool,
    /// The encoding of keys and values in these parameters and in the events.
    #[serde(default)]
    pub encoding: Encoding,
}

/// All changes that one revision made to the watched keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesForm {
    /// The revision.
    pub revision: u64,
    /// The changes, in their order.
    pub changes: Vec<ChangeForm>,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeForm {
    /// The key was set.
    Put {
        /// The key and its new value.
        #[serde(flatten)]
        kv: KeyValueForm,
        /// The key as it was before the put, if that was asked for and is not compacted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        previous: Option<KeyValueForm>,
    },
    /// The key was deleted.
    Delete {
        /// The key.
        key: String,
        /// The key as it was before the deletion, if that was asked for and is not compacted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        previous: Option<KeyValueForm>,
    },
}

impl WatchForm {
    /// Returns the range of keys to watch.
    ///
    /// # Errors
    ///
    /// If a field is invalid. The error names the field.
    pub fn range(&self) -> Result<KeyRange, FormError> {
        match (self.key.clone(), self.prefix.clone()) {
            (Some(_), Some(_)) => {
                Err(FormError::field("prefix", "cannot be combined with key: send only one of them"))
            }
            (Some(key), None) => Ok(KeyRange::owned_key(self.encoding.key(key, &"key")?)),
            (None, prefix) => {
                Ok(KeyRange::owned_prefix(self.encoding.decode(prefix.unwrap_or_default(), &"prefix")?))
            }
        }
    }
}

impl ChangesForm {
    /// Converts the events of one revision to their JSON form.
    ///
    /// # Errors
    ///
    /// [`FormError::NotUtf8`], unless the encoding is base64.
    pub fn new(revision: Revision, events: &[Event], encoding: Encoding) -> Result<Self, FormError> {
        let changes = events.iter().map(|event| ChangeForm::new(event, encoding));
        Ok(Self { revision: revision.0, changes: changes.collect::<Result<_, _>>()? })
    }

    /// Decodes the changes into events.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn events(&self, encoding: Encoding) -> Result<Vec<Event>, FormError> {
        let events = self.changes.iter().map(|change| change.event(self.revision, encoding));
        events.collect()
    }
}

impl ChangeForm {
    fn event(&self, revision: u64, encoding: Encoding) -> Result<Event, FormError> {
        let (kind, kv, previous) = match self {
            Self::Put { kv, previous } => {
                (EventType::Put, kv.clone().into_key_value(encoding, &"change")?, previous)
            }
            Self::Delete { key, previous } => {
                let key = encoding.decode(key.clone(), &"change.key")?;
                let mod_revision = signed(revision);
                (EventType::Delete, KeyValue { key, mod_revision, ..KeyValue::default() }, previous)
            }
        };
        let prev_kv = previous
            .clone()
            .map(|previous| previous.into_key_value(encoding, &"change.previous"))
            .transpose()?;
        Ok(Event { r#type: kind.into(), kv: Some(kv), prev_kv })
    }

    fn new(event: &Event, encoding: Encoding) -> Result<Self, FormError> {
        let form = |kv: &_| KeyValueForm::new(kv, encoding, &"change");
        let previous = event.prev_kv.as_ref().map(form).transpose()?;
        let kv = form(event.kv.as_ref().expect("an event has a key"))?;
        Ok(match event.r#type() {
            EventType::Put => Self::Put { kv, previous },
            EventType::Delete => Self::Delete { key: kv.key, previous },
        })
    }
}
