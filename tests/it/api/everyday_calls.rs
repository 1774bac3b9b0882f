//! The Rust client's everyday calls, written with no other crate of Aspen than `aspen-client`.

use aspen_client::txn::{self, Txn};
use aspen_client::{Bytes, KvClient};

use crate::support::cluster::Cluster;

async fn value_of(client: &KvClient, key: &str) -> Option<Bytes> {
    client.get(key).await.unwrap().map(|kv| kv.value)
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_runs_the_list_that_its_comparisons_choose() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let written = client.set_multi([("a", "1"), ("old/1", ""), ("old/2", "")]).await.unwrap().revision;
    for (comparison, is_true) in [
        (txn::exists("a"), true),
        (txn::exists("b"), false),
        (txn::is_absent("a"), false),
        (txn::is_absent("b"), true),
        (txn::has_value("a", "1"), true),
        (txn::has_value("a", "2"), false),
        (txn::has_value("b", ""), false),
        (txn::is_unchanged("a", written), true),
        (txn::is_unchanged("a", written - 1), false),
    ] {
        let reads = Txn::new().then([txn::get("b"), txn::get("a")]).otherwise([txn::get("old/1")]);
        let reply = client.txn(reads.when([comparison.clone()]).when([txn::exists("a")])).await.unwrap();
        assert_eq!(reply.succeeded(), is_true, "{comparison:?}");
        assert_eq!(Vec::from_iter(reply.found().map(|kv| &kv.key)), [if is_true { "a" } else { "old/1" }]);
    }

    // The upper bit of this ID makes it negative in etcd's messages.
    let lease = client.grant_lease(600, Some(u64::MAX - 1)).await.unwrap().lease;
    let writes = [txn::delete("a"), txn::delete_prefix("old/"), txn::put_with_lease("b", "2", lease)];
    client.txn(Txn::new().then(writes).then([txn::put("c", "3")])).await.unwrap();
    assert_eq!(client.count_prefix("").await.unwrap(), 2);
    assert_eq!(client.get("b").await.unwrap().unwrap().lease_id(), Some(u64::MAX - 1));
    assert_eq!(client.get("c").await.unwrap().unwrap().lease_id(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_write_takes_a_borrowed_value() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, text) = (cluster.client(), String::from("abc"));
    let calls = tokio::spawn(async move {
        client.put("string", &text).await.unwrap();
        client.put("str", text.as_str()).await.unwrap();
        client.put("array", b"abc").await.unwrap();
        client.set_multi([("multi", &text)]).await.unwrap();
        client.create("created", &text).await.unwrap();
        client.update("updated", |_| Some(&text)).await.unwrap();
        client.put_with_ttl("expiring", &text, 600).await.unwrap();
        let _registration = client.register("registered", &text, 600).await.unwrap();
        let lease = client.keep_lease(600).await.unwrap();
        lease.put("leased", &text).await.unwrap();
        let lock = client.campaign("election", &text, 600).await.unwrap();
        lock.proclaim(&text).await.unwrap();
        lock.put("fenced", &text).await.unwrap();
        for key in "string str array multi created updated expiring registered leased fenced".split(' ') {
            assert_eq!(value_of(&client, key).await.unwrap(), "abc", "{key}");
        }
    });
    calls.await.unwrap();
}
