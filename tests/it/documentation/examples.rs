//! The examples of the client library, run against a node.

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use aspen_client::KvClient;
use aspen_model::{KeyRange, PutRequest, Revision, limits};
use tempfile::TempDir;
use tokio::sync::{Notify, mpsc};

use crate::support::cluster::client_of;
use crate::support::eventually;
use crate::support::node::{Node, free_tcp_port, free_udp_port};

#[allow(dead_code, reason = "its `main` is for `cargo run --example`")]
#[path = "../../../examples/client.rs"]
mod client;

#[allow(dead_code, reason = "it names a fixed port, so it is only compiled")]
#[path = "../../../examples/hello.rs"]
mod hello;

#[allow(dead_code, reason = "its `main` is for `cargo run --example`")]
#[path = "../../../examples/recipes.rs"]
mod recipes;

/// Time after which a recipe counts as hanging.
const RECIPE_TIMEOUT: Duration = Duration::from_secs(60);

fn start_node() -> (TempDir, Node, KvClient) {
    let dir = tempfile::tempdir().expect("there is a temporary directory");
    let mut node = Node::new(1, dir.path(), &[]).at_http_addr(free_tcp_port()).at_iroh_addr(free_udp_port());
    node.start_serving();
    let client = client_of([node.http()]);
    (dir, node, client)
}

async fn in_time<T>(recipe: impl Future<Output = T>) -> T {
    tokio::time::timeout(RECIPE_TIMEOUT, recipe).await.expect("the recipe finishes")
}

async fn count_keys(client: &KvClient, prefix: &'static str) -> usize {
    client.range(KeyRange::prefix(prefix)).await.expect("the node serves").range.kvs.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn example_over_http_says_what_it_did() {
    let (_dir, _node, client) = start_node();
    let said = client::run(&client).await.unwrap();
    let expected = [
        "visitors/name is front door",
        "3 visitors, in 3 writes",
        "2500 keys begin with visitor/",
        "2502 keys are deleted",
    ];
    assert_eq!(said, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_recipe_writes_only_while_the_lock_is_held() {
    let (_dir, _node, client) = start_node();
    let put = async |fence, value| recipes::put_fenced(&client, fence, PutRequest::new("key", value)).await;

    let locked = recipes::with_lock(&client, "lock", async |fence| {
        assert!(put(fence.clone(), "held").await.unwrap());
        fence
    });
    let fence = in_time(Box::pin(locked)).await.unwrap();

    assert!(!put(fence, "released").await.unwrap());
    assert_eq!(client.get("key").await.unwrap().unwrap().value, "held");
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_recipe_cancels_its_work_when_the_lock_is_lost() {
    let (_dir, _node, client) = start_node();
    let locked = recipes::with_lock(&client, "lock", async |_| {
        client.delete_prefix("lock/").await.unwrap();
        pending::<()>().await;
    });
    let error = in_time(Box::pin(locked)).await.unwrap_err();
    assert!(matches!(error, aspen_client::ClientError::OutOfQueue { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn election_recipe_passes_the_leadership_on_and_campaigns_again() {
    let (_dir, _node, client) = start_node();
    let leader = async || recipes::leader(&client, "election").await.unwrap();
    let (first_leads, first_terms) = (Notify::new(), Cell::new(0));

    let first = recipes::campaign(&client, "election", "first", async || {
        first_terms.set(first_terms.get() + 1);
        if first_terms.get() == 1 {
            first_leads.notify_one();
            eventually("both are candidates", async || count_keys(&client, "election/").await == 2).await;
            assert_eq!(leader().await.unwrap(), "first");
            let candidates = client.range(KeyRange::prefix("election/")).await.unwrap().range.kvs;
            let own = candidates.into_iter().find(|kv| kv.value == "first").unwrap();
            client.delete(own.key).await.unwrap();
            pending::<()>().await;
        }
    });
    let second = async {
        first_leads.notified().await;
        let lead = async || assert_eq!(leader().await.unwrap(), "second");
        Box::pin(recipes::campaign(&client, "election", "second", lead)).await
    };
    in_time(futures::future::try_join(Box::pin(first), second)).await.unwrap();

    assert_eq!(first_terms.get(), 2);
    assert_eq!(leader().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_recipe_lists_all_pages_survives_a_compaction_and_follows_changes() {
    let (_dir, _node, client) = start_node();
    let count = limits::RANGE_MAX_KEYS + 1;
    let keys: Vec<_> = (0..count).map(|number| (format!("app/{number}"), "")).collect();
    for batch in keys.chunks(128) {
        client.set_multi(batch.iter().cloned()).await.unwrap();
    }

    // The watch opens after the first call, so it misses these writes.
    let mut missed = Some(async {
        client.put("app/a", "").await.unwrap();
        let reply = client.put("app/b", "").await.unwrap();
        client.compact(Revision::from(reply.revision)).await.unwrap();
    });
    let (sender, mut sizes) = mpsc::unbounded_channel();
    let mirror = recipes::mirror(&client, "app/", |keys| {
        if let Some(writes) = missed.take() {
            tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(writes));
        }
        sender.send(keys.len()).unwrap();
    });
    let changes = async {
        assert_eq!(sizes.recv().await, Some(count));
        assert_eq!(sizes.recv().await, Some(count + 2));
        client.put("app/c", "").await.unwrap();
        assert_eq!(sizes.recv().await, Some(count + 3));
        client.delete_prefix("app/").await.unwrap();
        assert_eq!(sizes.recv().await, Some(0));
    };
    tokio::select! {
        Err(error) = Box::pin(mirror) => panic!("{error}"),
        () = in_time(Box::pin(changes)) => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_recipe_and_a_waiter_go_on_after_an_outage() {
    let (_dir, mut node, client) = start_node();
    client.put("lock/other", "").await.unwrap();
    let (sender, mut sizes) = mpsc::unbounded_channel();
    let mirror = recipes::mirror(&client, "app/", |keys| sender.send(keys.len()).unwrap());
    let waiter = async {
        client.hold("lock", "", 3).await.unwrap();
        client.put("app/a", "").await.unwrap();
    };
    let outage = async {
        eventually("the waiter queues", async || count_keys(&client, "lock/").await == 2).await;
        node.kill();
        // Each call that was in flight has given up when two more have done so in turn.
        for _ in 0..2 {
            client.get("a").await.unwrap_err();
        }
        node.start_serving();
        client.delete("lock/other").await.unwrap();
        while sizes.recv().await != Some(1) {}
    };
    tokio::select! {
        Err(error) = Box::pin(mirror) => panic!("{error}"),
        _ = in_time(Box::pin(async { tokio::join!(waiter, outage) })) => {}
    }
}
