//! `KeyName`: a key or a prefix as the reports of `POST /top` and `POST /du` show it. It also groups keys by
//! path segment for those reports.

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

/// The most bytes of a key that a report or a log line shows. Kubernetes' longest keys are shorter.
const NAME_MAX_BYTES: usize = 512;

/// A prefix, or a key truncated to 512 bytes, for use in a report. In JSON it is a string, or
/// `{"base64": ...}` if it is not UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
#[non_exhaustive]
pub struct KeyName {
    /// The bytes of the prefix or key. A node refuses a request in which they are longer than 512 bytes.
    pub bytes: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string, or an object with the field base64")]
enum Written {
    Text(String),
    Binary { base64: String },
}

impl KeyName {
    /// The first 512 bytes of a key.
    pub fn of(key: &[u8]) -> Self {
        Self { bytes: key[..key.len().min(NAME_MAX_BYTES)].to_vec() }
    }

    /// Returns the group in which `key` is counted: this prefix followed by the key's next path segment and
    /// its closing slash. For example, below `/registry/`, the key `/registry/pods/a` is in the group
    /// `/registry/pods/`. Keys without such a closing slash are all grouped under the prefix itself.
    pub fn group_of<'k>(&'k self, key: &'k [u8]) -> &'k [u8] {
        // Start the search for the closing slash one byte after the prefix. A slash directly after the prefix
        // opens the segment, like the first slash of `/registry/`.
        let start = self.bytes.len() + 1;
        let rest = key.get(start..key.len().min(NAME_MAX_BYTES)).unwrap_or_default();
        rest.iter().position(|byte| *byte == b'/').map_or(&self.bytes, |slash| &key[..=start + slash])
    }

    /// Shortens this name to the longest prefix that it shares with `key`. A UTF-8 name is never cut inside a
    /// character.
    pub fn widen_to(&mut self, key: &[u8]) {
        if !key.starts_with(&self.bytes) {
            let shared = self.bytes.iter().zip(key).take_while(|(own, other)| own == other).count();
            let length = str::from_utf8(&self.bytes).map_or(shared, |text| text.floor_char_boundary(shared));
            self.bytes.truncate(length);
        }
    }
}

impl From<KeyName> for Written {
    fn from(name: KeyName) -> Self {
        match String::from_utf8(name.bytes) {
            Ok(text) => Self::Text(text),
            Err(error) => Self::Binary { base64: BASE64.encode(error.as_bytes()) },
        }
    }
}

impl TryFrom<Written> for KeyName {
    type Error = String;

    fn try_from(written: Written) -> Result<Self, String> {
        let bytes = match written {
            Written::Text(text) => text.into_bytes(),
            Written::Binary { base64 } => {
                BASE64.decode(base64.as_bytes()).map_err(|error| error.to_string())?
            }
        };
        if bytes.len() > NAME_MAX_BYTES {
            return Err(format!("the prefix has more than {NAME_MAX_BYTES} bytes"));
        }
        Ok(Self { bytes })
    }
}
