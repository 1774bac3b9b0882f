//! Lists past changes, and translates between revisions and times.
//!
//! # Invariants
//! Each call reads a bounded number of rows and bytes. A listing never skips a change: if changes that it has
//! not reached yet are compacted, it fails.

use std::ops::Bound;

use aspen_model::json::{HistoryPosition, HistoryQuery, TimeSpan};
use aspen_model::{Author, ClusterVersion, KeyValue, KvError, Revision, limits};
use bytes::Bytes;

use super::store::ReadPriority;
use super::{StateReader, author_listing};
use crate::mvcc::encoding::{ChangeHeader, ChangeId};
use crate::mvcc::error::StateError;
use crate::mvcc::head::Revisions;
use crate::mvcc::table::Table;
use crate::mvcc::tables::Tables;
use crate::mvcc::times::{NoRevision, Times};
use crate::mvcc::value::open_change;
use crate::mvcc::{admissions, authors, read};

/// The most changes that are scanned for one page of history, including changes outside the requested key
/// range. Scanning that many takes some tens of milliseconds.
const VISITED_MAX_COUNT: usize = 50_000;

/// The most bytes of changes that are scanned for one page of history. Bytes are limited too, because each
/// scanned change has its checksum verified.
const VISITED_MAX_BYTES: usize = 16 * 1024 * 1024;

/// The most changes that one page of history returns. The number is limited because each returned change
/// needs a lookup of its timestamp and its author.
const LISTED_MAX_COUNT: u64 = 1_000;

/// A page of history ends once the keys and values that it returns reach this many bytes.
const LISTED_MAX_BYTES: usize = 1024 * 1024;

/// One page of the past changes to a range of keys, the oldest first.
#[derive(Debug)]
pub struct HistoryPage {
    pub revision: Revision,
    pub compacted: Revision,
    pub changes: Vec<PastChange>,
    /// Whether the cluster's version records authors.
    pub records_authors: bool,
    /// Where the next page begins: the first change that was not scanned. It is `None` on the last page.
    pub next: Option<HistoryPosition>,
    /// The bytes of memory that the changes take.
    pub bytes: usize,
}

/// One change of a key.
#[derive(Debug)]
pub struct PastChange {
    /// The key after the change. It has version 0 if the change deleted the key.
    pub kv: KeyValue,
    /// The change's time in milliseconds since 1970, if that is known.
    pub time_ms: Option<u64>,
    /// Who made the change, if that is known.
    pub author: Option<Author>,
}

impl HistoryPage {
    /// The most memory that a page takes.
    pub const MAX_BYTES: usize = LISTED_MAX_BYTES + limits::ENTRY_MAX_BYTES + limits::KV_OVERHEAD_BYTES;
}

impl StateReader {
    /// Reads one page of the past changes that `query` selects. The caller must set a timeout.
    ///
    /// # Errors
    ///
    /// If the state cannot be read. The inner error is [`KvError::Compacted`], if the requested revisions are
    /// compacted.
    pub async fn history(&self, query: HistoryQuery) -> Result<Result<HistoryPage, KvError>, StateError> {
        self.state.read_on_pool(ReadPriority::Last, move |tables, _| page(tables, &query)).await
    }

    /// Returns the store's current revision, and the times of the revisions from `from` to `to`. Each
    /// `TimeSpan` covers consecutive revisions that were written in the same second. Only the first
    /// `max_count` spans are returned. The caller must set a timeout.
    ///
    /// # Errors
    ///
    /// If the state cannot be read.
    pub async fn time_spans(
        &self,
        from: Revision,
        to: Revision,
        max_count: usize,
    ) -> Result<(Revision, Vec<TimeSpan>), StateError> {
        let spans = self.state.read_on_pool(ReadPriority::Last, move |tables, _| {
            let times = Times::of(tables)?;
            Ok((times.revisions.current, times.spans(from, to, max_count)?))
        });
        spans.await
    }

    /// Returns the last revision that was written before the second that starts at `at_ms`, in milliseconds
    /// since 1970. The caller must set a timeout.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn revision_at(&self, at_ms: u64) -> Result<Result<Revision, NoRevision>, StateError> {
        let now_ms = self.clock().now_ms();
        self.state
            .read_on_pool(ReadPriority::Last, move |tables, _| Times::of(tables)?.revision_at(at_ms, now_ms))
            .await
    }
}

fn page(tables: &Tables, query: &HistoryQuery) -> Result<Result<HistoryPage, KvError>, StateError> {
    let times = Times::of(tables)?;
    let Revisions { current, compacted } = times.revisions;
    let (revision, sub) = query.from.map_or((compacted, 0), |from| (Revision(from.revision), from.index));
    let requested = revision.min(query.to);
    if requested < compacted {
        return Ok(Err(KvError::Compacted { requested, compacted }));
    }
    let records_authors = admissions::cluster_version(tables)? >= ClusterVersion::SIXTH;
    let mut page = HistoryPage {
        revision: current,
        compacted,
        changes: Vec::new(),
        records_authors,
        next: None,
        bytes: 0,
    };
    let mut span = authors::first_from(tables, revision)?;
    let first = ChangeId { revision, sub }.to_key();
    let mut visited_bytes = 0;
    for (visited, row) in
        tables.rows(Table::Changes, (Bound::Included(&first[..]), Bound::Unbounded))?.enumerate()
    {
        let (row, sealed) = row?;
        let ChangeId { revision, sub } = ChangeId::from_key(&row)?;
        if revision > query.to {
            break;
        }
        let is_full =
            page.changes.len() as u64 >= query.limit.min(LISTED_MAX_COUNT) || page.bytes >= LISTED_MAX_BYTES;
        if is_full || visited >= VISITED_MAX_COUNT || visited_bytes >= VISITED_MAX_BYTES {
            page.next = Some(HistoryPosition { revision: revision.0, index: sub });
            break;
        }
        visited_bytes += sealed.len();
        let (ChangeHeader { key, live, .. }, value) = open_change(&row, &sealed)?;
        if !query.range.contains(key) {
            continue;
        }
        let kv = match live {
            Some(live) if query.keys_only => read::key_value(key, live, Bytes::new()),
            Some(live) => read::key_value(key, live, value.to_bytes(&sealed)?),
            None => KeyValue { key: sealed.part(key), mod_revision: revision.into(), ..KeyValue::default() },
        };
        if span.as_ref().is_some_and(|span| span.last < revision.0) {
            span = authors::first_from(tables, revision)?;
        }
        let author = span.as_ref().filter(|span| span.first <= revision.0).map(|span| span.author.clone());
        page.bytes += read::cost(&kv) + author.as_ref().map_or(0, author_listing::cost);
        page.changes.push(PastChange { kv, time_ms: times.time_ms(revision)?, author });
    }
    Ok(Ok(page))
}
