//! The recipes of docs/client.md: a lock, an election and a watch.
//!
//! ```text
//! aspen-node &
//! cargo run --example recipes -- http://127.0.0.1:4600
//! ```

#![allow(clippy::print_stdout, reason = "it is the example's output")]

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::Context;
use aspen_client::{Address, ClientError, KvClient};
use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{Compare, EventType, KeyRange, PutRequest, Revision, TxnRequest, next_key};
use bytes::Bytes;

/// Seconds after which a process that has died loses its lock or its leadership.
const TTL_S: u64 = 10;

/// Runs `work` under a lock, and cancels it if the lock is lost. `work` gets a comparison that is true only
/// while the lock is held.
pub async fn with_lock<T>(
    client: &KvClient,
    name: &'static str,
    work: impl AsyncFnOnce(Compare) -> T,
) -> Result<T, ClientError> {
    let mut lock = client.hold(name, "", TTL_S).await?;
    let created = TargetUnion::CreateRevision(lock.created.into());
    let fence = Compare::new(lock.key.clone(), CompareResult::Equal, created);
    let result = tokio::select! {
        result = work(fence) => result,
        reason = lock.lost() => return Err(reason),
    };
    lock.release().await?;
    Ok(result)
}

/// Writes only if the lock is still held, and returns whether it was.
pub async fn put_fenced(client: &KvClient, fence: Compare, put: PutRequest) -> Result<bool, ClientError> {
    let txn = TxnRequest { compare: vec![fence], success: vec![put.into()], failure: vec![] };
    Ok(client.txn(txn).await?.succeeded())
}

/// Runs `lead` whenever this process is the leader, and resigns when `lead` returns.
pub async fn campaign(
    client: &KvClient,
    election: &'static str,
    own_address: &'static str,
    mut lead: impl AsyncFnMut(),
) -> Result<(), ClientError> {
    loop {
        let mut leadership = client.hold(election, own_address, TTL_S).await?;
        tokio::select! {
            () = lead() => return leadership.release().await,
            _ = leadership.lost() => {} // `lead` is cancelled. Campaign again.
        }
    }
}

/// Returns the leader's address. The candidate with the oldest key leads.
pub async fn leader(client: &KvClient, election: &str) -> Result<Option<Bytes>, ClientError> {
    let candidates = client.range(KeyRange::prefix(format!("{election}/"))).await?.range.kvs;
    Ok(candidates.into_iter().min_by_key(|kv| kv.create_revision).map(|kv| kv.value))
}

/// Keeps a copy of all keys with a prefix, and calls `on_change` with each version of it.
pub async fn mirror(
    client: &KvClient,
    prefix: &'static str,
    mut on_change: impl FnMut(&BTreeMap<Bytes, Bytes>),
) -> Result<Infallible, ClientError> {
    loop {
        let Err(error) = follow(client, prefix, &mut on_change).await;
        // After an outage, or if a compaction has removed changes, list the keys again.
        if !error.is_outage() && error.code() != "compacted" {
            return Err(error);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Lists the keys, and applies their changes until the first error.
async fn follow(
    client: &KvClient,
    prefix: &'static str,
    mut on_change: impl FnMut(&BTreeMap<Bytes, Bytes>),
) -> Result<Infallible, ClientError> {
    let (mut keys, revision) = list(client, prefix).await?;
    let mut watch = client.watch(&KeyRange::prefix(prefix), Some(revision.next()))?;
    loop {
        on_change(&keys);
        for event in watch.next().await?.events {
            let (kind, kv) = (event.r#type(), event.kv.unwrap_or_default());
            match kind {
                EventType::Put => keys.insert(kv.key, kv.value),
                EventType::Delete => keys.remove(&kv.key),
            };
        }
    }
}

/// Reads all keys with a prefix, page by page, at one revision.
async fn list(
    client: &KvClient,
    prefix: &'static str,
) -> Result<(BTreeMap<Bytes, Bytes>, Revision), ClientError> {
    let mut rest = KeyRange::prefix(prefix);
    let mut page = client.range(rest.clone()).await?;
    let (mut keys, revision) = (BTreeMap::new(), page.revision);
    loop {
        keys.extend(page.range.kvs.into_iter().map(|kv| (kv.key, kv.value)));
        match keys.last_key_value() {
            Some((last, _)) if page.range.more => rest.key = next_key(last),
            _ => return Ok((keys, revision)),
        }
        page = client.read_at(rest.clone().into(), revision).await?;
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let address: Address = std::env::args().nth(1).context("usage: recipes ADDRESS")?.parse()?;
    let client = KvClient::builder().address(address).build()?;

    let put = PutRequest::new("config/colour", "blue");
    let write = async |fence| put_fenced(&client, fence, put).await;
    println!("written under the lock: {}", with_lock(&client, "locks/config", write).await??);

    let lead = async || println!("leader: {:?}", leader(&client, "scheduler").await);
    campaign(&client, "scheduler", "10.0.0.1:8080", lead).await?;

    println!("watching config/ until Ctrl-C");
    match mirror(&client, "config/", |keys| println!("{keys:?}")).await? {}
}
