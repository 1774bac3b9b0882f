//! A cluster of an earlier release takes new members, and moves to the newest cluster version.

use std::process::Command;

use aspen_client::KvClient;
use aspen_model::{ClusterVersion, limits};
use aspen_store::metadata::Metadata;
use data_encoding::BASE64;
use serde_json::json;

use super::{
    assert_compaction, assert_history, assert_retry_is_replayed, etcd, expected_after_kill, number,
    output_of, unpacked,
};
use crate::support::eventually;
use crate::support::node::Node;
use crate::support::programs;

/// The log is not purged, so the new member applies all old entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_a_migrated_cluster_and_agrees_with_it() {
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked("0.1.0/data-dir-killed.tar.gz", base.path());
    node.start_serving();
    assert!(node.log().contains("migrating the data of release 0.1.0: converting keys"), "{}", node.log());
    assert!(node.status().await.cluster_version >= Some(ClusterVersion::SECOND));

    let ticket = node.post("/tickets", &json!({})).ok();
    let mut joiner = Node::new(2, base.path(), &["--join", ticket["ticket"].as_str().unwrap()]).without_id();
    joiner.start_serving();
    let expected = expected_after_kill("0.1.0");
    assert_history(&joiner, &expected);
    assert_compaction(&joiner, &expected);
    assert_retry_is_replayed(&joiner, &expected);
    let hash = |node| etcd(node, "maintenance/hashkv", &json!({}))["hash"].clone();
    assert_eq!(hash(&joiner), hash(&node));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_0_1_1_keeps_its_limits_until_its_version_rises() {
    const KEYS: usize = limits::DELETE_MAX_KEYS + 1;
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked("0.1.1/data-dir.tar.gz", base.path());
    node.start_serving();
    let fill = async |client: KvClient| {
        for first in (0..KEYS).step_by(limits::TXN_OPS_MAX_COUNT) {
            let keys = first..KEYS.min(first + limits::TXN_OPS_MAX_COUNT);
            client.set_multi(keys.map(|key| (format!("many/{key:06}"), ""))).await.unwrap();
        }
    };
    fill(node.client()).await;
    let delete = json!({ "key": BASE64.encode(b"many/"), "range_end": BASE64.encode(b"many0") });
    let put = json!({ "key": BASE64.encode(&[b'k'; limits::KEY_MAX_BYTES + 1]) });
    for (path, request) in [("/v3/kv/deleterange", &delete), ("/v3/kv/put", &put)] {
        let refused = node.post(path, request);
        assert!(refused.status == 400 && refused.body.contains("requires cluster version 2"), "{refused:?}");
    }
    let twice =
        json!({ "set_multi": { "pairs": [{ "key": "a", "value": "1" }, { "key": "a", "value": "2" }] } });
    assert_eq!(node.post("/write", &twice).json()["error"]["code"], "cluster_version");
    let deleted = node.client().delete_prefix("many/").await.unwrap();
    assert_eq!(deleted.deleted, KEYS as u64, "the client library deletes them in parts");

    fill(node.client()).await;
    node.kill();
    let mut node = node.with_env("ASPEN_RAFT__VERSION_RAISED_AFTER_MS", "0");
    node.start_serving();
    eventually("the version rises", async || {
        node.status().await.cluster_version >= Some(ClusterVersion::SECOND)
    })
    .await;
    assert_eq!(number(&etcd(&node, "kv/deleterange", &delete)["deleted"]), KEYS as u64);
    etcd(&node, "kv/put", &put);
    node.post("/write", &twice).ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_downgrade_window_outlasts_a_restart_and_ends_with_one_audit_record() {
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked("0.1.2/data-dir.tar.gz", base.path());
    node.start_serving();
    eventually("the window is open", async || node.status().await.upgrade.is_some()).await;
    let mut status = Command::new(programs::ASPEN);
    let status = output_of(status.env_clear().args(["--addr", &node.http().to_string(), "status"]));
    assert!(status.contains("version 3 is possible until 2") && status.contains("by list"), "{status}");
    let elapsed_ms = |node: &Node| {
        let report = node.get("/nodes/1").ok();
        report["vitals"]["declaration"]["rollback"]["timer"]["elapsed_ms"].as_u64().unwrap()
    };
    for _ in 0..2 {
        // The second step shows that the save after the first has ended.
        let before_ms = elapsed_ms(&node);
        eventually("the timer runs", async || elapsed_ms(&node) > before_ms + 1_000).await;
    }
    node.kill();

    let saved = Metadata::read_only(&node.dir).unwrap().unwrap().window_timer();
    assert!(saved.elapsed_ms > 0, "{saved:?}");
    node.start_serving();
    assert!(elapsed_ms(&node) >= saved.elapsed_ms);
    node.kill();

    // A short window can end at any moment, and the timer is then no longer reported.
    let mut node = node.with_env("ASPEN_ROLLBACK_WINDOW_S", "3");
    node.start_serving();
    eventually("the version rises", async || {
        node.status().await.cluster_version == Some(ClusterVersion::NEWEST)
    })
    .await;
    assert!(!node.client().admin().finalize_upgrade().await.unwrap().raised);
    let audit = node.get("/audit").body;
    assert_eq!(audit.matches("the downgrade window has ended").count(), 1, "{audit}");
}
