//! Reads selected keys in ascending order. The source can be the cluster at its current or a past revision, a
//! backup, a backup chain, an etcd snapshot or an export.
//!
//! # Invariants
//!
//! - Only one page from the cluster, or one chunk of a backup, is in memory at a time.
//! - The end of a backup's rows is reported only once the entire file is verified.

use std::collections::VecDeque;

use aspen_client::KvClient;
use aspen_model::{ClusterId, KeyRange, KeyValue, RangeRequest, Revision, next_key, signed};
use aspen_store::copies::backup::{BackupRow, Decoded, rows_of};
use bytes::Bytes;
use indicatif::ProgressBar;

use crate::error::Error;
use crate::reader::BackupReader;
use crate::selection::Selection;
use crate::source::Source;
use crate::spool::{Spool, Spooled};

/// Maximum number of keys that one range request fetches from the cluster. The node also limits the size of
/// each response in bytes.
const PAGE_MAX_KEYS: u64 = 1_000;

/// The revision at which the cluster is read.
#[derive(Clone, Copy, Debug, Default)]
pub enum At {
    /// All pages are read at the revision that was the newest when the first page was read.
    #[default]
    FirstPage,
    /// Each page is read at the revision that is the newest at that moment, so a compaction cannot make the
    /// read fail.
    EachPage,
    Revision(Revision),
}

/// Options for reading keys from the cluster, such as the revision to read at and whether to leave out
/// values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    pub at: At,
    pub is_stale: bool,
    pub keys_only: bool,
    /// How many keys the caller expects to need, which limits the size of the pages. Any keys beyond that
    /// number are read one at a time.
    pub needed: Option<u64>,
}

impl From<At> for Reading {
    fn from(at: At) -> Self {
        Self { at, ..Self::default() }
    }
}

pub struct Rows<'c> {
    /// Where further pages come from. It is `None` after the last page.
    origin: Option<Origin<'c>>,
    pub(crate) selection: Selection,
    /// The ID of the cluster from which the backup was taken, if the rows come from a backup.
    pub cluster_id: Option<ClusterId>,
    revision: Revision,
    page: VecDeque<KeyValue>,
    /// Counts the keys that were read, including those that are not selected.
    pub(crate) progress: ProgressBar,
}

enum Origin<'c> {
    Cluster(Pager<'c>),
    Backup(Box<BackupReader>),
    Spool(Spooled),
}

impl<'c> Rows<'c> {
    /// Starts to read the selected keys from the cluster, and fetches the first page.
    pub async fn of_cluster(
        client: &'c KvClient,
        selection: Selection,
        reading: Reading,
    ) -> Result<Self, Error> {
        let mut pager = Pager { client, reading, ranges: selection.ranges().to_vec().into() };
        let (page, revision) = pager.read().await?.expect("a selection has a range");
        let mut rows = Self::new(Origin::Cluster(pager), selection, revision);
        rows.add(page);
        Ok(rows)
    }

    pub fn of_backup(source: &Source, selection: Selection) -> Result<Self, Error> {
        let mut reader = BackupReader::open(source)?;
        let header = reader.header()?;
        let rows = Self::new(Origin::Backup(Box::new(reader)), selection, header.revision);
        Ok(Self { cluster_id: header.origin.cluster_id, ..rows })
    }

    /// Creates a reader of the rows in `spool`, a buffer that sorts rows by a rank and then by key. All rows
    /// must have been pushed with the same rank, so that they come out in key order.
    pub(crate) fn of_spool(spool: Spool, revision: Revision) -> Result<Self, Error> {
        Ok(Self::new(Origin::Spool(spool.finish()?), KeyRange::all().into(), revision))
    }

    fn new(origin: Origin<'c>, selection: Selection, revision: Revision) -> Self {
        Self {
            origin: Some(origin),
            cluster_id: None,
            selection,
            revision,
            page: VecDeque::new(),
            progress: ProgressBar::hidden(),
        }
    }

    /// The revision at which the rows are read. If pages are read at different revisions, this is the
    /// revision of the first page.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the buffer of rows, after fetching more if it is empty. The caller consumes rows by removing
    /// them from the buffer. An empty buffer means that all rows have been read.
    pub async fn page(&mut self) -> Result<&mut VecDeque<KeyValue>, Error> {
        while self.page.is_empty()
            && let Some(origin) = &mut self.origin
        {
            let page = match origin {
                Origin::Cluster(pager) => pager.read().await?.map(|(page, _)| page),
                Origin::Spool(spooled) => spooled.pop()?.map(|row| vec![row]),
                Origin::Backup(reader) => reader.next_part()?.map(|part| match part {
                    Decoded::Chunk { rows, .. } => rows_of(&rows).map(key_value).collect(),
                    Decoded::Header(_) | Decoded::End(_) => Vec::new(),
                }),
            };
            match page {
                Some(page) => self.add(page),
                None => self.origin = None,
            }
        }
        Ok(&mut self.page)
    }

    /// Whether the remaining rows come from a backup of a cluster that had authentication enabled.
    pub fn are_protected(&self) -> bool {
        matches!(&self.origin, Some(Origin::Backup(reader)) if reader.catalog().is_some_and(|it| it.auth_enabled))
    }

    pub async fn pop(&mut self) -> Result<Option<KeyValue>, Error> {
        Ok(self.page().await?.pop_front())
    }

    /// Discards all rows before `key`, and then removes and returns the row of `key`, if there is one.
    pub(crate) async fn seek(&mut self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        if let Some(Origin::Cluster(pager)) = &mut self.origin {
            pager.skip_to(key);
        }
        while self.page().await?.front().is_some_and(|row| row.key <= key) {
            if let Some(row) = self.page.pop_front().filter(|row| row.key == key) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    fn add(&mut self, page: Vec<KeyValue>) {
        self.progress.inc(page.len() as u64);
        self.page.extend(page.into_iter().filter(|row| self.selection.contains(&row.key)));
    }
}

pub(crate) fn key_value(row: BackupRow<'_>) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(row.key),
        value: Bytes::copy_from_slice(row.value),
        create_revision: row.create_revision.into(),
        mod_revision: row.mod_revision.into(),
        version: signed(row.version),
        lease: row.lease.cast_signed(),
    }
}

pub(crate) fn backup_row(kv: &KeyValue, lease_ttl_s: u64) -> BackupRow<'_> {
    BackupRow {
        key: &kv.key,
        create_revision: kv.create_revision.into(),
        mod_revision: kv.mod_revision.into(),
        version: kv.version.cast_unsigned(),
        lease: kv.lease.cast_unsigned(),
        lease_ttl_s,
        value: &kv.value,
    }
}

struct Pager<'c> {
    client: &'c KvClient,
    reading: Reading,
    /// The key ranges that are still to be read.
    ranges: VecDeque<KeyRange>,
}

impl Pager<'_> {
    /// Makes the next page begin at `key`, if `key` is in a range that is still to be read. A few keys can
    /// thus be found without reading all keys between them.
    fn skip_to(&mut self, key: &[u8]) {
        if let Some(index) = self.ranges.iter().position(|range| range.contains(key)) {
            self.ranges.drain(..index);
            self.ranges[0].key = Bytes::copy_from_slice(key);
        }
    }

    async fn read(&mut self) -> Result<Option<(Vec<KeyValue>, Revision)>, Error> {
        let Some(range) = self.ranges.pop_front() else { return Ok(None) };
        let Reading { at, is_stale, keys_only, needed } = self.reading;
        let mut request = RangeRequest { serializable: is_stale, keys_only, ..range.clone().into() };
        if !range.is_key() {
            request.limit = signed(needed.unwrap_or(PAGE_MAX_KEYS).clamp(1, PAGE_MAX_KEYS));
        }
        let (page, revision) = match at {
            At::Revision(revision) => (self.client.read_at(request, revision).await?.range, revision),
            At::FirstPage | At::EachPage => {
                self.client.read(request).await.map(|it| (it.range, it.revision))?
            }
        };
        if matches!(at, At::FirstPage) {
            self.reading.at = At::Revision(revision);
        }
        self.reading.needed = needed.map(|needed| needed.saturating_sub(page.kvs.len() as u64));
        if let Some(last) = page.kvs.last().filter(|_| page.more) {
            self.ranges.push_front(KeyRange { key: next_key(&last.key), ..range });
        }
        Ok(Some((page.kvs, revision)))
    }
}
