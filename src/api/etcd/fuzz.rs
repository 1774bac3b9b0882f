//! The bodies of two fuzz targets in `fuzz/`. One tests the JSON decoder for etcd requests, and the other the
//! protobuf decoder.

use std::sync::LazyLock;

use aspen_model::{Compare, PutRequest, RangeRequest, TxnRequest};
use aspen_raft::fuzz::Seeds;
use aspen_store::mvcc::tight::Tight;
use prost::{Message, Name};

use super::json;
use crate::admission::elements::Shape;

/// Request types that contain a list: one with a list of messages, one with enum values, and one with
/// strings.
const WITH_LISTS: [&str; 3] =
    ["etcdserverpb.TxnRequest", "etcdserverpb.WatchRequest", "etcdserverpb.MemberAddRequest"];

/// Fuzzes the decoder of the JSON gateway. `input` must either be refused, or become protobuf that is at most
/// four times as long. Returns whether it decoded to a message that is not empty.
pub fn etcd_json(input: &[u8]) -> bool {
    let mut is_taken = false;
    for messages in WITH_LISTS.iter().filter_map(|name| json::decode(name, input).ok()) {
        let bytes: usize = messages.map(|message| message.len()).sum();
        assert!(bytes <= 4 * input.len(), "the messages have {bytes} bytes");
        is_taken |= bytes > 0;
    }
    is_taken
}

/// Fuzzes the decoder of gRPC transactions. Asserts that `Shape::count` is at least the number of decoded
/// operations, and that `Tight` decodes the same transaction as prost. Returns whether `input` is valid.
pub fn etcd_message(input: &[u8]) -> bool {
    static SHAPE: LazyLock<Shape> = LazyLock::new(|| Shape::of(&TxnRequest::full_name()));
    let mut txn = TxnRequest::default();
    let is_taken = txn.merge(input).is_ok();
    assert!(txn.operation_count() <= SHAPE.count(input), "operations were decoded that were not counted");
    assert_eq!(Tight::<TxnRequest>::decode(input).ok().map(|tight| tight.0), is_taken.then_some(txn));
    is_taken
}

pub fn json_seeds() -> Seeds {
    let txn = r#"{"success":[{"request_txn":{"failure":[{"requestPut":{"key":"YQ==","lease":"7"}}]}}]}"#;
    let many = [r#"{"version":1}"#; 500].join(",");
    vec![
        ("txn", txn.into()),
        ("many", format!(r#"{{"compare":[{many}]}}"#).into()),
        ("watches", r#"{"create_request":{"filters":["NOPUT",1]}} {"progress_request":{}}"#.into()),
        ("member", r#"{"peerURLs":["a"]}"#.into()),
    ]
}

pub fn message_seeds() -> Seeds {
    let (success, failure) = (vec![PutRequest::new("a", "1").into()], vec![RangeRequest::get("a").into()]);
    let inner = TxnRequest { compare: vec![Compare::default()], success, failure };
    vec![("nested", TxnRequest { success: vec![inner.into(); 100], ..TxnRequest::default() }.encode_to_vec())]
}
