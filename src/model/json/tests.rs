use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::compare::{CompareResult, TargetUnion};
use crate::response_op::Response;
use crate::{
    CompactionRequest, Compare, DeleteRangeRequest, DeleteRangeResponse, KeyRange, KeyValue, NodeId,
    PutRequest, PutResponse, RangeRequest, RangeResponse, ReadReply, Reply, Request, RequestOp, ResponseOp,
    Revision, Session, Staleness, TxnRequest, TxnResponse, reply,
};

fn any_bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..24).prop_map(Bytes::from)
}

fn any_key() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 1..24).prop_map(Bytes::from)
}

/// A number of a message: none is negative.
fn any_number() -> impl Strategy<Value = i64> {
    0..i64::MAX
}

fn any_span() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        any_bytes().prop_map(KeyRange::prefix),
        (any_bytes(), option::of(any_bytes())).prop_map(|(start, end)| KeyRange::owned_span(start, end)),
    ]
}

fn any_op() -> impl Strategy<Value = RequestOp> {
    prop_oneof![
        (any_key(), any_bytes()).prop_map(|(key, value)| PutRequest::new(key, value).into()),
        prop_oneof![any_key().prop_map(KeyRange::key), any_span()]
            .prop_map(|range| DeleteRangeRequest::from(range).into()),
        any_key().prop_map(|key| RangeRequest::get(key).into()),
        (any_span(), 1..=10_000_i64, any::<bool>()).prop_map(|(range, limit, keys_only)| RangeRequest {
            limit,
            keys_only,
            ..range.into()
        }
        .into()),
    ]
}

fn any_compare() -> impl Strategy<Value = Compare> {
    let result = (0..4).prop_map(|number| CompareResult::try_from(number).unwrap());
    let operand = prop_oneof![
        any_bytes().prop_map(TargetUnion::Value),
        any_number().prop_map(TargetUnion::Version),
        any_number().prop_map(TargetUnion::CreateRevision),
        any_number().prop_map(TargetUnion::ModRevision),
        any_number().prop_map(TargetUnion::Lease),
    ];
    (any_key(), result, operand).prop_map(|(key, result, operand)| Compare::new(key, result, operand))
}

fn any_request() -> impl Strategy<Value = Request> {
    let session = (any::<u128>(), 1..u64::MAX, any_number())
        .prop_map(|(id, sequence, since)| Session::of(uuid::Uuid::from_u128(id), sequence, since.into()));
    let txn = (vec(any_compare(), 0..4), vec(any_op(), 0..4), vec(any_op(), 0..4))
        .prop_map(|(compare, success, failure)| Request::new(TxnRequest { compare, success, failure }));
    let compaction =
        any_number().prop_map(|revision| Request::new(CompactionRequest { revision, physical: true }));
    (option::of(session), prop_oneof![txn, compaction])
        .prop_map(|(session, request)| Request { session, ..request })
}

fn any_kv() -> impl Strategy<Value = KeyValue> {
    (any_key(), any_bytes(), any_number(), any_number(), any_number(), any_number()).prop_map(
        |(key, value, create_revision, mod_revision, version, lease)| KeyValue {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
        },
    )
}

fn any_range_response() -> impl Strategy<Value = RangeResponse> {
    (vec(any_kv(), 0..4), any::<bool>()).prop_map(|(kvs, more)| RangeResponse {
        kvs,
        more,
        ..RangeResponse::default()
    })
}

fn json(form: &impl Serialize) -> String {
    serde_json::to_string(form).unwrap()
}

/// Through the text and back, as over the network.
fn over_the_wire<T: Serialize + serde::de::DeserializeOwned>(form: &T) -> T {
    serde_json::from_str(&json(form)).unwrap()
}

proptest! {
    #[test]
    fn request_survives_json(request in any_request()) {
        let form = WriteForm::from_request(&request, Encoding::Base64).unwrap();
        prop_assert_eq!(over_the_wire(&form).into_request().unwrap(), request);
    }

    #[test]
    fn read_survives_json(
        range in any_span(), limit in 1..=10_000_i64, keys_only: bool, revision in any_number(), serializable: bool,
    ) {
        let request = RangeRequest { limit, keys_only, revision, serializable, ..range.into() };
        let form = ReadForm::from_request(&request, Encoding::Base64).unwrap();
        prop_assert_eq!(over_the_wire(&form).into_request().unwrap(), request);
    }

    #[test]
    fn write_reply_survives_json(
        revision in any_number(), succeeded: bool, replayed: bool, range in any_range_response(), deleted in any_number(),
    ) {
        let deleted = DeleteRangeResponse { deleted, ..DeleteRangeResponse::default() };
        let responses = [
            Response::ResponsePut(PutResponse::default()),
            Response::ResponseDeleteRange(deleted),
            Response::ResponseRange(range),
        ];
        let responses = responses.into_iter().map(|response| ResponseOp { response: Some(response) }).collect();
        let txn = TxnResponse { header: None, succeeded, responses };
        let reply = Reply { revision, replayed, outcome: Some(reply::Outcome::Txn(txn)) };
        let form = WriteReplyForm::new(&reply, Encoding::Base64).unwrap();
        prop_assert_eq!(over_the_wire(&form).into_reply(Encoding::Base64).unwrap(), reply);
    }

    #[test]
    fn read_reply_survives_json(
        revision in any_number(), range in any_range_response(), age_ms in option::of(any::<u64>()),
    ) {
        let staleness = Some(Staleness { age_ms });
        let reply = ReadReply { revision: revision.into(), range, staleness, share: Default::default() };
        let form = ReadReplyForm::new(&reply, Encoding::Base64).unwrap();
        prop_assert_eq!(over_the_wire(&form).into_reply(Encoding::Base64).unwrap(), reply);
    }

    #[test]
    fn text_stands_as_it_is(text in "\\PC{1,20}") {
        let request = Request::all(vec![PutRequest::new(&text, text.clone()).into()]);
        let form = WriteForm::from_request(&request, Encoding::Utf8).unwrap();
        let OpForm::Put(put) = &form.txn.as_ref().unwrap().success[0] else { panic!("not a put") };
        prop_assert_eq!(&put.value, &text);
        prop_assert_eq!(over_the_wire(&form).into_request().unwrap(), request);
    }
}

fn write(json: &str) -> Result<Request, FormError> {
    serde_json::from_str::<WriteForm>(json).unwrap().into_request()
}

fn read(json: &str) -> Result<RangeRequest, FormError> {
    serde_json::from_str::<ReadForm>(json).unwrap().into_request()
}

#[test]
fn short_forms_mean_requests_of_their_own() {
    let means = |json, request| assert_eq!(write(json).unwrap(), request);
    means(r#"{"put":{"key":"a","value":"1"}}"#, Request::put("a", "1"));
    means(r#"{"delete":{"key":"a"}}"#, Request::delete(KeyRange::key("a")));
    means(r#"{"delete_prefix":{"prefix":"a"}}"#, Request::delete(KeyRange::prefix("a")));
}

#[test]
fn one_prev_kv_asks_for_the_previous_values_of_all_operations() {
    let txn = |of_put, of_delete| {
        let put = PutRequest { prev_kv: of_put, ..PutRequest::new("a", "1") };
        let delete = DeleteRangeRequest { prev_kv: of_delete, ..KeyRange::key("b").into() };
        Request::new(TxnRequest { compare: vec![], success: vec![put.into()], failure: vec![delete.into()] })
    };
    for request in [txn(true, false), txn(false, true)] {
        let body = WriteForm::from_request(&request, Encoding::Utf8).unwrap();
        assert_eq!(over_the_wire(&body).into_request(), Ok(txn(true, true)));
    }
}

#[test]
fn previous_values_that_do_not_match_the_results_are_refused() {
    let text = r#"{"revision":2,"succeeded":true,"results":[{"put":{}}],"replayed":false,"previous":[]}"#;
    let error = serde_json::from_str::<WriteReplyForm>(text).unwrap().into_reply(Encoding::Utf8).unwrap_err();
    assert_eq!(error.to_string(), "previous does not have one list for each result");
}

#[test]
fn read_of_an_earlier_revision_in_a_transaction_is_refused() {
    let request = Request::all(vec![RangeRequest { revision: 2, ..RangeRequest::get("a") }.into()]);
    let error = WriteForm::from_request(&request, Encoding::Utf8).unwrap_err();
    assert!(error.to_string().starts_with("range.revision is not supported"), "{error}");
}

#[test]
fn one_operation_and_no_more_is_taken() {
    let none = write("{}").unwrap_err().to_string();
    assert_eq!(
        none,
        "the request must have exactly one of put, delete, delete_prefix, set_multi, txn, compact; it has none of them"
    );
    let two = write(r#"{"put":{"key":"a","value":""},"compact":{"revision":1}}"#).unwrap_err().to_string();
    assert!(two.ends_with("it has put and compact"), "{two}");
    assert!(read("{}").is_err());
}

#[test]
fn error_names_the_field_at_fault() {
    let base64 = r#"{"encoding":"base64","txn":{"success":[{"delete":{"key":"YQ=="}},{"put":{"key":"YQ==","value":"!"}}]}}"#;
    let error = write(base64).unwrap_err().to_string();
    assert!(error.starts_with("txn.success[1].put.value is not valid base64"), "{error}");
    let error = write(r#"{"put":{"key":"","value":""}}"#).unwrap_err();
    assert_eq!((error.code(), error.to_string().as_str()), ("empty_key", "put.key: the key is empty"));
    let long = "k".repeat(crate::limits::REQUEST_CEILING_BYTES + 1);
    let error =
        write(&format!(r#"{{"set_multi":{{"pairs":[{{"key":"{long}","value":""}}]}}}}"#)).unwrap_err();
    assert_eq!(error.code(), "key_too_large");
    assert!(error.to_string().starts_with("set_multi.pairs[0].key"), "{error}");
}

#[test]
fn options_that_contradict_each_other_are_refused() {
    for json in [
        r#"{"range":{"prefix":"a","start":"b"}}"#,
        r#"{"range":{"limit":0}}"#,
        r#"{"get":{"key":"a"},"range":{}}"#,
    ] {
        assert_eq!(read(json).unwrap_err().code(), "bad_request", "{json}");
    }
    for json in [
        r#"{"txn":{"compare":[{"key":"a","target":"value","op":"equal","number":1}]}}"#,
        r#"{"txn":{"compare":[{"key":"a","target":"version","op":"equal","value":"1"}]}}"#,
        r#"{"set_multi":{"pairs":[]}}"#,
        r#"{"compact":{"revision":1},"previous":true}"#,
    ] {
        assert_eq!(write(json).unwrap_err().code(), "bad_request", "{json}");
    }
}

#[test]
fn misspelt_options_are_refused_by_name() {
    let error = serde_json::from_str::<ReadForm>(r#"{"range":{"prefx":"a"}}"#).unwrap_err().to_string();
    assert!(error.contains("unknown field `prefx`, expected one of `prefix`"), "{error}");
    let error = serde_json::from_str::<WriteForm>(r#"{"putt":{}}"#).unwrap_err().to_string();
    assert!(error.contains("unknown field `putt`"), "{error}");
    assert!(serde_json::from_str::<ReadForm>(r#"{"get":{"key":"a"},"consistency":"maybe"}"#).is_err());
}

#[test]
fn bytes_that_are_no_text_are_an_error_and_never_mangled() {
    let kv = KeyValue { key: "a".into(), value: (&b"\xff"[..]).into(), ..KeyValue::default() };
    let range = RangeResponse { kvs: vec![kv], ..RangeResponse::default() };
    let reply = ReadReply { revision: Revision(1), range, staleness: None, share: Default::default() };
    let error = ReadReplyForm::new(&reply, Encoding::Utf8).unwrap_err();
    assert_eq!((error.code(), error.to_string().as_str()), ("not_utf8", "kvs[0].value is not valid UTF-8"));
    assert_eq!(ReadReplyForm::new(&reply, Encoding::Base64).unwrap().kvs[0].value, "/w==");
}

#[test]
fn membership_form_tells_no_voters_from_voters_unchanged() {
    let form: ChangeMembershipForm = serde_json::from_str(r#"{"remove":[3]}"#).unwrap();
    assert_eq!(
        form,
        ChangeMembershipForm { remove: BTreeSet::from([NodeId(3)]), ..ChangeMembershipForm::default() }
    );
    let form: ChangeMembershipForm = serde_json::from_str(r#"{"promote":[4],"remove":[1]}"#).unwrap();
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
    assert_eq!(crate::MembershipChange::from(form).voters_after(&ids(&[1, 2, 3])), ids(&[2, 3, 4]));
    let form: ChangeMembershipForm = serde_json::from_str(r#"{"voters":[]}"#).unwrap();
    assert_eq!(form.voters, Some(BTreeSet::new()));
}
