//! The Rust client's leases, locks and registrations: they keep going, report their loss, and clean up when
//! they are dropped.

use std::future::{pending, poll_fn};
use std::process::Command;
use std::task::Poll;
use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::{DeleteRangeRequest, KeyRange, KeyValue, PutRequest, Revision};
use bytes::Bytes;
use futures::FutureExt;
use tokio::time::{sleep, timeout};

use crate::support::cluster::{Cluster, client_of};
use crate::support::node::Node;
use crate::support::programs::aspen_at;
use crate::support::{PATIENCE, eventually, programs, wait_until};

/// No lease with this time to live expires or is renewed during a test.
const LONG_TTL_S: u64 = 600;

/// A lease with this time to live survives the failure of a member.
const FAILOVER_TTL_S: u64 = 10;

/// The time to live of leases that a test lets expire.
const SHORT_TTL_S: u64 = 3;

async fn in_time<T>(call: impl Future<Output = T>) -> T {
    timeout(PATIENCE, Box::pin(call)).await.expect("the call returns")
}

async fn queue(client: &KvClient) -> Vec<KeyValue> {
    client.range(KeyRange::prefix("lock/")).await.unwrap().range.kvs
}

async fn await_leases(client: &KvClient, expected: &[u64]) {
    let what = format!("the leases are {expected:?}");
    eventually(&what, async || client.leases().await.unwrap() == expected).await;
}

/// Drops `call` once it has been polled `polls` times, has returned, or only waits for the lock.
async fn cancel_after(polls: usize, call: impl Future) {
    let (mut call, mut left) = (Box::pin(call), polls);
    let polled = poll_fn(|context| {
        left -= 1;
        if call.as_mut().poll(context).is_ready() || left == 0 { Poll::Ready(()) } else { Poll::Pending }
    });
    timeout(Duration::from_millis(300), polled).await.ok();
}

/// Returns a client that asks a follower first, and the index of that follower.
async fn client_of_a_follower(cluster: &Cluster) -> (KvClient, usize) {
    let follower = (cluster.leader().await + 1) % 3;
    (client_of((0..3).map(|distance| cluster.nodes[(follower + distance) % 3].http())), follower)
}

#[tokio::test(flavor = "multi_thread")]
async fn call_that_is_cancelled_at_any_await_leaves_no_key_and_no_lease() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let holder = client.lock("lock", LONG_TTL_S).await.unwrap();
    let leases = client.leases().await.unwrap();
    for polls in 1..=10 {
        cancel_after(polls, client.try_lock("lock", LONG_TTL_S)).await;
        cancel_after(polls, client.lock("lock", LONG_TTL_S)).await;
        cancel_after(polls, client.keep_lease(LONG_TTL_S)).await;
        cancel_after(polls, client.register("lock/registered", "", LONG_TTL_S)).await;
        await_leases(&client, &leases).await;
    }
    assert_eq!(queue(&client).await.len(), 1);
    holder.release().await.unwrap();
    in_time(client.lock("lock", LONG_TTL_S)).await.unwrap().release().await.unwrap();
    await_leases(&client, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_hold_or_resume_keeps_its_place() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let holder = client.lock("lock", LONG_TTL_S).await.unwrap();
    let (value, mut lease) = (Bytes::new(), None);
    tokio::select! {
        _ = Box::pin(client.hold_or_resume(b"lock", &value, LONG_TTL_S, &mut lease, pending())) => panic!("it is taken"),
        () = eventually("the waiter queues", async || queue(&client).await.len() == 2) => {}
    }
    holder.release().await.unwrap();
    let place = client.holder("lock").await.unwrap().unwrap();
    let resumed = in_time(client.hold_or_resume(b"lock", &value, LONG_TTL_S, &mut lease, pending())).await;
    assert_eq!(resumed.unwrap().unwrap().created, Revision::from(place.create_revision));
}

#[tokio::test(flavor = "multi_thread")]
async fn held_lock_whose_lost_is_always_cancelled_survives_a_paused_member_and_sees_its_deletion() {
    let cluster = Cluster::start(3, &[]).await;
    let (client, follower) = client_of_a_follower(&cluster).await;
    let other = cluster.nodes[(follower + 1) % 3].client();
    let (value, mut lease) = (Bytes::new(), None);
    let held = client.hold_or_resume(b"lock", &value, FAILOVER_TTL_S, &mut lease, pending()).await;
    let mut held = held.unwrap().unwrap();
    let (key, first_end) = (held.key.clone(), held.ends_at());
    cluster.nodes[follower].signal("STOP");
    while tokio::time::Instant::now() < first_end + Duration::from_secs(2) {
        assert_eq!(held.lost().now_or_never().map(|reason| reason.to_string()), None);
        sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(other.delete(key).await.unwrap().deleted, 1);
    let reason = in_time(async {
        loop {
            match held.lost().now_or_never() {
                Some(reason) => return reason,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    });
    assert_eq!(reason.await.code(), "out_of_queue");
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_that_are_never_polled_survive_a_paused_follower_and_a_killed_leader() {
    let mut cluster = Cluster::start(3, &[]).await;
    let (client, follower) = client_of_a_follower(&cluster).await;
    let lease = client.keep_lease(FAILOVER_TTL_S).await.unwrap();
    lease.put("leased", "").await.unwrap();
    let lock = client.lock("lock", FAILOVER_TTL_S).await.unwrap();
    let _registration = client.register("registered", "", FAILOVER_TTL_S).await.unwrap();
    let keys = async || client.range(KeyRange::all()).await.unwrap().range.kvs;
    let before = keys().await;
    assert_eq!(before.len(), 3);
    let outlast_a_lease = async || {
        let unrenewed = client.grant_lease(FAILOVER_TTL_S, None).await.unwrap().lease;
        eventually("a later lease expires", async || !client.leases().await.unwrap().contains(&unrenewed))
            .await;
        lease.check().unwrap();
        lock.check().unwrap();
        assert_eq!(keys().await, before);
    };

    println!("phase: the client's member is paused");
    cluster.nodes[follower].signal("STOP");
    outlast_a_lease().await;
    cluster.nodes[follower].signal("CONT");
    cluster.nodes[follower].wait_until_ready();

    println!("phase: the leader is killed");
    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    outlast_a_lease().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_that_is_cut_off_learns_of_its_loss_before_the_lock_passes_on() {
    let cluster = Cluster::start(3, &[]).await;
    let leader = cluster.leader().await;
    let (follower, other) = (&cluster.nodes[(leader + 1) % 3], cluster.nodes[leader].client());
    let first = follower.client().lock("lock", SHORT_TTL_S).await.unwrap();
    follower.signal("STOP");
    let mut second = Box::pin(other.lock("lock", LONG_TTL_S));
    let reason = tokio::select! {
        biased;
        _ = &mut second => panic!("two clients hold the lock"),
        reason = in_time(first.lost()) => reason,
    };
    assert!(matches!(reason, ClientError::Lost { .. }) && !reason.is_outage(), "{reason}");
    let second = in_time(second).await.unwrap();
    assert!(second.token() > first.token());

    follower.signal("CONT");
    assert_eq!(first.put("key", "late").await.unwrap_err().code(), "out_of_queue");
    assert_eq!(first.check().unwrap_err().to_string(), reason.to_string());
    first.release().await.unwrap();
    second.put("key", "in time").await.unwrap();
    assert_eq!(other.get("key").await.unwrap().unwrap().version, 1);
}

/// The runtime has one thread, which the test blocks.
#[tokio::test]
async fn starved_handles_report_their_loss_and_the_registration_returns() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, node) = (cluster.client(), &cluster.nodes[0]);
    let lease = client.keep_lease(SHORT_TTL_S).await.unwrap();
    let lock = client.lock("lock", SHORT_TTL_S).await.unwrap();
    let _registration = client.register("registered", "here", SHORT_TTL_S).await.unwrap();
    lease.check().unwrap();
    wait_until("all leases expire", || node.get("/leases").ok()["leases"] == serde_json::json!([]));
    assert!(lease.check().is_err());
    assert!(lock.lost().now_or_never().is_some());
    assert_eq!(node.value("registered"), None);
    eventually("the key returns", async || client.get("registered").await.unwrap().is_some()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_is_reported_and_ends_the_fenced_writes() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let lease = client.keep_lease(FAILOVER_TTL_S).await.unwrap();
    client.revoke_lease(lease.id()).await.unwrap();
    assert_eq!(in_time(lease.lost()).await.code(), "lease_not_found");

    let lease = client.keep_lease(LONG_TTL_S).await.unwrap();
    client.revoke_lease(lease.id()).await.unwrap();
    assert_eq!(lease.put("key", "").await.unwrap_err().code(), "lease_not_found");
    assert_eq!(lease.check().unwrap_err().code(), "lease_not_found");

    let lock = client.lock("lock", LONG_TTL_S).await.unwrap();
    let moved =
        vec![DeleteRangeRequest::from(KeyRange::key("old")).into(), PutRequest::new("key", "held").into()];
    lock.write(moved).await.unwrap();
    client.revoke_lease(queue(&client).await[0].lease_id().unwrap()).await.unwrap();
    let reason = in_time(lock.lost()).await;
    assert!(matches!(&reason, ClientError::OutOfQueue { key, .. } if key == lock.key()), "{reason}");
    let refused = lock.put("key", "lost").await.unwrap_err();
    assert_eq!((refused.code(), refused.is_outage()), ("out_of_queue", false));
    assert_eq!(lock.proclaim("lost").await.unwrap_err().code(), "out_of_queue");
    assert_eq!(client.get("key").await.unwrap().unwrap().value, "held");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_shares_its_queue_with_the_locks_of_etcd() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, node) = (cluster.client(), &cluster.nodes[0]);
    let lease = client.grant_lease(LONG_TTL_S, None).await.unwrap().lease;
    node.post("/v3/lock/lock", &serde_json::json!({"name": "bG9jaw==", "lease": lease.to_string()})).ok();
    let campaigner = client.clone();
    let second = tokio::spawn(async move { campaigner.campaign("lock", "second", LONG_TTL_S).await });
    eventually("two are in the queue", async || queue(&client).await.len() == 2).await;
    assert!(!second.is_finished());

    client.revoke_lease(lease).await.unwrap();
    let second = in_time(second).await.unwrap().unwrap();
    second.proclaim("still second").await.unwrap();
    assert!(client.try_lock("lock", LONG_TTL_S).await.unwrap().is_none());
    let holder = client.holder("lock").await.unwrap().unwrap();
    assert_eq!((&*holder.key, &*holder.value), (second.key(), &b"still second"[..]));
    assert_eq!(Revision::from(holder.create_revision), second.token());
    second.release().await.unwrap();
    assert_eq!(queue(&client).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn registration_keeps_its_key_through_a_lost_quorum_and_a_paused_leader() {
    const TTL_S: u64 = 5;
    let cluster = Cluster::start(2, &[]).await;
    let client = cluster.nodes[cluster.leader().await].client();
    let _registration = client.register("registered", "", TTL_S).await.unwrap();
    let registered = async || client.get("registered").await.unwrap().expect("the key exists");
    for (role, after_leader) in [("follower", 1), ("leader", 0)] {
        println!("phase: the {role} is paused for longer than the time to live");
        let paused = &cluster.nodes[(cluster.leader().await + after_leader) % 2];
        let before = registered().await;
        let longer = client.keep_lease(TTL_S + 2).await.unwrap();
        paused.signal("STOP");
        assert!(matches!(in_time(longer.lost()).await, ClientError::Lost { .. }));
        paused.signal("CONT");
        let is_put_again = async || {
            client
                .get("registered")
                .await
                .ok()
                .flatten()
                .is_some_and(|kv| kv.mod_revision > before.mod_revision)
        };
        eventually("the key is put again", is_put_again).await;
        let after = registered().await;
        assert_eq!((after.lease, after.create_revision), (before.lease, before.create_revision));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_for_a_lock_goes_on_after_an_outage() {
    let mut cluster = Cluster::start(1, &[]).await;
    let (client, node) = (cluster.client(), &mut cluster.nodes[0]);
    client.put("lock/other", "").await.unwrap();
    let waiting = client.clone();
    let waiter = tokio::spawn(async move { waiting.lock("lock", SHORT_TTL_S).await });
    eventually("the waiter queues", async || queue(&client).await.len() == 2).await;
    node.kill();
    // Each call that was in flight has given up when two more have done so in turn.
    for _ in 0..2 {
        client.get("a").await.unwrap_err();
    }
    node.start_serving();
    client.delete("lock/other").await.unwrap();
    in_time(waiter).await.unwrap().unwrap().put("key", "held").await.unwrap();
}

#[test]
fn dropped_handles_revoke_their_leases_from_any_thread_and_need_no_runtime() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::start(1, &[]));
    let client = cluster.client();
    let make = async || {
        let lease = client.keep_lease(LONG_TTL_S).await.unwrap();
        let lock = client.lock("lock", LONG_TTL_S).await.unwrap();
        let registration = client.register("registered", "", LONG_TTL_S).await.unwrap();
        assert_eq!(client.leases().await.unwrap().len(), 3);
        (lease, lock, registration)
    };
    drop(runtime.block_on(Box::pin(make())));
    runtime.block_on(await_leases(&client, &[]));

    let handles = runtime.block_on(Box::pin(make()));
    let mut waiter = Box::pin(client.lock("lock", LONG_TTL_S));
    let queued = eventually("the waiter queues", async || queue(&client).await.len() == 2);
    runtime.block_on(futures::future::select(&mut waiter, Box::pin(queued)));
    drop(runtime);
    assert!(handles.2.ended().now_or_never().is_some());
    drop((handles, waiter));
    assert_eq!(cluster.nodes[0].get("/leases").ok()["leases"].as_array().unwrap().len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_lock_is_released_beside_a_paused_member() {
    let cluster = Cluster::start(3, &[]).await;
    let (client, follower) = client_of_a_follower(&cluster).await;
    let lock = client.lock("lock", LONG_TTL_S).await.unwrap();
    cluster.nodes[follower].signal("STOP");
    drop(lock);
    await_leases(&cluster.nodes[(follower + 1) % 3].client(), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_brings_back_no_earlier_holder_of_a_lock() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, file) = (cluster.client(), cluster.dir().join("backup"));
    let aspen = |words: &[&str]| {
        let output = aspen_at(cluster.nodes[0].http()).args(words).arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let earlier = client.lock("lock", LONG_TTL_S).await.unwrap();
    let untouched = client.campaign("election", "a", LONG_TTL_S).await.unwrap();
    untouched.proclaim("b").await.unwrap();
    untouched.put("before", "").await.unwrap();
    aspen(&["backup"]);
    client.delete(earlier.key()).await.unwrap();
    let later = client.lock("lock", LONG_TTL_S).await.unwrap();

    aspen(&["restore", "--replace"]);
    assert_eq!(queue(&client).await[0].key, earlier.key(), "the restore has brought the key back");
    assert_eq!(in_time(untouched.lost()).await.code(), "out_of_queue");
    for lock in [&earlier, &later, &untouched] {
        assert_eq!(lock.put("fenced", "").await.unwrap_err().code(), "out_of_queue");
    }
    assert_eq!(client.get("fenced").await.unwrap(), None);

    let token = later.token();
    drop((earlier, later));
    let lock = in_time(client.lock("lock", LONG_TTL_S)).await.unwrap();
    assert!(lock.token() > token);
    lock.put("fenced", "").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_whose_key_a_restore_has_rewritten_queues_again() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, file) = (cluster.client(), cluster.dir().join("backup"));
    let holder = client.lock("lock", LONG_TTL_S).await.unwrap();
    let waiting = client.clone();
    let waiter = tokio::spawn(async move { waiting.lock("lock", LONG_TTL_S).await });
    eventually("the waiter is in the queue", async || queue(&client).await.len() == 2).await;
    for words in [&["backup"][..], &["restore", "--replace"]] {
        let output = aspen_at(cluster.nodes[0].http()).args(words).arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let restored = client.put("after", "").await.unwrap().revision;

    holder.release().await.unwrap();
    let lock = in_time(waiter).await.unwrap().unwrap();
    assert!(i64::from(lock.token()) > restored);
    lock.put("fenced", "").await.unwrap();
}

fn recover(node: &mut Node) {
    node.terminate();
    let output =
        Command::new(programs::NODE).args(["recover", "--yes", "--data-dir"]).arg(&node.dir).output();
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    node.start_serving();
}

#[tokio::test(flavor = "multi_thread")]
async fn registration_returns_after_a_deletion_and_an_outage_but_not_after_a_recovery() {
    let mut cluster = Cluster::start(2, &[]).await;
    let [node, other] = &mut cluster.nodes[..] else { panic!("the cluster has two nodes") };
    let client = node.client();
    let registered = async || client.get("registered").await.unwrap();
    client.put("registered", "by an earlier process").await.unwrap();
    let registration = client.register("registered", "here", SHORT_TTL_S).await.unwrap();
    let first = registered().await.unwrap();
    assert_eq!(first.value, "here");

    println!("phase: the key is deleted, and then its lease is revoked");
    client.delete("registered").await.unwrap();
    eventually("the key returns", async || registered().await.is_some()).await;
    client.revoke_lease(registered().await.unwrap().lease_id().unwrap()).await.unwrap();
    eventually("the key returns", async || registered().await.is_some()).await;
    let before = registered().await.unwrap();
    assert_ne!(before.lease, first.lease);

    println!("phase: an outage outlasts the time to live");
    let lease = client.keep_lease(SHORT_TTL_S).await.unwrap();
    node.kill();
    assert!(matches!(in_time(lease.lost()).await, ClientError::Lost { .. }));
    client.get("registered").await.unwrap_err();
    node.start_serving();
    eventually("the lost lease is not renewed", async || {
        !client.leases().await.unwrap().contains(&lease.id())
    })
    .await;
    let is_put_again = async || registered().await.is_some_and(|kv| kv.mod_revision > before.mod_revision);
    eventually("the key is put again", is_put_again).await;
    assert!(registration.ended().now_or_never().is_none());

    println!("phase: the cluster is recovered");
    let lock = client.lock("lock", LONG_TTL_S).await.unwrap();
    other.kill();
    recover(node);
    assert_eq!(in_time(registration.ended()).await.code(), "other_cluster");
    assert_eq!(in_time(lock.lost()).await.code(), "other_cluster");
    wait_until("the key expires", || node.value("registered").is_none());

    println!("phase: a new client registers and deregisters");
    let registration = node.client().register("registered", "again", LONG_TTL_S).await.unwrap();
    assert_eq!(node.value("registered").unwrap(), "again");
    registration.deregister().await.unwrap();
    assert_eq!(node.value("registered"), None);
}
