//! Many watchers of one key.

use anyhow::{Context, ensure};
use etcd_client::{Client, WatchOptions, WatchStream};

use super::MESSAGE_MAX_BYTES;
use crate::drive::{STALL_TIMEOUT, Timed, Until, drive};
use crate::store::Nodes;

pub const WATCHERS: usize = 1_000;

/// Connections that the watchers share, dealt out to all nodes. Each watcher is a stream.
const CONNECTIONS: usize = 12;

const WATCHED: &str = "compare/watched";

/// Opens the watches.
pub async fn open(nodes: &Nodes) -> anyhow::Result<Vec<WatchStream>> {
    let mut clients = Vec::new();
    for endpoint in nodes.endpoints.iter().cycle().take(CONNECTIONS) {
        clients.push(nodes.accounts.program.connect(endpoint).await?);
    }
    let mut streams = Vec::new();
    for client in clients.iter().cycle().take(WATCHERS) {
        streams.push(watch(client, WATCHED, WatchOptions::new()).await?);
    }
    Ok(streams)
}

/// An operation lasts from a put until the last watcher has its event.
pub async fn events(writer: &Client, streams: &mut [WatchStream], count: u64) -> anyhow::Result<Timed> {
    drive([(writer.kv_client(), streams)], Until::Count(count), async |(writer, streams), number| {
        writer.put(WATCHED, number.to_string(), None).await?;
        for stream in streams.iter_mut() {
            let events = stream.message().await?.context("a watch ended")?.events().len();
            ensure!(events == 1, "a watcher got {events} events for one put");
        }
        Ok(())
    })
    .await
}

/// Opens a watch, and waits until the node has created it.
pub(super) async fn watch(client: &Client, key: &str, options: WatchOptions) -> anyhow::Result<WatchStream> {
    let created = async {
        let mut client = client.watch_client().max_decoding_message_size(MESSAGE_MAX_BYTES);
        let mut stream = client.watch(key, Some(options)).await?;
        let reply = stream.message().await?.context("a watch ended")?;
        ensure!(reply.created() && !reply.canceled(), "a watch was refused: {}", reply.cancel_reason());
        Ok(stream)
    };
    tokio::time::timeout(STALL_TIMEOUT, created).await.context("a watch was not created in time")?
}
