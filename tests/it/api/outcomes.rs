//! The replies of the HTTP API state what has happened, and their advice works.

use aspen_model::{BackupCatalog, BackupTotals, RestoreId, RestoreStep, Revision};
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
    for part in ["Köln", r#""code":"bad_request""#, "encoding=base64", r#""reason":"#, r#""revision":3}"#] {
        assert!(watch.body.contains(part), "{part}: {watch:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_reuses_its_id_commits_only_with_its_catalog() {
    let cluster = Cluster::start(2, &[]).await;
    let first = cluster.nodes[0].client();
    let second = cluster.nodes[1].client();
    let begin = |id| RestoreStep::begin(id, Revision(2), true);
    for discard in [RestoreStep::abort(None), begin(RestoreId::random())] {
        cluster.nodes[0].put("a", "kept");
        let id = RestoreId::random();
        let catalog =
            RestoreStep::catalog(id, BackupCatalog { auth_enabled: true, ..BackupCatalog::default() });
        for step in [begin(id), catalog.clone(), discard, begin(id)] {
            first.admin().restore_step(&step).await.unwrap();
        }
        let commit = RestoreStep::commit(id, BackupTotals::default());
        let refused = second.admin().restore_step(&commit).await.unwrap_err();
        assert_eq!(refused.code(), "bad_restore", "{refused}");
        assert_eq!(cluster.nodes[0].value("a").as_deref(), Some("kept"));

        first.admin().restore_step(&catalog).await.unwrap();
        second.admin().restore_step(&commit).await.unwrap();
        assert!(second.admin().restore_step(&commit).await.unwrap().write.replayed);
        assert_eq!(cluster.nodes[0].value("a"), None);
    }
}
