use aspen_model::messages::etcdserverpb::{MemberAddRequest, WatchCreateRequest};
use aspen_model::{Compare, PutRequest, TxnRequest};
use proptest::prelude::*;
use prost::{Message, Name};

use super::*;

fn count<M: Name>(message: &M) -> usize {
    Shape::of(&M::full_name()).count(&message.encode_to_vec())
}

fn any_txn() -> impl Strategy<Value = TxnRequest> {
    // The value is itself an encoded transaction, which must not be counted.
    let failure = vec![PutRequest::new("k", "\x0a\0\x0a\0").into()];
    Just(TxnRequest { failure, ..TxnRequest::default() }).prop_recursive(4, 32, 3, |inner| {
        (0..3_usize, prop::collection::vec(inner.prop_map_into(), 0..4)).prop_map(|(compares, success)| {
            TxnRequest { compare: vec![Compare::default(); compares], success, failure: Vec::new() }
        })
    })
}

proptest! {
    #[test]
    fn count_is_that_of_the_decoded_transaction(txn in any_txn()) {
        prop_assert_eq!(count(&txn), txn.operation_count());
    }
}

#[test]
fn lists_of_strings_and_of_numbers_count_too() {
    assert_eq!(Shape::of(&MemberAddRequest::full_name()).count(&b"\x0a\0".repeat(7)), 7);
    assert_eq!(count(&WatchCreateRequest { filters: vec![0; 7], ..Default::default() }), 7);
}

#[test]
fn odd_framing_hides_no_elements() {
    let (shape, compares) = (Shape::of(&TxnRequest::full_name()), b"\x0a\0".repeat(50));
    // An unknown group, with a field that would be a malformed comparison outside of it.
    let after_group = [b"\x4b\x0a\x01\x07\x4c", &compares[..]].concat();
    assert_eq!(TxnRequest::decode(&*after_group).unwrap().compare.len(), 50);
    assert_eq!(shape.count(&after_group), 50);
    // An operation of two bytes, with a transaction of a hundred.
    assert_eq!(shape.count(&[b"\x12\x02\x22\x64", &compares[..]].concat()), 51);
}

#[test]
fn unknown_fields_count_towards_the_limit_of_a_scan() {
    let (shape, unknown) = (Shape::of(&PutRequest::full_name()), b"\x78\0".repeat(9));
    assert_eq!((shape.count_within(&unknown, 9), shape.count_within(&unknown, 8)), (Some(0), None));
}

#[test]
fn only_elements_of_arrays_count_in_json() {
    assert_eq!(count_in_json(br#"{"a":"[,\",[\\","b":[{"c":1,"d":[2,3]},","],"e":4}"#), 4);
}
