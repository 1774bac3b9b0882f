//! Lists locks and elections. Each is a queue of keys `NAME/LEASE`, so the client finds them by that shape.

use std::collections::BTreeMap;

use aspen_model::{Author, KeyValue, Revision};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use crate::{ClientError, KvClient};

/// The number of locks whose holders are read at once.
const PARALLEL_MAX_COUNT: usize = 16;

/// A lock or an election that is held. [`KvClient::locks`] lists them.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LockQueue {
    /// The name of the lock or election.
    pub name: Bytes,
    /// The oldest key under `NAME/`, with the holder's value. If it has no [`KeyValue::lock_name`], it is an
    /// ordinary key, which may block the lock forever.
    pub holder: KeyValue,
    /// The number of clients that wait for the lock.
    pub waiting: u64,
    /// Who has queued the holder. `None` if that is unknown, as after a compaction of that revision.
    pub author: Option<Author>,
    /// When the holder was queued, in milliseconds since 1970. `None` once that revision is compacted.
    pub queued_at_ms: Option<u64>,
}

/// The number of keys in the queue of each lock. It is public only for `aspen locks`, which chooses the keys
/// that it reads by the user's permissions.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct QueueLengths(BTreeMap<Bytes, u64>);

impl KvClient {
    /// Lists the locks and elections that are held, in the order of their names, as `aspen locks` does. It
    /// finds them by reading all keys that begin with `prefix`, without their values. Each holder is read
    /// afterwards, so the result is not that of one revision.
    ///
    /// # Errors
    /// Those of [`Self::list`].
    pub async fn locks(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<LockQueue>, ClientError> {
        let (lengths, _) =
            self.pages(prefix).keys_only().fold(QueueLengths::default(), QueueLengths::count).await?;
        lengths.read_queues(self).await
    }
}

impl QueueLengths {
    /// Counts `kv`, if it is in the queue of a lock.
    pub fn count(&mut self, kv: KeyValue) {
        if let Some(name) = kv.lock_name() {
            *self.0.entry(Bytes::copy_from_slice(name)).or_default() += 1;
        }
    }

    /// Reads the holder of each lock. A lock that has become free meanwhile is left out.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn read_queues(self, client: &KvClient) -> Result<Vec<LockQueue>, ClientError> {
        let reads = stream::iter(self.0).map(|(name, length)| read_queue(client, name, length));
        let queues: Vec<_> = reads.buffered(PARALLEL_MAX_COUNT).try_collect().await?;
        Ok(queues.into_iter().flatten().collect())
    }
}

async fn read_queue(client: &KvClient, name: Bytes, length: u64) -> Result<Option<LockQueue>, ClientError> {
    let Some(holder) = client.holder(&name).await? else { return Ok(None) };
    let queued = Revision::from(holder.create_revision);
    let author =
        client.revision_authors(queued, queued).await.ok().and_then(|page| page.author(queued).cloned());
    let queued_at_ms = client.revision_times(queued, queued).await?.time_ms(queued);
    let waiting = length - u64::from(holder.lock_name() == Some(&name));
    Ok(Some(LockQueue { name, holder, waiting, author, queued_at_ms }))
}
