//! Messages as JSON: with the names of the protobuf files, 64-bit numbers as strings, and bytes in base64.

mod from_json;
mod to_json;

use std::io::Write;

use aspen_model::KeyValue;

pub(super) use self::from_json::decode;
pub(super) use self::to_json::{encode, to_text};
use crate::rope::ByteFormat;

/// Appends the JSON of a key with its value. It has the same fields as from [`encode`], which is far slower on long lists.
pub(super) fn write_key_value(kv: &KeyValue, text: &mut Vec<u8>) {
    text.extend_from_slice(br#"{"key":""#);
    ByteFormat::Base64.write(&kv.key, text);
    if !kv.value.is_empty() {
        text.extend_from_slice(br#"","value":""#);
        ByteFormat::Base64.write(&kv.value, text);
    }
    end_key_value(kv, text);
}

/// Closes the open string of a key or a value, appends the numbers that are not 0, and closes the object.
pub(super) fn end_key_value(kv: &KeyValue, text: &mut Vec<u8>) {
    let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
    let numbers = [
        ("create_revision", create_revision),
        ("mod_revision", mod_revision),
        ("version", version),
        ("lease", lease),
    ];
    for (field, number) in numbers.into_iter().filter(|(_, number)| *number != 0) {
        write!(text, r#"","{field}":"{number}"#).expect("a vector grows");
    }
    text.extend_from_slice(b"\"}");
}

#[cfg(test)]
mod tests {
    use aspen_model::messages::etcdserverpb::{LeaseGrantResponse, PutResponse, RangeRequest};
    use aspen_model::{KeyValue, RangeResponse};
    use prost::Message;
    use prost_reflect::{DeserializeOptions, DynamicMessage};
    use serde_json::json;

    use crate::admission::elements::describe;
    use crate::refusal::Refusal;

    fn decode<M: prost::Name + Default>(json: &[u8]) -> Result<Vec<M>, Refusal> {
        Ok(super::decode(&M::full_name(), json)?.map(|bytes| M::decode(bytes).unwrap()).collect())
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
    fn lists_and_nested_messages_are_read_as_the_library_reads_them() {
        for (name, json) in [
            ("Txn", r#"{"compare":[{},{"version":0}],"failure":null,"other":[[{}]]}"#),
            ("Txn", r#"{"success":[{"requestTxn":{"failure":[{"request_put":{"key":"YQ"}}]}}]}"#),
            ("Txn", r#"{"success":[{},{}],"success":[{"request_put":null,"request_range":{}}]}"#),
            ("Txn", r#"{"success":[{"request_put":{},"request_range":{}}]}"#),
            ("Txn", r#"{"success":[null]}"#),
            ("Txn", r#"{"success":{}}"#),
            ("Watch", r#"{"create_request":{"filters":["NODELETE",0,"other",-1],"key":"YQ"}}"#),
            ("Watch", r#"{"create_request":{"filters":[4294967296]}}"#),
            ("Watch", r#"{"progress_request":[]}"#),
            ("MemberAdd", r#"{"peerURLs":["","a"],"isLearner":true}"#),
            ("MemberAdd", r#"{"peerURLs":[1]}"#),
        ] {
            let name = format!("etcdserverpb.{name}Request");
            let value: serde_json::Value = serde_json::from_str(json).unwrap();
            let options = DeserializeOptions::new().deny_unknown_fields(false);
            let expected = DynamicMessage::deserialize_with_options(describe(&name), value, &options).ok();
            let read = super::decode(&name, json.as_bytes()).ok().and_then(|mut messages| messages.next());
            let as_json = |message: &[u8]| super::encode(&name, message);
            assert_eq!(
                read.as_deref().map(as_json),
                expected.map(|message| as_json(&message.encode_to_vec())),
                "{json}"
            );
        }
    }

    #[test]
    fn long_reply_has_the_same_json_as_its_tree() {
        let kv = |bytes| KeyValue { value: vec![7; bytes].into(), lease: -1, ..KeyValue::default() };
        let (header, kvs) = (Some(Default::default()), vec![kv(0), kv(5_000), KeyValue::default()]);
        let reply = RangeResponse { header, kvs, more: true, count: 9 };
        let text = super::to_text("etcdserverpb.RangeResponse", &reply.encode_to_vec());
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&text).unwrap(), encode(&reply));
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
