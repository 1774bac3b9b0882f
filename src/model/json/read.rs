//! The request and response bodies of `POST /read`.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use super::{Encoding, FormError};
use crate::{KeyRange, KeyValue, RangeRequest, RangeResponse, ReadReply, Staleness, limits, signed};

/// A read: exactly one of `get` and `range`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadForm {
    /// One key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub get: Option<GetForm>,
    /// Several keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<RangeForm>,
    /// The revision at which to read; the newest if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// How fresh the read must be.
    #[serde(default)]
    pub consistency: Consistency,
    /// The encoding of keys and values in this request and its reply.
    #[serde(default, skip_serializing_if = "Encoding::is_default")]
    pub encoding: Encoding,
    /// Count the keys instead of returning them. The count ignores the range's `limit`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub count_only: bool,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    /// The read sees every write that was acknowledged before it began, whichever node it is sent to.
    #[default]
    Linearizable,
    /// The read sees only what the answering node has applied, so it may be out of date. No other node is
    /// contacted.
    Stale,
}

/// Names the single key that a get or a delete applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetForm {
    /// The key.
    pub key: String,
}

/// The range of keys to read. Set either `prefix`, or `start` and `end`. If none of them is set, the range
/// covers all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RangeForm {
    /// Every key with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The first key of the range. If it is absent, the range starts at the lowest key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The end of the range, which is excluded. If it is absent, the range includes the last key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The most keys to return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Leave the values out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keys_only: bool,
}

/// A key with its value, revisions, version and lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyValueForm {
    /// The key.
    pub key: String,
    /// The value; empty if only keys were asked for.
    pub value: String,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision that last changed the key.
    pub mod_revision: u64,
    /// The number of writes to the key, counting the write that created it.
    pub version: u64,
    /// The lease that the key is attached to; 0 for none.
    pub lease: u64,
}

/// The answer to a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadReplyForm {
    /// The store's newest revision at the time of the read.
    pub revision: u64,
    /// The keys that were found, with their values, in key order.
    pub kvs: Vec<KeyValueForm>,
    /// Whether the range holds more keys after the last one returned.
    pub more: bool,
    /// How far out of date the answer may be. Set only for stale reads, which do not contact the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staleness: Option<Staleness>,
    /// The number of keys in the range. It is set only if the request has `count_only`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

impl ReadForm {
    /// Creates the body of a linearizable read of one key, in base64. Unlike a [`RangeRequest`], it needs no
    /// copy of the key.
    ///
    /// # Errors
    /// If the key is empty or too long.
    #[doc(hidden)]
    pub fn of_key(key: &[u8]) -> Result<Self, crate::KvError> {
        crate::range::validate_key(key)?;
        let get = GetForm { key: data_encoding::BASE64.encode(key) };
        Ok(Self { get: Some(get), encoding: Encoding::Base64, ..Self::default() })
    }

    /// Decodes and validates the request.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_request(self) -> Result<RangeRequest, FormError> {
        let encoding = self.encoding;
        FormError::exactly_one(
            "the request",
            "get, range",
            &[("get", self.get.is_some()), ("range", self.range.is_some())],
        )?;
        let request = match (self.get, self.range) {
            (Some(get), _) => KeyRange::owned_key(encoding.key(get.key, &"get.key")?).into(),
            (_, Some(range)) => range.into_request(encoding, &"range")?,
            (None, None) => unreachable!("exactly one of the two was sent"),
        };
        if self.revision == Some(0) {
            // Revision 0 cannot be passed on, because in a `RangeRequest` it means the newest revision.
            let problem = "is 0, which is before any key was written; omit it to read the current values";
            return Err(FormError::field("revision", problem));
        }
        Ok(RangeRequest {
            revision: self.revision.map_or(0, signed),
            serializable: self.consistency == Consistency::Stale,
            count_only: self.count_only,
            ..request
        })
    }

    /// Converts `request` to its JSON body.
    ///
    /// # Errors
    /// [`FormError::NotUtf8`], unless the encoding is base64, and [`FormError::Field`] for an option that the
    /// JSON API does not support.
    pub fn from_request(request: &RangeRequest, encoding: Encoding) -> Result<Self, FormError> {
        let RangeRequest { revision, serializable, count_only, .. } = *request;
        let request = &RangeRequest { count_only: false, ..request.clone() };
        let form = Self {
            count_only,
            revision: request.at_revision().map(|revision| revision.0),
            consistency: if serializable { Consistency::Stale } else { Consistency::Linearizable },
            encoding,
            ..Self::default()
        };
        let get =
            RangeRequest { key: request.key.clone(), revision, serializable, ..RangeRequest::default() };
        if *request == get {
            let get = GetForm { key: encoding.encode(&request.key, &"get.key")? };
            return Ok(Self { get: Some(get), ..form });
        }
        Ok(Self { range: Some(RangeForm::new(request, encoding)?), ..form })
    }
}

impl RangeForm {
    pub(super) fn into_request(
        self,
        encoding: Encoding,
        at: &dyn Display,
    ) -> Result<RangeRequest, FormError> {
        if self.limit == Some(0) {
            return Err(FormError::field(format_args!("{at}.limit"), "is 0: use 1 or more, or omit it"));
        }
        let bytes = |text: Option<String>, name: &str| {
            text.map(|text| encoding.decode(text, &format_args!("{at}.{name}"))).transpose()
        };
        let range = match self.prefix {
            Some(_) if self.start.is_some() || self.end.is_some() => {
                let problem = "cannot combine prefix with start or end";
                return Err(FormError::field(at, problem));
            }
            Some(prefix) => KeyRange::owned_prefix(encoding.decode(prefix, &format_args!("{at}.prefix"))?),
            None => {
                KeyRange::owned_span(bytes(self.start, "start")?.unwrap_or_default(), bytes(self.end, "end")?)
            }
        };
        // Caps the limit at `RANGE_MAX_KEYS`, the size of one page. The client can fetch the rest, because
        // the reply says whether more keys follow.
        let limit = signed(self.limit.unwrap_or(u64::MAX).min(limits::RANGE_MAX_KEYS as u64));
        Ok(RangeRequest { limit, keys_only: self.keys_only, ..range.into() })
    }

    pub(super) fn new(request: &RangeRequest, encoding: Encoding) -> Result<Self, FormError> {
        let RangeRequest { limit, keys_only, revision, serializable, .. } = *request;
        let range = request.range();
        let sayable = RangeRequest { limit, keys_only, revision, serializable, ..range.clone().into() };
        if *request != sayable {
            return Err(FormError::field("range", "uses options that the JSON API does not support"));
        }
        Ok(Self {
            start: Some(encoding.encode(&range.key, &"range.start")?),
            end: range.end().map(|end| encoding.encode(&end, &"range.end")).transpose()?,
            limit: u64::try_from(limit).ok().filter(|limit| *limit > 0),
            keys_only,
            ..Self::default()
        })
    }
}

impl KeyValueForm {
    /// Converts `kv` to its JSON format. `at` is the text by which an error message refers to `kv`.
    ///
    /// # Errors
    /// [`FormError::NotUtf8`].
    pub fn new(kv: &KeyValue, encoding: Encoding, at: &dyn Display) -> Result<Self, FormError> {
        let number = |number: i64| u64::try_from(number).unwrap_or(0);
        Ok(Self {
            key: encoding.encode(&kv.key, &format_args!("{at}.key"))?,
            value: encoding.encode(&kv.value, &format_args!("{at}.value"))?,
            create_revision: number(kv.create_revision),
            mod_revision: number(kv.mod_revision),
            version: number(kv.version),
            lease: kv.lease.cast_unsigned(),
        })
    }

    pub(super) fn into_key_value(self, encoding: Encoding, at: &dyn Display) -> Result<KeyValue, FormError> {
        Ok(KeyValue {
            key: encoding.key(self.key, &format_args!("{at}.key"))?,
            value: encoding.decode(self.value, &format_args!("{at}.value"))?,
            create_revision: signed(self.create_revision),
            mod_revision: signed(self.mod_revision),
            version: signed(self.version),
            lease: self.lease.cast_signed(),
        })
    }

    pub(super) fn list(
        kvs: &[KeyValue],
        encoding: Encoding,
        at: &dyn Display,
    ) -> Result<Vec<Self>, FormError> {
        kvs.iter()
            .enumerate()
            .map(|(index, kv)| Self::new(kv, encoding, &format_args!("{at}[{index}]")))
            .collect()
    }

    pub(super) fn into_list(
        kvs: Vec<Self>,
        encoding: Encoding,
        at: &dyn Display,
    ) -> Result<Vec<KeyValue>, FormError> {
        kvs.into_iter()
            .enumerate()
            .map(|(index, kv)| kv.into_key_value(encoding, &format_args!("{at}[{index}]")))
            .collect()
    }
}

impl ReadReplyForm {
    /// Converts `reply` to its JSON body.
    ///
    /// # Errors
    /// [`FormError::NotUtf8`].
    pub fn new(reply: &ReadReply, encoding: Encoding) -> Result<Self, FormError> {
        Ok(Self {
            revision: reply.revision.0,
            kvs: KeyValueForm::list(&reply.range.kvs, encoding, &"kvs")?,
            more: reply.range.more,
            staleness: reply.staleness,
            count: None,
        })
    }

    /// Decodes the JSON body into a reply.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_reply(self, encoding: Encoding) -> Result<ReadReply, FormError> {
        let kvs = KeyValueForm::into_list(self.kvs, encoding, &"kvs")?;
        Ok(ReadReply {
            revision: signed(self.revision).into(),
            range: RangeResponse {
                kvs,
                more: self.more,
                count: self.count.map_or(0, signed),
                ..RangeResponse::default()
            },
            staleness: self.staleness,
            share: Default::default(),
        })
    }
}
