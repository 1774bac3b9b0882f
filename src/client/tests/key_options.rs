//! Counts and previous values at members of older releases.

use super::*;

/// How release 0.1.7 refuses a field that it does not know.
fn unknown_field(name: &str) -> Act {
    let message = format!("invalid JSON in the request body: unknown field `{name}`");
    Act::Answer(400, json!({ "error": ErrorBody::new("bad_json", message, "correct the body") }))
}

#[tokio::test]
async fn older_member_is_named_as_the_cause() {
    let old = FakeNode::start([unknown_field("count_only"), unknown_field("previous")]).await;
    let client = client(&[old.address]);
    let errors = [
        (client.count_prefix("a").await.unwrap_err(), "cannot count keys"),
        (client.get_and_put("a", "1").await.unwrap_err(), "cannot return previous values"),
        (client.get_and_delete("a").await.unwrap_err(), "cannot return previous values"),
    ];
    for (error, lack) in errors {
        assert_eq!(error.code(), "member_too_old");
        assert!(error.to_string().contains(&format!("{} {lack}", old.address)), "{error}");
        assert!(!error.is_outcome_unknown() && !error.is_outage());
    }
    assert_eq!(put(&client).await.unwrap_err().code(), "bad_json", "a plain write has no newer field");
}

#[tokio::test]
async fn refusal_by_an_older_member_does_not_hide_an_earlier_attempt() {
    let new = FakeNode::start([Act::HangUp]).await;
    let old = FakeNode::start([unknown_field("previous")]).await;
    let error = client(&[new.address, old.address]).get_and_put("a", "1").await.unwrap_err();
    assert_eq!((error.code(), error.is_outcome_unknown()), ("member_too_old", true));
}
