//! What a listing does if its revision is compacted between two pages.

use data_encoding::BASE64;

use super::*;

fn page(revision: u64, key: &str, more: bool) -> Act {
    let key = BASE64.encode(key.as_bytes());
    let kv =
        json!({"key": key, "value": "", "create_revision": 1, "mod_revision": 1, "version": 1, "lease": 0});
    Act::Answer(200, json!({"revision": revision, "kvs": [kv], "more": more}))
}

fn compacted() -> Act {
    refused(410, &KvError::Compacted { requested: Revision(4), compacted: Revision(9) })
}

#[tokio::test]
async fn listing_begins_again_after_a_compaction_and_keeps_no_earlier_page() {
    let later = [page(9, "p/b", true), page(10, "p/c", true), page(11, "p/d", false)];
    let node = FakeNode::start([page(4, "p/a", true), compacted()].into_iter().chain(later)).await;
    assert_eq!(client(&[node.address]).keys("p/").await.unwrap(), ["p/b", "p/c", "p/d"]);
    let requests = node.requests();
    let revisions = Vec::from_iter(requests.iter().map(|request| request["revision"].as_u64()));
    assert_eq!(revisions, [None, Some(4), None, Some(9), Some(9)]);
    assert_eq!(requests[2], requests[0]);
    assert!(requests.iter().all(|request| request["range"]["keys_only"] == true), "{requests:?}");
}

#[tokio::test]
async fn listing_that_is_always_compacted_fails_at_the_timeout() {
    let node = FakeNode::start([page(4, "p/a", true), compacted()]).await;
    let error = client_within(&[node.address], Duration::from_secs(1)).list("p/").await.unwrap_err();
    assert_eq!(error.code(), code::COMPACTED);
}
