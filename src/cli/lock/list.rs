//! `aspen locks`. A lock or an election is a queue of keys `NAME/LEASE`, so the command finds them by that
//! shape.

use std::collections::BTreeMap;
use std::ffi::OsString;

use aspen_backup::rows::{At, Reading, Rows};
use aspen_client::{ClientError, KvClient};
use aspen_model::{Author, KeyRange, KeyValue, Revision};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use crate::authors;
use crate::error::{CliError, Exit};
use crate::kv::bytes;
use crate::output::{Encoded, Terminal, readable, time_of};
use crate::read::open_readable;

/// The number of locks whose holders are read at once.
const PARALLEL_MAX_COUNT: usize = 16;

/// Whether `key`, found under a lock's name, is an ordinary data key instead of a lock key. A lock key
/// belongs to a client that holds or awaits the lock, and ends in the ID of its own lease. An ordinary key
/// may block the lock forever, even if it has a lease.
pub(super) fn is_ordinary(key: &KeyValue) -> bool {
    lock_of(key).is_none()
}

/// Returns the name of the lock that `key` holds or awaits.
fn lock_of(key: &KeyValue) -> Option<&[u8]> {
    (key.lease != 0).then(|| key.key.strip_suffix(format!("/{:x}", key.lease).as_bytes()))?
}

struct Queue {
    name: Bytes,
    holder: KeyValue,
    waiting: u64,
    /// Who has queued the holder, and when. Both are unknown once that revision is compacted.
    author: Option<Author>,
    queued_at_ms: Option<u64>,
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
    let mut lengths = BTreeMap::<Bytes, u64>::new();
    while let Some(row) = rows.pop().await? {
        if let Some(name) = lock_of(&row) {
            *lengths.entry(Bytes::copy_from_slice(name)).or_default() += 1;
        }
    }
    let reads = stream::iter(lengths).map(|(name, length)| read_queue(client, name, length));
    let queues: Vec<_> = reads.buffered(PARALLEL_MAX_COUNT).try_collect().await?;
    print(terminal, &Vec::from_iter(queues.into_iter().flatten()))?;
    Ok(Exit::Done)
}

/// Returns `None` if the lock has become free meanwhile.
async fn read_queue(client: &KvClient, name: Bytes, length: u64) -> Result<Option<Queue>, ClientError> {
    let Some(holder) = client.holder(&name).await? else { return Ok(None) };
    let queued = Revision::from(holder.create_revision);
    let author =
        client.revision_authors(queued, queued).await.ok().and_then(|page| page.author(queued).cloned());
    let queued_at_ms = client.revision_times(queued, queued).await?.time_ms(queued);
    let waiting = length - u64::from(lock_of(&holder) == Some(&name));
    Ok(Some(Queue { name, holder, waiting, author, queued_at_ms }))
}

fn print(terminal: &mut Terminal<'_>, queues: &[Queue]) -> Result<(), CliError> {
    if terminal.is_json() {
        let form = |Queue { name, holder, waiting, author, queued_at_ms }: &Queue| {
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
    let row = |Queue { name, holder, waiting, author, queued_at_ms }: &Queue| {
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
