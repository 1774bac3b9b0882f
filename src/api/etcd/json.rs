//! Messages as JSON: with the names of the protobuf files, 64-bit numbers as strings, and bytes in base64.

use std::io::Write;
use std::sync::LazyLock;

use aspen_client::text;
use aspen_model::KeyValue;
use aspen_model::messages::DESCRIPTORS;
use bytes::Bytes;
use data_encoding::BASE64;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions,
};
use serde_json::de::{Deserializer, SliceRead};

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(DESCRIPTORS).expect("the descriptors were generated with the messages")
});

fn describe(name: &str) -> MessageDescriptor {
    POOL.get_message_by_name(name).expect("all messages are described")
}

/// Reads messages that stand one behind the other, as they do in the body of a stream. No bytes are one empty message.
pub(super) fn decode(name: &str, json: &[u8]) -> Result<Vec<Bytes>, String> {
    let json = &*text::to_utf8(json).map_err(|error| format!("invalid JSON: {error}"))?;
    if json.trim_ascii().is_empty() {
        return Ok(vec![Bytes::new()]);
    }
    let (mut rest, mut messages) = (json, Vec::new());
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    while !rest.trim_ascii().is_empty() {
        let mut values = Deserializer::new(SliceRead::new(rest)).into_iter::<serde_json::Value>();
        let value = values.next().expect("there is more than blanks");
        let value = value.map_err(|error| text::explain_json(rest, error).to_string())?;
        rest = &rest[values.byte_offset()..];
        let message = DynamicMessage::deserialize_with_options(describe(name), value, &options);
        let message = message.map_err(|error| error.to_string())?;
        messages.push(message.encode_to_vec().into());
    }
    Ok(messages)
}

/// Writes a message.
pub(super) fn encode(name: &str, message: &[u8]) -> serde_json::Value {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let described = DynamicMessage::decode(describe(name), message);
    let described = described.expect("it was encoded by the same description");
    described.serialize_with_options(serde_json::value::Serializer, &options).expect("a message is JSON")
}

/// Appends the JSON of a key with its value. It says what [`encode`] says, and is many times faster on long lists.
pub(super) fn write_key_value(kv: &KeyValue, text: &mut Vec<u8>) {
    let mut before = '{';
    let mut name = |name: &str, text: &mut Vec<u8>| {
        write!(text, "{}\"{name}\":\"", std::mem::replace(&mut before, ',')).expect("a vector grows");
    };
    for (field, bytes) in
        [("key", &kv.key), ("value", &kv.value)].into_iter().filter(|(_, bytes)| !bytes.is_empty())
    {
        name(field, text);
        let start = text.len();
        text.resize(start + BASE64.encode_len(bytes.len()), 0);
        BASE64.encode_mut(bytes, &mut text[start..]);
        text.push(b'"');
    }
    let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
    let numbers = [
        ("create_revision", create_revision),
        ("mod_revision", mod_revision),
        ("version", version),
        ("lease", lease),
    ];
    for (field, number) in numbers.into_iter().filter(|(_, number)| *number != 0) {
        name(field, text);
        write!(text, "{number}\"").expect("a vector grows");
    }
    text.push(b'}');
}

#[cfg(test)]
mod tests {
    use aspen_model::messages::etcdserverpb::{LeaseGrantResponse, PutResponse, RangeRequest};
    use aspen_model::{KeyValue, RangeResponse};
    use serde_json::json;

    fn decode<M: prost::Name + Default>(json: &[u8]) -> Result<Vec<M>, String> {
        Ok(super::decode(&M::full_name(), json)?.into_iter().map(|bytes| M::decode(bytes).unwrap()).collect())
    }

    fn encode<M: prost::Name>(message: &M) -> serde_json::Value {
        super::encode(&M::full_name(), &message.encode_to_vec())
    }

    #[test]
    fn requests_are_taken_in_all_forms_that_clients_send() {
        for json in [
            json!({"key": "a2V5", "range_end": "AA==", "limit": "5", "sort_order": "DESCEND"}),
            json!({"key": "a2V5", "rangeEnd": "AA", "limit": 5, "sortOrder": 2, "unknown": {"a": 1}}),
        ] {
            let [request]: [RangeRequest; 1] =
                decode(json.to_string().as_bytes()).unwrap().try_into().unwrap();
            assert_eq!((&*request.key, &*request.range_end), (&b"key"[..], &b"\0"[..]));
            assert_eq!((request.limit, request.sort_order), (5, 2));
        }
        assert_eq!(decode::<RangeRequest>(b" ").unwrap(), [RangeRequest::default()]);
        assert_eq!(decode::<RangeRequest>(b"{}\n{\"limit\": 1}").unwrap().len(), 2);
        assert!(decode::<RangeRequest>(b"{\"limit\": \"many\"}").is_err());
        assert!(decode::<RangeRequest>(b"[").is_err());
    }

    #[test]
    fn key_of_a_long_list_has_the_same_json_as_that_of_a_short_one() {
        let (key, value) = (vec![0xfb, 0xff].into(), "value".into());
        let full = KeyValue { key, create_revision: 2, mod_revision: 3, version: 1, value, lease: -7 };
        for kv in [KeyValue { key: "k".into(), ..KeyValue::default() }, full] {
            let mut text = Vec::new();
            super::write_key_value(&kv, &mut text);
            assert_eq!(serde_json::from_slice::<serde_json::Value>(&text).unwrap(), encode(&kv));
        }
    }

    #[test]
    fn replies_have_the_names_of_the_protobuf_files_and_leave_out_what_is_empty() {
        let kv = KeyValue { key: "k".into(), mod_revision: 7, ..KeyValue::default() };
        let reply = RangeResponse { kvs: vec![kv.clone()], count: 1, ..RangeResponse::default() };
        assert_eq!(encode(&reply), json!({"kvs": [{"key": "aw==", "mod_revision": "7"}], "count": "1"}));
        let reply = PutResponse { prev_kv: Some(kv), ..PutResponse::default() };
        assert_eq!(encode(&reply), json!({"prev_kv": {"key": "aw==", "mod_revision": "7"}}));
        let reply = LeaseGrantResponse { id: 3, ttl: 9, ..LeaseGrantResponse::default() };
        assert_eq!(encode(&reply), json!({"ID": "3", "TTL": "9"}));
    }
}
