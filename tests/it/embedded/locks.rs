//! Locks, leases and registrations of the handle's client.

use aspen::bootstrap::Builder;
use aspen::testing::Cluster;
use futures::FutureExt;

use super::{in_time, serving, stop};

/// A time to live that outlasts every test, so that only a revocation can end a lease.
const TTL_S: u64 = 600;

#[tokio::test]
async fn a_tried_lock_is_taken_only_if_it_is_free_and_leaves_nothing_in_the_queue() {
    let node = serving(Builder::in_memory()).await;
    let (client, name) = (node.client(), String::from("job"));
    let first = in_time(client.try_lock(&name, TTL_S)).await.unwrap().expect("the lock is free");
    assert!(in_time(client.try_lock(name.as_str(), TTL_S)).await.unwrap().is_none());
    assert_eq!(client.count_prefix("job/").await.unwrap(), 1);
    assert_eq!(client.leases().await.unwrap().len(), 1);
    first.put("owner", "first").await.unwrap();

    let token = first.token();
    first.release().await.unwrap();
    let second = in_time(client.try_lock(&name, TTL_S)).await.unwrap().expect("the lock is free again");
    assert!(second.token() > token);
    stop(&node).await;
}

#[tokio::test]
async fn dropped_lock_passes_on_when_its_node_stops() {
    let mut cluster = in_time(Cluster::start(3)).await.unwrap();
    let leader = cluster.client().status().await.unwrap().leader.unwrap().0;
    let follower = leader % 3 + 1;
    let (own, other) = (cluster.member(follower).client().clone(), cluster.member(leader).client().clone());
    let leadership = own.campaign("leader", "one", TTL_S).await.unwrap();
    let registration = own.register("copy", "up", TTL_S).await.unwrap();
    drop((leadership, registration));
    in_time(cluster.stop_member(follower)).await.unwrap();
    assert_eq!(other.get("copy").await.unwrap(), None);
    assert!(other.try_lock("leader", TTL_S).await.unwrap().is_some());
}

#[tokio::test]
async fn a_stop_awaits_each_kind_of_revocation_and_starts_none() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Builder::on_disk(dir.path());
    let mut node = serving(builder.clone()).await;
    let working = node.client().lock("working", TTL_S).await.unwrap();
    for kind in ["lock", "lease", "registration"] {
        let client = node.client();
        match kind {
            "lock" => drop(client.lock("dropped", TTL_S).await.unwrap()),
            "lease" => drop(client.keep_lease(TTL_S).await.unwrap()),
            _ => drop(client.register("dropped", "", TTL_S).await.unwrap()),
        }
        // A stop continues although its future is dropped.
        assert!(node.stop().now_or_never().is_none());
        in_time(node.ended()).await.unwrap();
        node = serving(builder.clone()).await;
        assert_eq!(node.client().leases().await.unwrap().len(), 1, "after a dropped {kind}");
    }
    assert_eq!(node.client().holder("working").await.unwrap().unwrap().key, working.key());
    stop(&node).await;
}

#[tokio::test]
async fn a_stop_gives_up_a_revocation_that_has_no_quorum() {
    let mut cluster = in_time(Cluster::start(2)).await.unwrap();
    let lock = cluster.member(1).client().lock("leader", TTL_S).await.unwrap();
    in_time(cluster.stop_member(2)).await.unwrap();
    drop(lock);
    in_time(cluster.stop_member(1)).await.unwrap();
}
