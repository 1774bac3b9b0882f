//! The Rust client's everyday calls, written with no other crate of Aspen than `aspen-client`.

use std::time::Duration;

use aspen_client::txn::{self, Txn};
use aspen_client::{Bytes, KeyRange, KvClient, Watch, code};

use crate::support::cluster::Cluster;
use crate::support::programs::aspen_at;
use crate::support::{PATIENCE, eventually};

async fn in_time<T>(call: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, Box::pin(call)).await.expect("the call returns")
}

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

#[tokio::test(flavor = "multi_thread")]
async fn listing_of_several_pages_is_complete_and_at_one_revision_or_fails() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, value) = (cluster.client(), vec![7; 200_000]);
    let keys = Vec::from_iter((0..40).map(|number| format!("p/{number:02}")));
    for key in keys.iter().map(String::as_str).chain(["p", "p0"]) {
        client.put(key, &value).await.unwrap();
    }
    assert!(client.range(KeyRange::prefix("p/")).await.unwrap().range.more, "the keys need several pages");
    let listed = client.list("p/").await.unwrap();
    assert_eq!(Vec::from_iter(listed.iter().map(|kv| kv.key.clone())), keys);
    assert!(listed.iter().all(|kv| kv.value == value));
    assert_eq!(client.keys("p/").await.unwrap(), keys);
    assert_eq!(client.pages("p/").keys_only().next().await.unwrap().unwrap()[0].value, "");
    assert_eq!(client.list("none/").await.unwrap(), []);

    println!("phase: each call that does not return at once is cancelled");
    let (mut pages, mut read) = (client.pages("p/"), Vec::new());
    in_time(async {
        loop {
            match futures::FutureExt::now_or_never(pages.next()).map(Result::unwrap) {
                Some(Some(page)) => read.extend(page),
                Some(None) => break,
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    })
    .await;
    assert!(read == listed, "the pages differ from the listing");

    println!("phase: keys change between two pages");
    let mut pages = client.pages("p/");
    let mut read = pages.next().await.unwrap().unwrap();
    let mut overtaken = client.pages("p/");
    overtaken.next().await.unwrap();
    let change = Txn::new().then([txn::delete("p/39"), txn::put("p/38", "new"), txn::put("p/40", "")]);
    let changed = client.txn(change).await.unwrap().revision;
    while let Some(page) = pages.next().await.unwrap() {
        read.extend(page);
    }
    assert!(read == listed, "the pages differ from the earlier state");
    assert_eq!(pages.revision(), Some((changed - 1).into()));

    println!("phase: the listing's revision is compacted");
    client.compact(changed.into()).await.unwrap();
    for _ in 0..2 {
        assert_eq!(overtaken.next().await.map(drop).unwrap_err().code(), code::COMPACTED);
    }
}

/// Returns the events of the watch's next revision, each as `KEY=VALUE`, or as `KEY` for a deletion.
async fn next_events(watch: &mut Watch) -> Vec<String> {
    let events = in_time(watch.next()).await.unwrap().events;
    Vec::from_iter(events.iter().map(|event| match event.value() {
        Some(value) => format!("{}={}", event.key().escape_ascii(), value.escape_ascii()),
        None => event.key().escape_ascii().to_string(),
    }))
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_of_a_prefix_sees_the_next_change_and_can_begin_with_the_present_keys() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let mut of_nothing = client.list_and_watch("p/").await.unwrap();
    client.set_multi([("p/b", "2"), ("p/a", ""), ("q", "")]).await.unwrap();
    assert_eq!(next_events(&mut of_nothing).await, [""; 0]);
    assert_eq!(next_events(&mut of_nothing).await, ["p/b=2", "p/a="]);

    let mut with_present = client.list_and_watch("p/").await.unwrap();
    let mut only_changes = client.watch_prefix("p/").await.unwrap();
    client.txn(Txn::new().then([txn::delete("p/a"), txn::put("p/c", "3")])).await.unwrap();
    assert_eq!(next_events(&mut with_present).await, ["p/a=", "p/b=2"]);
    for watch in [&mut with_present, &mut only_changes] {
        assert_eq!(next_events(watch).await, ["p/a", "p/c=3"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_of_an_election_sees_each_leader_its_new_value_and_a_vacancy() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, follower) = (cluster.client(), cluster.client());
    let (report, mut leaders) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut leader = None;
        while let Ok(next) = follower.holder_after("election", leader.as_ref()).await {
            report.send(next.clone().map(|kv| kv.value)).ok();
            leader = next;
        }
    });
    let mut next_leader = async || in_time(leaders.recv()).await.unwrap();
    let first = client.campaign("election", "a", 600).await.unwrap();
    assert_eq!(next_leader().await.unwrap(), "a");
    first.proclaim("still a").await.unwrap();
    assert_eq!(next_leader().await.unwrap(), "still a");
    first.release().await.unwrap();
    assert_eq!(next_leader().await, None);
    let _second = client.campaign("election", "b", 600).await.unwrap();
    assert_eq!(next_leader().await.unwrap(), "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_are_listed_with_their_holders_their_waiters_and_a_key_that_blocks() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    client.put_with_ttl("app/data/1", "no lock", 600).await.unwrap();
    client.put("app/blocked/setting", "").await.unwrap();
    let _outside = client.lock("other", 600).await.unwrap();
    let held = client.campaign("app/held", "berlin", 600).await.unwrap();
    for name in ["app/held", "app/held", "app/blocked"] {
        let client = client.clone();
        tokio::spawn(async move { client.lock(name, 600).await });
    }
    eventually("the waiters queue", async || client.count_prefix("app/").await.unwrap() == 6).await;

    let locks = tokio::spawn(async move { client.locks("app/").await }).await.unwrap().unwrap();
    let [blocked, taken] = &locks[..] else { panic!("{locks:?}") };
    assert_eq!((&*blocked.name, blocked.holder.lock_name(), blocked.waiting), (&b"app/blocked"[..], None, 1));
    assert_eq!((&*taken.holder.key, taken.waiting), (held.key(), 2));
    assert_eq!((&*taken.name, &*taken.holder.value), (&b"app/held"[..], &b"berlin"[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn of_several_starts_of_a_job_one_gets_the_lock_and_the_command_shares_its_record() {
    const PERIOD: Duration = Duration::from_hours(1);
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    // All starts find the job due, and then wait behind this holder.
    let holder = client.lock("job", 600).await.unwrap();
    let mut starts = tokio::task::JoinSet::new();
    for client in [(); 3].map(|()| client.clone()) {
        starts.spawn(async move { client.lock_if_due("job", PERIOD, 600).await.unwrap().is_some() });
    }
    eventually("all starts queue", async || client.count_prefix("job/").await.unwrap() == 4).await;
    holder.release().await.unwrap();
    assert_eq!(in_time(starts.join_all()).await.into_iter().filter(|is_due| *is_due).count(), 1);
    assert_eq!(client.keys("job/").await.unwrap(), [""; 0]);
    assert_eq!(client.get("job.last-start").await.unwrap().unwrap().version, 1);

    println!("phase: the library and the command skip after each other");
    let command = |name| {
        let words = ["lock", name, "--skip-within", "1h", "--conflict-exit-code", "75", "--", "true"];
        aspen_at(cluster.nodes[0].http()).args(words).output().unwrap().status.code()
    };
    assert_eq!([command("job"), command("other")], [Some(75), Some(0)]);
    assert!(client.lock_if_due("other", PERIOD, 600).await.unwrap().is_none());

    println!("phase: the record is old, is no time, or is in the future");
    client.put("job.last-start", "2020-01-01T00:00:00Z").await.unwrap();
    assert!(client.lock_if_due("job", Duration::MAX, 600).await.unwrap().is_none());
    assert!(client.lock_if_due("job", PERIOD, 600).await.unwrap().is_some());
    assert!(client.lock_if_due("only once", Duration::MAX, 600).await.unwrap().is_some());
    for value in ["soon", "9000-01-01T00:00:00Z"] {
        client.put("job.last-start", value).await.unwrap();
        assert_eq!(client.lock_if_due("job", PERIOD, 600).await.unwrap_err().code(), code::BAD_INPUT);
    }
}
