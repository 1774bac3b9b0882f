//! Limits the memory used to apply committed entries, by reading them from the log in small batches.
//!
//! openraft 0.10.2 loads a whole committed range into memory before it applies any of it, and loads up to
//! 1,024 further entries meanwhile. That can be gigabytes while a member catches up, or replays its log at
//! startup. So `Placeholders` gives openraft placeholders: entries whose request is replaced by an empty one.
//! [`ApplyFromLog`] reads each real entry again just before it is applied. A short range of small requests,
//! which is the usual case, is read only once.
//!
//! # Invariants
//!
//! - A placeholder keeps its entry's log ID, and a membership entry is never replaced. openraft needs log IDs
//!   and memberships for its replies.
//! - No placeholder reaches the state machine. A Raft that has a `Placeholders` reader must have an
//!   [`ApplyFromLog`] too.
//! - An entry cannot change between the two reads: it is committed, and the log never purges an entry that is
//!   not applied yet.

use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};
use std::pin::pin;

use aspen_store::copies::snapshot::SnapshotData;
use aspen_store::state::{SnapshotBuilder, StateMachine};
use aspen_store::types::{Entry, LogId, Proposal, SnapshotMeta, StoredMembership, TypeConfig, Vote};
use aspen_store::wal::half_open;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt, stream};
use openraft::alias::SnapshotOf;
use openraft::storage::{EntryResponder, RaftLogReader, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};

/// If the requests in a batch of log entries average more than this size, openraft gets placeholders (entries
/// with empty requests) instead, to save memory. At this size, the 1,024 entries that openraft reads ahead
/// take 2 MiB.
const KEPT_AVERAGE_MAX_BYTES: usize = 2 * 1024;

/// Wraps a log reader to save memory. If the entries that openraft is about to apply are large or many, it
/// returns placeholders: the same entries with empty requests. `ApplyFromLog` reads the real entries later.
pub(super) struct Placeholders<R>(pub(super) R);

/// Reads the first entries of a committed range, up to the log's size limit for one read.
async fn read_committed(log: &mut dyn LimitedRead, range: Range<u64>) -> io::Result<Vec<Entry>> {
    let entries = log.read(range.start, range.end).await?;
    match entries.first() {
        Some(first) if first.log_id.index == range.start => Ok(entries),
        _ => Err(io::Error::other(format!("the committed entry {} is missing from the log", range.start))),
    }
}

/// The size in bytes of the request in a log entry, or `None` for a blank or membership entry. It is 0 for a
/// placeholder, an entry whose request was dropped to save memory.
pub(super) fn request_bytes(entry: &Entry) -> Option<usize> {
    match &entry.payload {
        EntryPayload::Normal(Proposal(request)) => Some(request.len()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

impl<R: RaftLogReader<TypeConfig>> RaftLogReader<TypeConfig> for Placeholders<R> {
    /// Streams the entries in `range`, which openraft requests only in order to apply them. The first batch
    /// is returned unchanged if its requests are small. All other requests are replaced by empty
    /// placeholders.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = half_open(&range);
        let reads = stream::try_unfold((&mut self.0, start), move |(log, next)| async move {
            if next >= end {
                return Ok::<_, io::Error>(None);
            }
            let mut entries = read_committed(log, next..end).await?;
            let bytes: usize = entries.iter().filter_map(request_bytes).sum();
            // Replace either all requests of a batch with placeholders, or none. The requests may share one
            // buffer, which a single kept request would keep in memory.
            if next > start || bytes > entries.len() * KEPT_AVERAGE_MAX_BYTES {
                for entry in entries.iter_mut().filter(|entry| request_bytes(entry).is_some()) {
                    entry.payload = EntryPayload::Normal(Proposal(Bytes::new()));
                }
            }
            let next = next + entries.len() as u64;
            Ok(Some((stream::iter(entries.into_iter().map(Ok)), (log, next))))
        });
        reads.try_flatten()
    }

    /// Returns a single entry unchanged. A longer range goes through `entries_stream`, which may replace
    /// requests with empty placeholders.
    ///
    /// openraft calls this method with longer ranges only at startup, to apply entries again and to find
    /// memberships. It then asks for 64 entries at a time, whatever their size, and never for an entry that
    /// the log lacks.
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = half_open(&range);
        if end.saturating_sub(start) <= 1 {
            return self.0.try_get_log_entries(range).await;
        }
        self.entries_stream(range).await.try_collect().await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.0.limited_get_log_entries(start, end).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.0.read_vote().await
    }
}

/// A dyn-compatible log reader whose `read` returns one size-limited batch of entries. It erases the reader's
/// type, so that `ApplyFromLog`, and with it the Raft handle, needs no type parameter for the log.
trait LimitedRead: Send + Sync {
    fn read(&mut self, start: u64, end: u64) -> BoxFuture<'_, io::Result<Vec<Entry>>>;
}

impl<R: RaftLogReader<TypeConfig>> LimitedRead for R {
    fn read(&mut self, start: u64, end: u64) -> BoxFuture<'_, io::Result<Vec<Entry>>> {
        Box::pin(self.limited_get_log_entries(start, end))
    }
}

/// Wraps the state machine for openraft. To save memory, openraft may be given placeholders, which are
/// entries with empty requests. This wrapper reads the real entry from the log just before it is applied.
pub struct ApplyFromLog {
    state: StateMachine,
    log: Box<dyn LimitedRead>,
}

impl ApplyFromLog {
    pub(super) fn new(state: StateMachine, log: impl RaftLogReader<TypeConfig>) -> Self {
        Self { state, log: Box::new(log) }
    }
}

/// Streams the entries in `asked`, which openraft wants applied. Each placeholder (an entry with an empty
/// request) is replaced by the real entry from `log`.
fn replace_placeholders<S>(
    asked: S,
    log: &mut dyn LimitedRead,
) -> impl Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Send
where
    S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
{
    stream::try_unfold((asked, log, Vec::new().into_iter()), |(mut asked, log, mut read)| async move {
        let Some((given, responder)) = asked.try_next().await? else { return Ok(None) };
        let log_id = given.log_id;
        if read.len() == 0 && request_bytes(&given) == Some(0) {
            let remaining_count = 1 + asked.size_hint().0 as u64;
            read = read_committed(log, log_id.index..log_id.index + remaining_count).await?.into_iter();
        }
        let entry = read.next().unwrap_or(given);
        assert_eq!(entry.log_id, log_id, "a committed entry does not change");
        Ok(Some(((entry, responder), (asked, log, read))))
    })
}

impl RaftStateMachine<TypeConfig> for ApplyFromLog {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        self.state.apply(pin!(replace_placeholders(entries, &mut *self.log))).await
    }

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.state.applied_state().await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        self.state.try_create_snapshot_builder(force).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.state.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        self.state.install_snapshot(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotData>>> {
        self.state.get_current_snapshot().await
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use aspen_model::{NodeId, limits};
    use aspen_store::testing::memory_log::MemoryLog;
    use openraft::Membership;
    use openraft::storage::RaftLogStorageExt;
    use openraft::testing::log_id;

    use super::*;

    #[tokio::test]
    async fn placeholders_keep_log_ids_and_memberships_and_few_bytes() {
        for (bytes, count, kept_bytes) in
            [(100, 50, 5_000), (500_000, 40, 0), (2_000, 6_000, limits::APPEND_BATCH_MAX_BYTES)]
        {
            let membership = Membership::new_with_defaults(vec![BTreeSet::from([NodeId(1)])], []);
            let request = EntryPayload::Normal(Proposal(vec![7; bytes].into()));
            let payloads = std::iter::repeat_n(request, count).chain([EntryPayload::Membership(membership)]);
            let entry =
                |(index, payload)| Entry { log_id: log_id::<TypeConfig>(3, NodeId(1), index), payload };
            let entries: Vec<Entry> = (0..).zip(payloads).map(entry).collect();
            let mut log = MemoryLog::new(Default::default());
            log.blocking_append(entries.clone()).await.unwrap();

            let mut reader = Placeholders(log.clone());
            let given: Vec<Entry> =
                reader.entries_stream(0..=count as u64).await.try_collect().await.unwrap();
            assert!(given.iter().map(|entry| entry.log_id).eq(entries.iter().map(|entry| entry.log_id)));
            assert_eq!(given.last(), entries.last());
            let held_bytes: usize = given.iter().filter_map(request_bytes).sum();
            assert!((kept_bytes * 9 / 10..=kept_bytes).contains(&held_bytes), "{held_bytes} bytes");
            let replayed = reader.try_get_log_entries(0..=count as u64).await.unwrap();
            assert!(replayed == given, "the replay at a start gets placeholders too");

            let asked = stream::iter(given.into_iter().map(|entry| Ok((entry, None))));
            let applied = replace_placeholders(asked, &mut log).map_ok(|(entry, _)| entry);
            assert!(applied.try_collect::<Vec<_>>().await.unwrap() == entries);
        }
    }
}
