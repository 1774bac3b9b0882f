//! Answers clients' queries for past changes, and for the times and authors of revisions. Every answer
//! is linearizable, and comes from this node's state.

use std::sync::Arc;

use aspen_model::clock::whole_second_ms;
use aspen_model::json::{
    DuReplyForm, HistoryQuery, KeyName, RevisionAtForm, RevisionAuthorsForm, RevisionTimesForm,
};
use aspen_model::{ClusterVersion, KvError, ReplyShare, Revision};
use aspen_store::mvcc::error::StateError;
use aspen_store::mvcc::listing::sizes::SizeScan;
use aspen_store::mvcc::times::NoRevision;
use aspen_store::state::{AUTHORS_PAGE_MAX_BYTES, HistoryPage};
use tokio::time::Instant;

use super::reply_memory::ReplyMemory;
use crate::routing::replicated_state::ReplicatedState;
use crate::{deadline, millis, unreadable, upgrade};

/// Maximum number of spans in one reply about revision times. A span is the range of revisions written in one
/// second, so this covers almost three hours of constant writes.
const SPANS_MAX_COUNT: usize = 10_000;

/// The memory that is reserved for the JSON of one span: a second with its first and last revision.
const SPAN_BYTES: usize = 80;

/// How far in the future a requested time may be, to allow for a client whose clock is ahead. A time further
/// in the future is treated as a mistake, such as a wrong time zone.
const CLIENT_AHEAD_MAX_MS: u64 = 5_000;

/// Answers clients' queries about the history from this node's state: past changes, the times of revisions,
/// and the sizes of keys.
#[derive(Clone)]
pub struct RevisionHistory {
    pub(crate) state: Arc<ReplicatedState>,
    pub(crate) replies: Arc<ReplyMemory>,
}

impl RevisionHistory {
    /// The cluster's time at the start of the call, in milliseconds since 1970. A node that has just started
    /// first waits briefly to learn the other voters' clocks, because its own clock may be wrong.
    ///
    /// # Errors
    /// On a node that has just started, the errors of a linearizable read.
    pub async fn now_ms(&self) -> Result<u64, KvError> {
        let replica = &self.state.replica;
        let began = Instant::now();
        if replica.reports.is_time_known() {
            return Ok(replica.reader.clock().now_ms());
        }
        self.state.catch_up().await?;
        replica.reports.await_time().await;
        Ok(replica.reader.clock().now_ms().saturating_sub(millis(began.elapsed())))
    }

    /// Rounds the time `at_ms` down to a whole second, and returns the revision that was current then.
    ///
    /// # Errors
    /// [`KvError::ClusterVersion`] below cluster version 4, and the errors of a linearizable read.
    pub async fn revision_at(&self, at_ms: u64) -> Result<Result<RevisionAtForm, NoRevision>, KvError> {
        let replica = &self.state.replica;
        let now_ms = self.now_ms().await?;
        let time_ms = whole_second_ms(at_ms);
        self.state.catch_up().await?;
        upgrade::await_first_version(replica).await;
        if replica.cluster_version()? < ClusterVersion::FOURTH {
            return Err(replica.lacks_version(ClusterVersion::FOURTH));
        }
        if time_ms.saturating_sub(now_ms) > CLIENT_AHEAD_MAX_MS {
            return Ok(Err(NoRevision::Future { now_ms }));
        }
        let found = self.in_time(replica.reader.revision_at(time_ms)).await?;
        Ok(found.map(|Revision(revision)| RevisionAtForm { revision, time_ms }))
    }

    /// Returns when the revisions between `from` and `to` were written, grouped by second. The reply holds at
    /// most `SPANS_MAX_COUNT` groups, and comes with its memory reservation.
    ///
    /// # Errors
    ///
    /// `RepliesFull` if memory stays short, and the errors of a linearizable read.
    pub async fn times(
        &self,
        from: Revision,
        to: Revision,
    ) -> Result<(RevisionTimesForm, ReplyShare), KvError> {
        let now_ms = self.now_ms().await?;
        self.state.catch_up().await?;
        let reserved = self.replies.large.reserve(SPANS_MAX_COUNT * SPAN_BYTES).await?;
        let read = self.state.replica.reader.time_spans(from, to, SPANS_MAX_COUNT);
        let (Revision(revision), spans) = self.in_time(read).await?;
        let more = spans.last().is_some_and(|span| span.last < to.0.min(revision));
        let share = reserved.into_share(spans.len() * SPAN_BYTES);
        Ok((RevisionTimesForm { spans, more, revision, now_ms }, share))
    }

    /// Returns one page of the authors of the revisions from `from` to `to`, and the reservation of its
    /// memory.
    ///
    /// # Errors
    /// [`KvError::ClusterVersion`] below cluster version 6, `RepliesFull` if memory stays short, and the
    /// errors of a linearizable read.
    pub async fn authors(
        &self,
        from: Revision,
        to: Revision,
    ) -> Result<(RevisionAuthorsForm, ReplyShare), KvError> {
        let replica = &self.state.replica;
        self.state.catch_up().await?;
        upgrade::await_first_version(replica).await;
        replica.ensure_version(ClusterVersion::SIXTH)?;
        let reserved = self.replies.large.reserve(AUTHORS_PAGE_MAX_BYTES).await?;
        let (page, bytes) = self.in_time(replica.reader.authors(from, to)).await?;
        Ok((page, reserved.into_share(bytes)))
    }

    /// Returns one page of changes, and the reservation of its memory.
    ///
    /// # Errors
    ///
    /// [`KvError::Compacted`], `RepliesFull` if memory stays short, and the errors of a linearizable read.
    pub async fn history(&self, query: HistoryQuery) -> Result<(HistoryPage, ReplyShare), KvError> {
        self.state.catch_up().await?;
        let reserved = self.replies.large.reserve(HistoryPage::MAX_BYTES).await?;
        let page = self.in_time(self.state.replica.reader.history(query)).await??;
        let share = reserved.into_share(page.bytes);
        Ok((page, share))
    }

    /// Measures the sizes of the keys under `prefix` and of their history. The scan stops at `until`, even if
    /// it is incomplete. The sizes include all writes made before the call, but the scan may see several
    /// revisions as it proceeds.
    ///
    /// # Errors
    /// The errors of a linearizable read.
    pub async fn sizes(&self, prefix: &KeyName, until: Instant) -> Result<DuReplyForm, KvError> {
        self.state.catch_up().await?;
        let mut scan = SizeScan::new(prefix);
        loop {
            scan = self.in_time(Box::pin(self.state.replica.reader.measure_sizes(scan))).await?;
            if scan.is_done() || Instant::now() >= until {
                return Ok(scan.finish());
            }
        }
    }

    async fn in_time<T>(&self, read: impl Future<Output = Result<T, StateError>>) -> Result<T, KvError> {
        self.state.replica.read_in_time(deadline(), read).await?.map_err(unreadable)
    }
}
