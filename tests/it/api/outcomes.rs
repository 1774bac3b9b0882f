//! The replies of the HTTP API state what has happened, and their advice works.

use serde_json::json;

use crate::support::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn error_after_an_applied_write_says_so_and_leads_to_the_results() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    node.post("/write", &json!({"encoding": "base64", "put": {"key": "YQ==", "value": "/wA="}})).ok();
    let read = node.post("/write", &json!({"txn": {"success": [{"get": {"key": "a"}}]}}));
    assert!(read.status == 406 && !read.body.contains("applied"), "{read:?}");

    let take = |key: &str, encoding: &str| {
        let session = json!({"id": "8c8c7cf4-6ac2-4c3e-9a8b-0d7a0f1f6f11", "sequence": 1});
        let txn = json!({"success": [{"get": {"key": key}}, {"delete": {"key": key}}]});
        node.post("/write", &json!({"txn": txn, "session": session, "encoding": encoding}))
    };
    for message in ["the write was applied", "an earlier write"] {
        let taken = take("a", "utf8");
        assert!(taken.status == 406 && taken.body.contains(message), "{taken:?}");
        let error = &taken.json()["error"];
        assert_eq!(error["code"], "not_utf8");
        assert_eq!(error["details"], json!({"applied": true, "revision": 3, "succeeded": true}));
    }
    assert_eq!(node.value("a"), None);
    assert_eq!(take("YQ==", "base64").ok()["results"][0]["range"]["kvs"][0]["value"], "/wA=");
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_names_its_charset_and_asks_for_base64_at_a_binary_value() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    node.put("a", "Köln");
    node.post("/write", &json!({"encoding": "base64", "put": {"key": "YQ==", "value": "/wA="}})).ok();
    let watch = node.get("/watch?key=a&from=1");
    assert!(watch.head.contains("text/event-stream; charset=utf-8"), "{watch:?}");
    for part in ["Köln", r#""code":"not_utf8""#, "encoding=base64", r#""details":{"revision":3}"#] {
        assert!(watch.body.contains(part), "{part}: {watch:?}");
    }
}
