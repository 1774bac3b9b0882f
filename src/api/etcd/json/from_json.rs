//! Turns JSON into protobuf while it is parsed.
//!
//! A tree of JSON values or of dynamic messages takes a hundred times the length of its text. So lists and nested messages
//! are encoded as they are read, and prost-reflect sees only the scalar fields of one message at a time.

use std::cell::Cell;
use std::fmt;

use aspen_client::text;
use bytes::Bytes;
use prost::Message;
use prost::encoding::{self, WireType, encode_key, encode_varint};
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::value::MapAccessDeserializer;
use serde::de::{
    DeserializeSeed, Deserializer, Error, IntoDeserializer, MapAccess, SeqAccess, Unexpected, Visitor,
};
use tonic::Status;

use crate::admission::elements::{describe, ensure_within_ceiling};
use crate::refusal::{Refusal, shortened};

const OPTIONS: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);

/// The messages of a body in one buffer, each after its length.
pub(crate) struct Transcoded(Bytes);

impl Iterator for Transcoded {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.0.is_empty() {
            return None;
        }
        let length = prost::decode_length_delimiter(&mut self.0).expect("each message has its length");
        Some(self.0.split_to(length))
    }
}

/// Reads consecutive messages, as the body of a stream has them. A blank body is one empty message.
pub(crate) fn decode(name: &str, json: &[u8]) -> Result<Transcoded, Refusal> {
    let json =
        text::to_utf8(json).map_err(|error| Status::invalid_argument(format!("invalid JSON: {error}")))?;
    let json = match json.trim_ascii_end() {
        [] => b"{}",
        json => json,
    };
    let (descriptor, mut all, mut rest) = (describe(name), Vec::new(), json);
    while !rest.is_empty() {
        let (mut parser, elements) = (serde_json::Deserializer::from_slice(rest), Cell::new(0));
        let message = parser.deserialize_map(Object { descriptor: &descriptor, elements: &elements });
        ensure_within_ceiling(elements.get())?;
        let message = message.map_err(|error| {
            Status::invalid_argument(shortened(text::explain_json(rest, error)).to_string())
        })?;
        rest = &rest[parser.into_iter::<()>().byte_offset()..];
        append_with_length(&message, &mut all);
    }
    Ok(Transcoded(all.into()))
}

fn append_with_length(message: &[u8], to: &mut Vec<u8>) {
    encode_varint(message.len() as u64, to);
    to.extend_from_slice(message);
}

/// Encodes an object as a message.
struct Object<'a> {
    descriptor: &'a MessageDescriptor,
    /// The number of list elements parsed so far in the outermost message, including its nested ones.
    elements: &'a Cell<usize>,
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Vec<u8>, A::Error> {
        let descriptor = self.descriptor.clone();
        let mut scalars = Scalars { object: self, map, others: Vec::new() };
        let fields = MapAccessDeserializer::new(&mut scalars);
        let mut encoded =
            DynamicMessage::deserialize_with_options(descriptor, fields, &OPTIONS)?.encode_to_vec();
        for (_, field) in scalars.others {
            encoded.extend(field);
        }
        Ok(encoded)
    }
}

/// Shows prost-reflect only the scalar and unknown fields of a JSON object, and encodes its lists and nested messages into `others`.
struct Scalars<'a, A> {
    object: Object<'a>,
    map: A,
    others: Vec<(FieldDescriptor, Vec<u8>)>,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Scalars<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        let Object { descriptor, elements } = self.object;
        while let Some(name) = self.map.next_key::<String>()? {
            let field =
                descriptor.get_field_by_json_name(&name).or_else(|| descriptor.get_field_by_name(&name));
            let Some(field) = field.filter(|field| field.is_list() || field.kind().as_message().is_some())
            else {
                return seed.deserialize(name.into_deserializer()).map(Some);
            };
            // If a field is given twice, the last value counts.
            self.others.retain(|(other, _)| *other != field);
            let mut encoded = Vec::new();
            self.map.next_value_seed(Field(Element { field: &field, elements, to: &mut encoded }))?;
            if encoded.is_empty() {
                continue;
            }
            if let Some(oneof) = field.containing_oneof()
                && self.others.iter().any(|(other, _)| other.containing_oneof().as_ref() == Some(&oneof))
            {
                return Err(Error::custom(format!("multiple fields provided for oneof '{}'", oneof.name())));
            }
            self.others.push((field, encoded));
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}

/// Encodes the value of a field: a list, a message, or null.
struct Field<'a>(Element<'a>);

impl<'de> DeserializeSeed<'de> for Field<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Field<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        if self.0.field.is_list() { json.deserialize_seq(self) } else { self.0.deserialize(json) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let Element { field, elements, to } = self.0;
        while list.next_element_seed(Element { field, elements, to: &mut *to })?.is_some() {
            elements.set(elements.get() + 1);
            ensure_within_ceiling(elements.get()).map_err(A::Error::custom)?;
        }
        Ok(())
    }
}

/// Encodes a message, a string or an enum value with its field's key. Requests have no lists of other types.
struct Element<'a> {
    field: &'a FieldDescriptor,
    elements: &'a Cell<usize>,
    to: &'a mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for Element<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        let content = match self.field.kind() {
            Kind::Message(inner) => {
                json.deserialize_map(Object { descriptor: &inner, elements: self.elements })?
            }
            Kind::String => <String as serde::Deserialize>::deserialize(json)?.into_bytes(),
            _ => return json.deserialize_any(self),
        };
        encode_key(self.field.number(), WireType::LengthDelimited, self.to);
        append_with_length(&content, self.to);
        Ok(())
    }
}

impl Visitor<'_> for Element<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or integer")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<(), E> {
        let Kind::Enum(values) = self.field.kind() else {
            return Err(E::invalid_type(Unexpected::Str(name), &self));
        };
        // An unknown name is skipped, like an unknown field.
        values.get_value_by_name(name).map_or(Ok(()), |value| self.visit_i64(value.number().into()))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        encoding::int32::encode(self.field.number(), &i32::try_from(number).map_err(E::custom)?, self.to);
        Ok(())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.visit_i64(i64::try_from(number).map_err(E::custom)?)
    }
}
