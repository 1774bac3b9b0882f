//! Converts protobuf to JSON. A long message is converted one nested message at a time, because a JSON value
//! tree of the whole message would take hundreds of times its length in memory.

use std::collections::BTreeMap;

use prost::encoding::decode_key;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::admission::elements::{content_length, describe};

/// Longest protobuf message that is converted to JSON in one step. Longer ones are converted one nested
/// message at a time.
const WHOLE_MAX_BYTES: usize = 1_024;

const VALID: &str = "it was encoded by the same description";

/// Converts a protobuf message of the type `name` to a JSON value tree. Use it only for messages with few
/// elements, because the tree takes much memory.
pub(crate) fn encode(name: &str, message: &[u8]) -> Value {
    tree(describe(name), message)
}

/// Converts a protobuf message of the type `name` to JSON text. Unlike `encode`, it is suitable for messages
/// of any size.
pub(crate) fn to_text(name: &str, bytes: &[u8]) -> Vec<u8> {
    serde_json::to_vec(&Encoded { descriptor: describe(name), bytes }).expect("a message is JSON")
}

fn tree(descriptor: MessageDescriptor, message: &[u8]) -> Value {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let described = DynamicMessage::decode(descriptor, message).expect(VALID);
    described.serialize_with_options(serde_json::value::Serializer, &options).expect("a message is JSON")
}

struct Encoded<'m> {
    descriptor: MessageDescriptor,
    bytes: &'m [u8],
}

#[derive(Serialize)]
#[serde(untagged)]
enum Field<'m> {
    Scalar(Value),
    Message(Encoded<'m>),
    Messages(Vec<Encoded<'m>>),
}

impl Serialize for Encoded<'_> {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        if self.bytes.len() <= WHOLE_MAX_BYTES {
            return tree(self.descriptor.clone(), self.bytes).serialize(json);
        }
        let mut rest = self.bytes;
        let mut scalars = Vec::new();
        let mut fields = BTreeMap::<String, Field<'_>>::new();
        while !rest.is_empty() {
            let start = rest;
            let (number, wire_type) = decode_key(&mut rest).expect(VALID);
            let length = content_length(wire_type, &mut rest).expect(VALID);
            let bytes = rest.split_off(..length).expect(VALID);
            let field = self.descriptor.get_field(number).expect(VALID);
            let Kind::Message(descriptor) = field.kind() else {
                scalars.extend_from_slice(&start[..start.len() - rest.len()]);
                continue;
            };
            let inner = Encoded { descriptor, bytes };
            if let Some(Field::Messages(list)) = fields.get_mut(field.name()) {
                list.push(inner);
            } else {
                let first =
                    if field.is_list() { Field::Messages(vec![inner]) } else { Field::Message(inner) };
                fields.insert(field.name().to_owned(), first);
            }
        }
        if let Value::Object(scalars) = tree(self.descriptor.clone(), &scalars) {
            fields.extend(scalars.into_iter().map(|(name, value)| (name, Field::Scalar(value))));
        }
        fields.serialize(json)
    }
}
