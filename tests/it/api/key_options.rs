//! Counts of keys and previous values, through the Rust client and as JSON.

use aspen_client::token::HttpToken;
use aspen_client::{Address, ClientError, KvClient};
use aspen_model::response_op::Response;
use aspen_model::{
    DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp, Revision, TxnRequest, limits,
};
use serde_json::{Value, json};

use crate::support::bearer::{post, text};
use crate::support::cluster::Cluster;
use crate::support::node::Node;

fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

fn delete_with_previous(prefix: &'static str) -> RequestOp {
    DeleteRangeRequest { prev_kv: true, ..KeyRange::prefix(prefix).into() }.into()
}

fn show(kv: &KeyValue) -> String {
    format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii())
}

fn code<T: std::fmt::Debug>(result: Result<T, ClientError>) -> String {
    let error = result.unwrap_err();
    assert!(!error.is_outcome_unknown(), "{error}");
    error.code().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_count_covers_more_than_a_page_and_any_revision() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let early = Revision::from(client.set_multi([("k/", ""), ("l", "")]).await.unwrap().revision);
    for batch in 0..limits::RANGE_MAX_KEYS / 100 {
        client.set_multi((0..100).map(|number| (format!("k/{batch}/{number}"), ""))).await.unwrap();
    }
    let (prefix, keys) = (String::from("k/"), limits::RANGE_MAX_KEYS as u64 + 1);
    assert_eq!(client.count_prefix(prefix.as_str()).await.unwrap(), keys);
    assert_eq!(client.count(&KeyRange::all()).await.unwrap(), keys + 1);
    assert_eq!(client.count(&KeyRange::key("l")).await.unwrap(), 1);
    assert_eq!(client.count_prefix("none/").await.unwrap(), 0);

    let count = RangeRequest { count_only: true, limit: 1, ..KeyRange::all().into() };
    for (revision, expected) in [(early, 2), (Revision(0), 0)] {
        let range = client.read_at(count.clone(), revision).await.unwrap().range;
        assert_eq!((range.count, range.kvs.len(), range.more), (expected, 0, false));
    }
    let page = client.range(KeyRange::prefix("l")).await.unwrap().range;
    assert_eq!((page.count, page.kvs.len()), (0, 1));
    assert_eq!(code(client.txn(txn(vec![count.into()])).await), "bad_request");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_through_a_follower_return_what_they_replace_and_delete() {
    let cluster = Cluster::start(2, &[]).await;
    let client = cluster.nodes[1 - cluster.leader().await].client();
    assert_eq!(client.get_and_put("a", b"\xff").await.unwrap(), None);
    let first = client.get("a").await.unwrap();
    assert_eq!(client.get_and_put("a", "2").await.unwrap(), first);
    assert_eq!(show(&client.get_and_delete("a").await.unwrap().unwrap()), "a=2");
    assert_eq!(client.get_and_delete("a").await.unwrap(), None);

    client.set_multi([("k/a", "1"), ("k/b", "1")]).await.unwrap();
    let put = PutRequest { prev_kv: true, ..PutRequest::new("k/a", "2") };
    let ops = vec![RangeRequest::get("k/b").into(), put.into(), delete_with_previous("k/")];
    let reply = client.txn(txn(ops)).await.unwrap();
    let responses: Vec<_> = reply.responses().iter().filter_map(|op| op.response.as_ref()).collect();
    let [Response::ResponseRange(_), Response::ResponsePut(put), Response::ResponseDeleteRange(delete)] =
        responses[..]
    else {
        panic!("{reply:?}")
    };
    assert_eq!(show(put.prev_kv.as_ref().unwrap()), "k/a=1");
    assert_eq!(delete.prev_kvs.iter().map(show).collect::<Vec<_>>(), ["k/a=2", "k/b=1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn previous_values_that_cannot_be_returned_never_hide_a_write() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, client) = (&cluster.nodes[0], cluster.client());
    for key in ["large/a", "large/b"] {
        client.put(key, vec![7; limits::TXN_READ_MAX_BYTES / 2]).await.unwrap();
    }
    assert_eq!(code(client.txn(txn(vec![delete_with_previous("large/")])).await), "returns_too_much");
    assert_eq!(client.count_prefix("large/").await.unwrap(), 2);

    client.put("binary", vec![0xff]).await.unwrap();
    let put = json!({ "put": { "key": "binary", "value": "text" }, "previous": true });
    let error = &node.post("/write", &put).json()["error"];
    assert_eq!((&error["code"], &error["details"]["applied"]), (&json!("not_utf8"), &json!(true)));
    assert_eq!(node.value("binary").unwrap(), "text");
}

/// Adds a client that has one permission on the keys under `k/`, and returns its token.
fn token_with(node: &Node, permission: &str) -> String {
    node.post("/v3/auth/role/add", &json!({ "name": permission })).ok();
    let perm = json!({ "permType": permission, "key": text("k/"), "range_end": text("k0") });
    node.post("/v3/auth/role/grant", &json!({ "name": permission, "perm": perm })).ok();
    let client =
        json!({ "name": permission.to_lowercase(), "token": true, "rights": { "roles": [permission] } });
    post(node.http(), "", "/clients", &client).ok()["token"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_and_previous_values_need_the_permission_to_read() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let tokens = ["READ", "WRITE", "READWRITE"].map(|permission| token_with(node, permission));
    let [reader, writer, both] = tokens.each_ref().map(|token| {
        let builder = KvClient::builder().address(Address::from(node.http()));
        builder.token(HttpToken::new(token).unwrap()).build().unwrap()
    });
    writer.put("k/a", "secret").await.unwrap();
    assert_eq!(reader.count_prefix("k/").await.unwrap(), 1);
    assert_eq!(code(reader.count(&KeyRange::all()).await), "permission_denied");
    assert_eq!(code(writer.count_prefix("k/").await), "permission_denied");
    for client in [&reader, &writer] {
        assert_eq!(code(client.get_and_put("k/a", "new").await), "permission_denied");
        assert_eq!(code(client.get_and_delete("k/a").await), "permission_denied");
    }
    let pair = json!({ "key": "k/a", "value": "new" });
    let [_, of_writer, of_both] = &tokens;
    let write = |token: &str, body: &Value| post(node.http(), token, "/write", body);
    for mut body in [
        json!({ "put": pair }),
        json!({ "set_multi": { "pairs": [pair] } }),
        json!({ "delete": { "key": "k/a" } }),
        json!({ "delete_prefix": { "prefix": "k/" } }),
        json!({ "txn": { "failure": [{ "put": pair }] } }),
    ] {
        body["previous"] = true.into();
        assert_eq!(write(of_writer, &body).json()["error"]["code"], "permission_denied", "{body}");
    }

    // A retry gets the stored previous value, but only if its sender may read the key.
    let session = json!({ "id": "8c8c7cf4-6ac2-4c3e-9a8b-0d7a0f1f6f11", "sequence": 1 });
    let swap = json!({ "put": pair, "previous": true, "session": session });
    for replayed in [false, true] {
        let reply = write(of_both, &swap).ok();
        assert_eq!(
            (&reply["previous"][0][0]["value"], &reply["replayed"]),
            (&json!("secret"), &json!(replayed))
        );
    }
    let borrowed = write(of_writer, &json!({ "put": pair, "session": session })).json();
    assert_eq!(borrowed["error"]["code"], "permission_denied");
    assert_eq!(show(&both.get_and_delete("k/a").await.unwrap().unwrap()), "k/a=new");
}
