//! Converts a key's value from and to JSON.
//!
//! # Invariants
//!
//! No error quotes a value, which may be a secret. serde's messages do, so they are dropped here.

use aspen_model::KeyValue;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_content::{Data, Number, Serializer, Value};

use crate::printable;

/// Why a key's value cannot be converted from or to JSON. It never contains any part of the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JsonError {
    /// The stored value is not JSON.
    #[error("the value of {} is not JSON (line {line}, column {column})", printable::bytes(.key))]
    #[non_exhaustive]
    Syntax {
        /// The key.
        key: Bytes,
        /// The line of the mistake, from 1 on.
        line: usize,
        /// The column of the mistake, in bytes.
        column: usize,
    },
    /// The stored value does not fit the type. For example, a field is missing or has another type.
    #[error(
        "the value of {} is no valid {type_name}{} (line {line}, column {column})",
        printable::bytes(.key),
        .missing_field.as_ref().map_or_default(|field| format!(": it lacks the field {field}"))
    )]
    #[non_exhaustive]
    Mismatch {
        /// The key.
        key: Bytes,
        /// The name of the Rust type.
        type_name: &'static str,
        /// The field that the type requires and the value lacks, if that is the mismatch.
        missing_field: Option<String>,
        /// The line at which the mismatch was noticed, from 1 on, or 0 if serde does not know it.
        line: usize,
        /// The column in that line, in bytes.
        column: usize,
    },
    /// The given value has no JSON form, so nothing was sent.
    #[error("the {type_name} for the key {} cannot be encoded as JSON", printable::bytes(.key))]
    #[non_exhaustive]
    Unencodable {
        /// The key.
        key: Bytes,
        /// The name of the Rust type.
        type_name: &'static str,
    },
}

impl JsonError {
    pub(super) fn action(&self) -> &'static str {
        match self {
            Self::Syntax { .. } | Self::Mismatch { .. } => {
                "correct the key's value, or read it as another type"
            }
            Self::Unencodable { .. } => {
                "check the type's `Serialize`. In JSON, the keys of a map must be strings or numbers, and a number cannot be NaN or infinite"
            }
        }
    }
}

pub(super) fn decode<T: DeserializeOwned>(kv: &KeyValue) -> Result<T, JsonError> {
    serde_json::from_slice(&kv.value).map_err(|error| {
        let (key, line, column) = (kv.key.clone(), error.line(), error.column());
        if error.is_data() {
            let (type_name, missing_field) = (std::any::type_name::<T>(), missing_field(&error));
            JsonError::Mismatch { key, type_name, missing_field, line, column }
        } else {
            JsonError::Syntax { key, line, column }
        }
    })
}

/// Takes the name of a missing field from serde's message. That name comes from the type, not from the value.
fn missing_field(error: &serde_json::Error) -> Option<String> {
    Some(error.to_string().strip_prefix("missing field `")?.split_once('`')?.0.to_owned())
}

pub(super) fn encode<T: Serialize + ?Sized>(key: &[u8], value: &T) -> Result<Vec<u8>, JsonError> {
    // serde_json writes `null` for NaN and the infinities, so only JSON with that word can have lost a
    // number.
    let lost_number = |json: &str| {
        json.contains("null")
            && Serializer::new().human_readable().serialize(value).is_ok_and(|value| has_non_finite(&value))
    };
    match serde_json::to_string(value) {
        Ok(json) if !lost_number(&json) => Ok(json.into_bytes()),
        _ => Err(JsonError::Unencodable {
            key: Bytes::copy_from_slice(key),
            type_name: std::any::type_name::<T>(),
        }),
    }
}

fn has_non_finite(value: &Value<'_>) -> bool {
    match value {
        Value::Number(Number::F32(number)) => !number.is_finite(),
        Value::Number(Number::F64(number)) => !number.is_finite(),
        Value::Option(Some(inner)) => has_non_finite(inner),
        Value::Seq(items) | Value::Tuple(items) => items.iter().any(has_non_finite),
        Value::Map(entries) => entries.iter().any(|(_, value)| has_non_finite(value)),
        Value::Struct(item) => has_non_finite_field(&item.data),
        Value::Enum(variant) => has_non_finite_field(&variant.data),
        _ => false,
    }
}

fn has_non_finite_field(data: &Data<'_>) -> bool {
    match data {
        Data::Unit => false,
        Data::NewType { value } => has_non_finite(value),
        Data::Tuple { values } => values.iter().any(has_non_finite),
        Data::Struct { fields } => fields.iter().any(|(_, value)| has_non_finite(value)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_number_that_json_lacks_is_refused_at_any_depth_but_null_is_not() {
        assert!(encode(b"k", &f64::NAN).is_err());
        assert!(encode(b"k", &Some(f32::INFINITY)).is_err());
        assert!(encode(b"k", &BTreeMap::from([("limits", (1, [0.5, f64::NEG_INFINITY]))])).is_err());
        assert!(encode(b"k", &(1_u128, f64::NAN)).is_err());
        assert!(encode(b"k", &Ok::<_, ()>(0.0..f64::INFINITY)).is_err());
        assert_eq!(encode(b"k", &(None::<f64>, 0.5, u128::MIN)).unwrap(), b"[null,0.5,0]");
    }

    fn stored(value: impl Into<Bytes>) -> KeyValue {
        KeyValue { key: "k".into(), value: value.into(), ..KeyValue::default() }
    }

    #[test]
    fn error_names_a_missing_field_and_no_part_of_the_value() {
        let message =
            |json: &'static str| decode::<std::ops::Range<u8>>(&stored(json)).unwrap_err().to_string();
        let missing = message(r#"{"start": 1}"#);
        assert!(missing.contains("it lacks the field end ("), "{missing}");
        for json in [r#"{"start": "missing field `hunter2`"}"#, r#"{"hunter2": 1}"#] {
            assert!(!message(json).contains("hunter2"), "{}", message(json));
        }
    }

    #[test]
    fn float_is_read_as_it_was_written() {
        for number in (1..1_000).map(|divisor| std::f64::consts::PI / f64::from(divisor)) {
            assert_eq!(decode(&stored(encode(b"k", &number).unwrap())), Ok(number));
        }
    }
}
