//! Reads all keys of the source etcd at one revision, in pages of a limited size, and shows the progress.
//!
//! etcd limits a page by its number of keys, and not by bytes. So the key limit of each request is derived
//! from the size of the previous page. A page that turns out too large is dropped, and requested again with a
//! lower limit.
//!
//! For each page, etcd also counts all keys in the requested range. If every range extended to the last key,
//! reading all pages would take quadratic time. Each range therefore covers only the keys that share a prefix
//! with the range's first key. The prefix grows by one byte if it matches too many keys, and shrinks by one
//! byte once all matching keys are read.

use aspen_model::{KeyRange, KeyValue, RangeResponse, next_key};
use bytes::Bytes;

use super::source::SourceStore;
use crate::Error;

/// Maximum number of keys in the first page, and in the retry after a page was too large. This many values
/// fit into one response, even if each has the largest size that etcd allows by default.
const PAGE_FIRST_KEYS: u64 = 8;

/// Most keys in a page. etcd builds the entire page in memory, even if the import then drops it as too large.
const PAGE_MAX_KEYS: u64 = 1_000;

/// Target size of a page, in bytes of keys and values. The key limit of each request is chosen to approach
/// it.
const PAGE_BYTES: u64 = 2 * 1024 * 1024;

/// Limits the width of the key range that a request asks for. If a range has more keys than fit into this
/// many pages, the next request gets a narrower one. The limit can be several pages, because etcd only counts
/// the keys beyond the page, which is far cheaper than reading them.
const RANGE_MAX_PAGES: u64 = 16;

pub(super) struct Pages<'o> {
    source: &'o SourceStore<'o>,
    revision: u64,
    what: &'static str,
    /// The key at which the next page starts, or `None` after the last page.
    from: Option<Bytes>,
    prefix_bytes: usize,
    limit: u64,
    /// The number of keys in the source, as reported with the first page.
    total_keys: Option<u64>,
    read_keys: u64,
    read_bytes: u64,
}

impl<'o> Pages<'o> {
    pub(super) fn new(source: &'o SourceStore<'o>, revision: u64, what: &'static str) -> Self {
        let from = Some(KeyRange::all().key);
        let limit = PAGE_FIRST_KEYS;
        Self {
            source,
            revision,
            what,
            from,
            prefix_bytes: 0,
            limit,
            total_keys: None,
            read_keys: 0,
            read_bytes: 0,
        }
    }

    /// Returns the next page of keys, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        while let Some(key) = self.from.take() {
            self.prefix_bytes = self.prefix_bytes.min(key.len());
            let range =
                KeyRange { range_end: KeyRange::owned_prefix(key.slice(..self.prefix_bytes)).range_end, key };
            let page = self.read(&range).await?;
            self.advance(range, &page)?;
            if !page.kvs.is_empty() {
                self.count(&page);
                return Ok(Some(page.kvs));
            }
        }
        self.source.progress.clear();
        match self.total_keys.filter(|total| self.read_keys < *total) {
            Some(total) => {
                Err(self.source.failed(format!("it counts {total} keys, but returned {}", self.read_keys)))
            }
            None => Ok(None),
        }
    }

    async fn read(&mut self, range: &KeyRange) -> Result<RangeResponse, Error> {
        loop {
            match self.source.page(range.clone(), self.revision, self.limit).await? {
                Some(page) => return Ok(page),
                None if self.limit > PAGE_FIRST_KEYS => self.limit = PAGE_FIRST_KEYS,
                None if self.limit > 1 => self.limit = 1,
                None => return Err(self.source.failed("it has a key whose value is too large")),
            }
        }
    }

    /// Chooses the range of the next request, given the `range` just requested and the `page` that it
    /// returned.
    fn advance(&mut self, range: KeyRange, page: &RangeResponse) -> Result<(), Error> {
        if page.more {
            let last = page.kvs.last().filter(|last| last.key >= range.key);
            let last =
                last.ok_or_else(|| self.source.failed("it reports more keys, but does not return them"))?;
            self.from = Some(next_key(&last.key));
            self.prefix_bytes += usize::from(page.count.cast_unsigned() > RANGE_MAX_PAGES * self.limit);
        } else if range.range_end != KeyRange::all().range_end {
            self.from = Some(range.range_end);
            self.prefix_bytes -= 1;
        }
        Ok(())
    }

    /// Adds `page` to the totals and shows the progress. Also sets the key limit of the next page, from this
    /// page's average entry size.
    fn count(&mut self, page: &RangeResponse) {
        let keys = page.kvs.len() as u64;
        let bytes: u64 = page.kvs.iter().map(|kv| (kv.key.len() + kv.value.len()) as u64).sum();
        self.read_keys += keys;
        self.read_bytes += bytes;
        let total_keys = *self.total_keys.get_or_insert(page.count.cast_unsigned());
        self.source.progress.pass(self.what, self.read_keys, total_keys, self.read_bytes);
        self.limit = (PAGE_BYTES * keys / bytes.max(1)).clamp(1, PAGE_MAX_KEYS.min(4 * self.limit));
    }
}
