//! Locks, leases and registrations of the handle's client.

use aspen::bootstrap::Builder;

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
