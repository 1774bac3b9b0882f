//! The fuzz target for JSON bodies, and the functions with which other fuzz targets run requests on a store.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use aspen_model::json::{
    AddLearnerForm, AddPeersForm, ChangeMembershipForm, ChangeRightsForm, DuForm, DuReplyForm, Encoding,
    ErrorForm, HealthForm, HistoryForm, HistoryReplyForm, LeaderForm, LogFilterForm, NewTicket,
    NewTicketForm, PeersForm, ReadForm, ReadReplyForm, ReplaceMemberForm, RestoreForm, RevisionAuthorsForm,
    RevokedForm, RotateTokenForm, TicketsForm, TopForm, TopReplyForm, TransferLeaderForm, WriteForm,
    WriteReplyForm,
};
use aspen_model::status::{MemberReport, Overview};
use aspen_model::{
    ClusterStatus, KvError, MembershipChanged, PutRequest, RangeRequest, RangeResponse, Reply, Request,
    Revision,
};
pub use aspen_store::fuzz::Seeds;
use aspen_store::fuzz::Store;

/// Validates a write and applies it to a new store with some initial data, as the service would. Panics if
/// the write corrupts the state.
pub fn write(request: Request) -> Result<Reply, KvError> {
    request.validate()?;
    let mut store = Store::seeded();
    let reply = store.apply(request)?;
    store.check();
    Ok(reply)
}

/// Validates a read and runs it on a new store with some initial data, as the service would.
pub fn read(request: &RangeRequest) -> Result<(Revision, RangeResponse), KvError> {
    request.validate()?;
    Store::seeded().read(request)
}

/// Parses the input as the JSON body of a request or a reply. The first byte selects the body's type.
///
/// Returns whether the body is valid. A valid body must survive a round trip through JSON. A valid read or
/// write must also survive a round trip through base64, and run without a panic.
pub fn http_body(input: &[u8]) -> bool {
    let Some((&kind, json)) = input.split_first() else { return false };
    match kind {
        b'w' => form::<WriteForm>(json).is_some_and(write_form),
        b'r' => form::<ReadForm>(json).is_some_and(read_form),
        b'Y' => form::<HistoryForm>(json).is_some_and(|form| form.into_query().is_ok()),
        b's' => form::<RestoreForm>(json).is_some_and(restore_form),
        b'l' => form::<AddLearnerForm>(json).is_some(),
        b'm' => form::<ChangeMembershipForm>(json).is_some(),
        b't' => form::<NewTicketForm>(json).is_some(),
        b'p' => form::<ReplaceMemberForm>(json).is_some(),
        b'd' => form::<TransferLeaderForm>(json).is_some(),
        b'f' => form::<LogFilterForm>(json).is_some(),
        b'a' => form::<AddPeersForm>(json).is_some(),
        b'W' => form::<WriteReplyForm>(json).is_some_and(|form| {
            form.clone().into_reply(Encoding::Utf8).ok();
            form.into_reply(Encoding::Base64).is_ok()
        }),
        b'R' => form::<ReadReplyForm>(json).is_some_and(|form| {
            form.clone().into_reply(Encoding::Utf8).ok();
            form.into_reply(Encoding::Base64).is_ok()
        }),
        b'k' => form::<RotateTokenForm>(json).is_some(),
        b'K' => form::<ChangeRightsForm>(json).is_some(),
        b'A' => form::<RevisionAuthorsForm>(json).is_some(),
        b'y' => form::<HistoryReplyForm>(json).is_some(),
        b'u' => form::<DuForm>(json).is_some(),
        b'U' => form::<DuReplyForm>(json).is_some(),
        b'x' => form::<TopForm>(json).is_some(),
        b'X' => form::<TopReplyForm>(json).is_some(),
        b'E' => form::<ErrorForm>(json).is_some(),
        b'H' => form::<HealthForm>(json).is_some(),
        b'C' => form::<ClusterStatus>(json).is_some(),
        b'O' => form::<Overview>(json).is_some(),
        b'N' => form::<MemberReport>(json).is_some(),
        b'M' => form::<MembershipChanged>(json).is_some(),
        b'D' => form::<LeaderForm>(json).is_some(),
        b'P' => form::<PeersForm>(json).is_some(),
        b'T' => form::<NewTicket>(json).is_some(),
        b'L' => form::<TicketsForm>(json).is_some(),
        b'V' => form::<RevokedForm>(json).is_some(),
        _ => false,
    }
}

fn form<F: Debug + PartialEq + Serialize + DeserializeOwned>(json: &[u8]) -> Option<F> {
    let form: F = serde_json::from_slice(json).ok()?;
    let text = serde_json::to_string(&form).expect("what was JSON is JSON again");
    let again: F = serde_json::from_str(&text).expect("what was printed can be read");
    assert_eq!(form, again, "a form changes on its way");
    Some(form)
}

fn write_form(form: WriteForm) -> bool {
    let Ok(request) = form.into_request() else { return false };
    if let Ok(again) = WriteForm::from_request(&request, Encoding::Base64) {
        assert_eq!(again.into_request().as_ref(), Ok(&request), "a request changes on its way");
    }
    if let Ok(reply) = write(request) {
        let form = WriteReplyForm::with_previous(&reply, Encoding::Base64).expect("base64 can say all of it");
        assert_eq!(form.clone().into_reply(Encoding::Base64).map(|_| ()), Ok(()), "{form:?}");
    }
    true
}

fn read_form(form: ReadForm) -> bool {
    let Ok(request) = form.into_request() else { return false };
    let again = ReadForm::from_request(&request, Encoding::Base64).expect("base64 can say all of it");
    assert_eq!(again.into_request().as_ref(), Ok(&request), "a request changes on its way");
    read(&request).ok();
    true
}

fn restore_form(form: RestoreForm) -> bool {
    let Ok(step) = form.into_step() else { return false };
    assert_eq!(RestoreForm::from(&step).into_step().as_ref(), Ok(&step), "a step changes on its way");
    write(Request::new(step)).ok();
    true
}

pub fn body_seeds() -> Seeds {
    let body = |kind: u8, json: &str| [&[kind][..], json.as_bytes()].concat();
    let id = "00000000-0000-0000-0000-000000000009";
    let key = "8139770ea87d175f56a35466c34c7ecccb8d8a91b4ee37a25df60f5b8fc9b394";
    let txn = Request::all(vec![PutRequest::new("a", "1").into()]);
    let request = WriteForm::from_request(&txn, Encoding::Utf8).expect("it is text");
    let txn = r#"{"txn":{"compare":[{"key":"YQ==","target":"mod_revision","op":"less","number":9},{"key":"YQ==","target":"value","op":"not_equal","value":""}],"success":[{"put":{"key":"Yg==","value":"/w=="}},{"range":{"prefix":"","limit":2,"keys_only":true}},{"get":{"key":"Yg=="}}],"failure":[{"delete_range":{"start":"YQ=="}},{"delete":{"key":"Yg=="}},{"delete_prefix":{"prefix":"YQ=="}}]},"session":{"id":"ID","sequence":2,"since":1},"encoding":"base64"}"#;
    vec![
        ("write", body(b'w', &serde_json::to_string(&request).expect("it is JSON"))),
        ("write-txn", body(b'w', &txn.replace("ID", id))),
        (
            "write-set-multi",
            body(b'w', r#"{"set_multi":{"pairs":[{"key":"a","value":"1"},{"key":"b","value":"2"}]}}"#),
        ),
        ("write-delete-prefix", body(b'w', r#"{"delete_prefix":{"prefix":"app/"}}"#)),
        ("write-compact", body(b'w', r#"{"compact":{"revision":3}}"#)),
        ("read-get", body(b'r', r#"{"get":{"key":"a"},"revision":2,"consistency":"stale"}"#)),
        (
            "read-range",
            body(
                b'r',
                r#"{"range":{"start":"b","end":"a","limit":5,"keys_only":true},"encoding":"base64"}"#
                    .replace("\"b\"", "\"Yg==\"")
                    .replace("\"a\"", "\"YQ==\"")
                    .as_str(),
            ),
        ),
        ("restore-begin", body(b's', &format!(r#"{{"begin":{{"id":"{id}","revision":7,"replace":true}}}}"#))),
        (
            "restore-chunk",
            body(b's', &format!(r#"{{"chunk":{{"id":"{id}","number":0,"checksum":0,"rows":""}}}}"#)),
        ),
        (
            "restore-commit",
            body(b's', &format!(r#"{{"commit":{{"id":"{id}","keys":1,"chunks":1,"checksum":0}}}}"#)),
        ),
        ("restore-raise-revision", body(b's', &format!(r#"{{"raise_revision":{{"id":"{id}"}}}}"#))),
        ("add-learner", body(b'l', r#"{"ticket":"aspennodeabc"}"#)),
        ("change-membership", body(b'm', r#"{"voters":[1,2],"remove":[3],"force":true}"#)),
        ("new-ticket", body(b't', r#"{"ttl_s":60,"uses":2}"#)),
        ("replace-member", body(b'p', r#"{"node_id":2,"ticket":"aspennodeabc"}"#)),
        ("transfer-leader", body(b'd', r#"{"to":2}"#)),
        ("log-filter", body(b'f', r#"{"filter":"aspen=debug"}"#)),
        ("add-peers", body(b'a', r#"{"peers":["aspennodeabc"]}"#)),
        (
            "reply-write",
            body(
                b'W',
                r#"{"revision":3,"succeeded":true,"results":[{"put":{}},{"delete":{"deleted":1,"more":false}},{"range":{"kvs":[],"more":false}}],"replayed":false}"#,
            ),
        ),
        (
            "reply-read",
            body(
                b'R',
                r#"{"revision":3,"kvs":[{"key":"YQ==","value":"","create_revision":1,"mod_revision":2,"version":2,"lease":0}],"more":true,"staleness":null}"#,
            ),
        ),
        (
            "reply-error",
            body(
                b'E',
                r#"{"error":{"code":"compacted","message":"it is gone","action":"read anew","details":{"compacted":5}}}"#,
            ),
        ),
        ("reply-membership", body(b'M', r#"{"voters":[1],"learners":[2],"log_index":7}"#)),
        ("reply-leader", body(b'D', r#"{"leader":2}"#)),
        (
            "reply-peers",
            body(
                b'P',
                &format!(
                    r#"{{"ticket":"aspennodeabc","peers":[{{"node_id":2,"public_key":"{key}","addresses":["192.0.2.1:4601"],"relay_url":null,"http_addr":null,"connection":"connected"}}]}}"#
                ),
            ),
        ),
        (
            "reply-tickets",
            body(b'L', r#"{"tickets":[{"id":"abababababababab","expires_at_ms":7,"uses_left":2}]}"#),
        ),
    ]
}
