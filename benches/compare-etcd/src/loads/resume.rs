//! Watches of quiet keys that resume far back in the history, as all watches do after a restart.

use std::collections::HashSet;

use anyhow::{Context, ensure};
use etcd_client::{Client, WatchOptions, WatchRequestSender, WatchResponseStream};
use futures_util::future::try_join_all;
use site_programs::values::Values;

use super::workers;
use crate::drive::{Timed, Until, drive};

pub const RESUMED_WATCHES: u64 = 5_000;

/// Changes that the watches have missed. The last of them are one for each watched key.
const MISSED_CHANGES: u64 = 20_000;

/// Streams that the watches share, as those of one Go client do. They are dealt out to all nodes.
const STREAMS: usize = 12;

/// Puts in flight while the history is written, which keeps that short.
const WRITERS: usize = 256;

/// Both directions of an open stream.
pub type Stream = (WatchRequestSender, WatchResponseStream);

/// Makes the changes that the watches miss, and returns the revision of the first.
pub async fn write_history(clients: &[Client], values: &Values) -> anyhow::Result<i64> {
    let before = clients[0].kv_client().get(key(0), None).await?;
    let writers = workers(clients, WRITERS);
    drive(writers, Until::Count(MISSED_CHANGES), async |client, number| {
        let watched = number.checked_sub(MISSED_CHANGES - RESUMED_WATCHES);
        let key = watched.map_or_else(|| format!("busy/{number:010}"), key);
        client.put(key, values.get(usize::try_from(number)?), None).await?;
        Ok(())
    })
    .await?;
    Ok(before.header().context("a reply has no header")?.revision() + 1)
}

/// The one operation lasts until each watch has its event. The streams are left in `streams`, so that closing
/// them is no part of the cost.
pub async fn run(clients: &[Client], start: i64, streams: &mut Vec<Stream>) -> anyhow::Result<Timed> {
    drive([streams], Until::Count(1), async |streams, _| {
        let resumed = clients.iter().cycle().zip(0..STREAMS as u64).map(|(client, first)| {
            resume(client, start, (first..RESUMED_WATCHES).step_by(STREAMS).map(key).collect())
        });
        **streams = try_join_all(resumed).await?;
        Ok(())
    })
    .await
}

/// Watches the keys on one stream, until each has had one event.
async fn resume(client: &Client, start: i64, keys: Vec<String>) -> anyhow::Result<Stream> {
    let options = || Some(WatchOptions::new().with_start_revision(start));
    let (mut requests, mut replies) = client.watch_client().watch(keys[0].as_str(), options()).await?.split();
    let send = async {
        for key in &keys[1..] {
            requests.watch(key.as_str(), options()).await?;
        }
        anyhow::Ok(())
    };
    let receive = async {
        let mut waiting: HashSet<&[u8]> = keys.iter().map(String::as_bytes).collect();
        while !waiting.is_empty() {
            let reply = replies.message().await?.context("a watch ended")?;
            ensure!(!reply.canceled(), "a watch was canceled: {}", reply.cancel_reason());
            for event in reply.events() {
                let key = event.kv().context("an event has no key")?.key();
                ensure!(waiting.remove(key), "{} has an event too many", key.escape_ascii());
            }
        }
        Ok(())
    };
    tokio::try_join!(send, receive)?;
    Ok((requests, replies))
}

fn key(number: u64) -> String {
    format!("quiet/{number:010}")
}
