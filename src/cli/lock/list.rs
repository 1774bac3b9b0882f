//! `aspen locks`, which lists the locks and elections that are held.

use std::ffi::OsString;

use aspen_backup::rows::{At, Reading, Rows};
use aspen_client::{KvClient, LockQueue, QueueLengths};
use aspen_model::{KeyRange, KeyValue};
use serde_json::json;

use crate::authors;
use crate::error::{CliError, Exit};
use crate::kv::bytes;
use crate::output::{Encoded, Terminal, readable, time_of};
use crate::read::open_readable;

/// Whether `key`, found under a lock's name, is an ordinary data key instead of a lock key. A lock key
/// belongs to a client that holds or awaits the lock, and ends in the ID of its own lease. An ordinary key
/// may block the lock forever, even if it has a lease.
pub(super) fn is_ordinary(key: &KeyValue) -> bool {
    key.lock_name().is_none()
}

pub(crate) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    prefix: Option<OsString>,
) -> Result<Exit, CliError> {
    let reading = Reading { keys_only: true, ..At::EachPage.into() };
    let mut rows = match prefix {
        Some(prefix) => Rows::of_cluster(client, KeyRange::prefix(bytes(prefix)).into(), reading).await?,
        None => open_readable(client, terminal, KeyRange::all(), reading).await?,
    };
    let mut lengths = QueueLengths::default();
    while let Some(row) = rows.pop().await? {
        lengths.count(row);
    }
    print(terminal, &lengths.read_queues(client).await?)?;
    Ok(Exit::Done)
}

fn print(terminal: &mut Terminal<'_>, queues: &[LockQueue]) -> Result<(), CliError> {
    if terminal.is_json() {
        let form = |LockQueue { name, holder, waiting, author, queued_at_ms, .. }: &LockQueue| {
            Encoded::new(|encoding| {
                // The value of an ordinary key is data, and may be a secret.
                let value =
                    (!is_ordinary(holder)).then(|| encoding.encode(&holder.value, &"holder")).transpose()?;
                let (name, key) = (encoding.encode(name, &"name")?, encoding.encode(&holder.key, &"key")?);
                Ok(json!({
                    "name": name, "holder": value, "key": key, "author": author, "queued_at_ms": queued_at_ms, "waiting": waiting,
                }))
            })
        };
        return terminal.json(&queues.iter().map(form).collect::<Result<Vec<_>, _>>()?);
    }
    if queues.is_empty() {
        terminal.note("no lock is held");
        return Ok(());
    }
    let row = |LockQueue { name, holder, waiting, author, queued_at_ms, .. }: &LockQueue| {
        let value = match &holder.value[..] {
            _ if is_ordinary(holder) => format!("blocked by the key {}", readable(&holder.key)),
            [] => "-".to_owned(),
            value => terminal.listed(value),
        };
        let since = queued_at_ms.map_or_else(|| "-".to_owned(), time_of);
        let lease = if holder.lease == 0 { "-".to_owned() } else { format!("{:x}", holder.lease) };
        vec![readable(name), value, authors::shown(author.as_ref()), since, lease, waiting.to_string()]
    };
    let rows = Vec::from_iter(queues.iter().map(row));
    terminal.table(&["NAME", "HOLDER", "BY", "QUEUED AT", "LEASE", "WAITING"], rows)
}
