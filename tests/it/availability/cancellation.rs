//! A program drops the client's futures at random points, while the member that it uses has failed.
//!
//! The test prints its seed. Set `ASPEN_TEST_SEED` to repeat its choices; the timing of the cluster still
//! varies.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use aspen_client::{ClientError, KvClient, Watch};
use aspen_model::{KeyRange, KeyValue, Revision, next_key};
use bytes::Bytes;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;

use crate::support::cluster::{Cluster, client_of};
use crate::support::hosts::Hosts;
use crate::support::{PATIENCE, eventually};

/// Each kind of call must succeed this often beside each fault.
const SUCCESSES_COUNT: usize = 8;

/// The longest wait for a call. It is too short for the client's own timers to cause a failover.
const IMPATIENT_MS: u64 = 900;

/// The longest wait for a write that the client has time to send to a second member.
const PATIENT_MS: u64 = 12_000;

/// The time to live of a lock that is waited for. It outlasts the test, so a key that stays in the queue
/// blocks it.
const QUEUE_TTL_S: u64 = 600;

/// The time to live of a lock that must be renewed beside the fault. It leaves time for an election.
const HELD_TTL_S: u64 = 20;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Paused,
    CutOff,
    Killed,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Put,
    RetriedPut,
    Delete,
    Get,
    Status,
    Backup,
    Grant,
    Renewal,
    NewWatch,
    NewMirror,
    Create,
    Update,
    PutWithTtl,
    KeptLease,
    Lock,
    FencedPut,
    Registration,
}

const KINDS: [Kind; 17] = {
    use Kind::*;
    [
        Put,
        RetriedPut,
        Delete,
        Get,
        Status,
        Backup,
        Grant,
        Renewal,
        NewWatch,
        NewMirror,
        Create,
        Update,
        PutWithTtl,
        KeptLease,
        Lock,
        FencedPut,
        Registration,
    ]
};

impl Kind {
    /// The longest wait for a call of this kind, after `dropped` such calls were dropped.
    fn wait_max_ms(self, dropped: u64) -> u64 {
        use Kind::*;
        match self {
            Put | Delete | Get | Grant | Renewal | NewWatch => IMPATIENT_MS,
            RetriedPut | Create | FencedPut | Registration => PATIENT_MS,
            // These take several steps, which a busy machine may never finish within a fixed short time.
            Status | Backup | NewMirror | Update | PutWithTtl | KeptLease | Lock => {
                PATIENT_MS.min(IMPATIENT_MS + dropped * IMPATIENT_MS / 10)
            }
        }
    }
}

/// A caller with a client of its own, which therefore gains nothing from another caller's failover.
struct Caller {
    client: KvClient,
    rng: StdRng,
}

/// Runs `call`, but may drop it after a random time or a random number of wakeups.
async fn or_drop<T>(rng: &mut StdRng, wait_max_ms: u64, call: impl Future<Output = T>) -> Option<T> {
    let mut polls = if rng.random_bool(0.4) { rng.random_range(1..8) } else { u32::MAX };
    let wait = Duration::from_millis(rng.random_range(0..wait_max_ms) >> rng.random_range(0..2));
    let mut call = Box::pin(call);
    let counted = poll_fn(|context| {
        polls -= 1;
        match call.as_mut().poll(context) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        }
    });
    timeout(wait, counted).await.ok().flatten()
}

impl Caller {
    /// Makes calls of one kind until enough have succeeded. Returns the keys whose puts were acknowledged.
    async fn repeat(mut self, kind: Kind, prefix: &str, lease: u64) -> Vec<Bytes> {
        let (mut successes, mut dropped, mut written) = (0, 0, Vec::new());
        while successes < SUCCESSES_COUNT {
            let key = Bytes::from(format!("{prefix}{kind:?}-{}", self.rng.random::<u64>()));
            let lock = format!("locks/{prefix}{kind:?}");
            let wait_max_ms = kind.wait_max_ms(dropped);
            let call = call(&self.client, kind, key.clone(), lock, lease);
            match or_drop(&mut self.rng, wait_max_ms, call).await {
                None => dropped += 1,
                Some(Err(error)) => {
                    assert!(error.is_outage() || error.code() == "out_of_queue", "{kind:?}: {error}");
                }
                Some(Ok(())) => {
                    successes += 1;
                    let is_put = matches!(
                        kind,
                        Kind::Put
                            | Kind::RetriedPut
                            | Kind::Create
                            | Kind::Update
                            | Kind::PutWithTtl
                            | Kind::FencedPut
                    );
                    written.extend(is_put.then_some(key));
                }
            }
        }
        println!("{kind:?}: {dropped} calls were dropped");
        written
    }

    /// Reads the watch up to the key `last`, and returns the keys and values of its events.
    async fn read_watch(mut self, mut watch: Watch, last: &str) -> Vec<KeyValue> {
        let mut seen = Vec::<KeyValue>::new();
        while seen.last().is_none_or(|kv| kv.key != last) {
            match or_drop(&mut self.rng, IMPATIENT_MS, watch.next()).await {
                Some(Ok(changes)) => seen.extend(changes.events.into_iter().filter_map(|event| event.kv)),
                Some(Err(error)) => assert!(error.is_outage(), "{error}"),
                None => {}
            }
        }
        seen
    }
}

/// Makes one call.
async fn call(
    client: &KvClient,
    kind: Kind,
    key: Bytes,
    lock: String,
    lease: u64,
) -> Result<(), ClientError> {
    match kind {
        Kind::Put | Kind::RetriedPut => _ = client.put(key, "").await?,
        Kind::Delete => _ = client.delete_prefix(key).await?,
        Kind::Get => _ = client.get(key).await?,
        Kind::Status => _ = client.status().await?,
        Kind::Backup => {
            let mut backup = client.backup().await?;
            while backup.next_piece().await?.is_some() {}
        }
        Kind::Grant => _ = client.grant_lease(QUEUE_TTL_S, None).await?,
        Kind::Renewal => _ = client.renew_lease(lease).await?,
        Kind::Create => _ = client.create(key, "").await?,
        Kind::NewWatch => client.watch(&KeyRange::key(key), None)?.started().await?,
        Kind::NewMirror => _ = client.mirror(key).await?,
        // The change is made whatever the key holds, so a second attempt would raise the key's version.
        Kind::Update => _ = client.update(key, |_| Some("")).await?,
        Kind::PutWithTtl => _ = client.put_with_ttl(key, "", QUEUE_TTL_S).await?,
        Kind::KeptLease => client.keep_lease(QUEUE_TTL_S).await?.revoke().await?,
        Kind::Lock => drop(client.lock(lock, QUEUE_TTL_S).await?),
        Kind::FencedPut => {
            let lock = client.lock(lock, QUEUE_TTL_S).await?;
            lock.put(key, "").await?;
            lock.release().await?;
        }
        Kind::Registration => {
            client.register([b"registered/", &key[..]].concat(), "", QUEUE_TTL_S).await?.deregister().await?;
        }
    }
    Ok(())
}

/// Lists the keys with a prefix at `revision`, in the order in which they were written.
async fn list(client: &KvClient, prefix: &str, revision: Revision) -> Vec<KeyValue> {
    let (mut range, mut all) = (KeyRange::prefix(prefix), Vec::new());
    loop {
        let page = client.read_at(range.clone().into(), revision).await.unwrap().range;
        all.extend(page.kvs);
        if !page.more {
            all.sort_by_key(|kv: &KeyValue| kv.mod_revision);
            return all;
        }
        range.key = next_key(&all.last().unwrap().key);
    }
}

/// Runs all kinds of calls beside one fault, which lasts until they have all succeeded.
async fn run_beside(fault: Fault, cluster: &mut Cluster, hosts: &Hosts, rng: &mut StdRng) {
    let victim = rng.random_range(0..3);
    println!("phase: node {} is {fault:?}, and node {} leads", victim + 1, cluster.leader().await + 1);
    let addresses = [0, 1, 2].map(|distance| cluster.nodes[(victim + distance) % 3].http());
    let mut new_caller = || Caller { client: client_of(addresses), rng: StdRng::seed_from_u64(rng.random()) };
    let (prefix, others) = (format!("keys/{fault:?}/"), client_of(addresses[1..].to_vec()));
    let last = format!("{prefix}last");

    let lease = others.grant_lease(QUEUE_TTL_S, None).await.unwrap().lease;
    let (watcher, mut holder) = (new_caller(), new_caller());
    let mut watch = watcher.client.watch(&KeyRange::prefix(&prefix), None).unwrap();
    watch.started().await.unwrap();
    let mut mirror = client_of(addresses).mirror(&prefix).await.unwrap();
    let callers = KINDS.map(|kind| (kind, new_caller()));
    for (_, caller) in &callers {
        caller.client.get("connect").await.unwrap();
    }
    let (name, value, mut own) = (format!("held/{fault:?}"), Bytes::new(), None);
    let held =
        holder.client.hold_or_resume(name.as_bytes(), &value, HELD_TTL_S, &mut own, std::future::pending());
    let mut held = held.await.unwrap().unwrap();

    let host = hosts.iter().nth(victim).unwrap();
    match fault {
        Fault::Paused => cluster.nodes[victim].signal("STOP"),
        Fault::CutOff => host.cut(),
        Fault::Killed => cluster.nodes[victim].kill(),
    }
    let calls = async {
        let written = join_all(callers.map(|(kind, caller)| caller.repeat(kind, &prefix, lease))).await;
        (written.concat(), Revision::from(others.put(&last, "").await.unwrap().revision))
    };
    let renewal = async {
        let first_end = held.ends_at();
        while held.ends_at() == first_end {
            let lost = or_drop(&mut holder.rng, IMPATIENT_MS, held.lost()).await;
            assert!(lost.is_none(), "the lock is lost: {lost:?}");
        }
    };
    let all = Box::pin(async { tokio::join!(calls, watcher.read_watch(watch, &last), renewal) });
    let ((written, revision), seen, ()) =
        timeout(4 * PATIENCE, all).await.expect("every kind of call succeeds");

    let stored = list(&others, &prefix, revision).await;
    assert_eq!(seen, stored, "the watch delivers each write once, in order");
    let keys: BTreeSet<_> = stored.iter().map(|kv| &kv.key).collect();
    assert!(written.iter().all(|key| keys.contains(key)), "an acknowledged write is missing");
    while mirror.view().revision() < revision {
        timeout(PATIENCE, mirror.changed()).await.expect("the mirror catches up");
    }
    let view = mirror.view();
    let expected: BTreeSet<_> =
        list(&others, &prefix, view.revision()).await.into_iter().map(|kv| kv.key).collect();
    assert!(view.iter().map(|(key, _)| key).eq(&expected), "the mirror differs from the cluster");

    match fault {
        Fault::Paused => cluster.nodes[victim].signal("CONT"),
        Fault::CutOff => host.heal(),
        Fault::Killed => cluster.nodes[victim].start(),
    }
    eventually("the member serves again", async || {
        cluster.nodes[victim].client().put("healed", "").await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_calls_cost_no_failover_and_no_event_and_no_write_applies_twice() {
    let seed = std::env::var("ASPEN_TEST_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    println!("ASPEN_TEST_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let Some(hosts) = Hosts::make(3, "dropped_calls_cost_no_failover") else { return };
    let mut cluster = Cluster::start_on(&hosts, 3, &[]).await;

    let mut faults = [Fault::Paused, Fault::CutOff, Fault::Killed];
    faults.shuffle(&mut rng);
    for fault in faults {
        Box::pin(run_beside(fault, &mut cluster, &hosts, &mut rng)).await;
    }

    println!("phase: the failed members have delivered the writes that they had kept");
    let client = cluster.client();
    let revision = client.put("end", "").await.unwrap().revision.into();
    let twice: Vec<_> =
        list(&client, "keys/", revision).await.into_iter().filter(|kv| kv.version != 1).collect();
    assert_eq!(twice, []);
    eventually("no dropped call has left a waiter or a registration", async || {
        let left = [client.count_prefix("locks/").await, client.count_prefix("registered/").await];
        left.iter().all(|count| matches!(count, Ok(0)))
    })
    .await;
}
