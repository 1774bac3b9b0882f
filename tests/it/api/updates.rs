//! The Rust client's `update`, and its puts with a time to live.

use aspen_client::KvClient;
use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{Compare, KeyValue};
use futures::future::join_all;

use crate::support::cluster::Cluster;
use crate::support::eventually;

async fn add_one(client: &KvClient) -> Option<KeyValue> {
    let add = |old: Option<&[u8]>| {
        let count: u64 = str::from_utf8(old.unwrap_or(b"0")).ok()?.parse().ok()?;
        Some((count + 1).to_string())
    };
    client.update("count", add).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_updates_count_once_each_while_the_leader_is_killed() {
    let mut cluster = Cluster::start(3, &[]).await;
    let (client, leader) = (cluster.client(), cluster.leader().await);
    let writers = (0..16).map(|_| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut versions = Vec::new();
            for _ in 0..5 {
                versions.push(add_one(&client).await.unwrap().version);
            }
            versions
        })
    });
    let writers: Vec<_> = writers.collect();
    eventually("the count begins", async || client.get("count").await.unwrap().is_some()).await;
    cluster.nodes[leader].kill();
    let mut versions: Vec<_> = join_all(writers).await.into_iter().flat_map(Result::unwrap).collect();
    versions.sort_unstable();
    assert_eq!(versions, Vec::from_iter(1..=80));
    assert_eq!(client.get("count").await.unwrap().unwrap().value, "80");
}

#[tokio::test(flavor = "multi_thread")]
async fn update_returns_the_key_as_written_and_keeps_its_lease() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let stored = async || client.get("count").await.unwrap();
    assert_eq!(add_one(&client).await, stored().await);

    let (_, granted) = client.put_with_ttl("count", "7", 600).await.unwrap();
    let written = add_one(&client).await.unwrap();
    assert_eq!((&*written.value, written.lease_id()), (&b"8"[..], Some(granted.lease)));
    assert_eq!(Some(written), stored().await);

    let put = client.put("count", "no number").await.unwrap();
    assert_eq!(add_one(&client).await, None);
    assert_eq!(stored().await.unwrap().mod_revision, put.revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_with_a_time_to_live_expires_and_a_refused_put_leaves_no_lease() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let exists = Compare::new("key", CompareResult::Greater, TargetUnion::Version(0));
    assert!(!client.put_with_ttl_if(vec![exists], "key", "", 600).await.unwrap().0.succeeded());
    client.put_with_ttl("", "an empty key is invalid", 600).await.unwrap_err();
    assert_eq!(client.leases().await.unwrap(), [0; 0]);

    let (reply, granted) = client.put_with_ttl(String::from("key").as_str(), "value", 1).await.unwrap();
    assert_eq!(granted.ttl_s, 2);
    assert_eq!(
        client
            .read_at(aspen_model::RangeRequest::get("key"), reply.revision.into())
            .await
            .unwrap()
            .range
            .kvs
            .len(),
        1
    );
    eventually("the key expires", async || client.get("key").await.unwrap().is_none()).await;
}
