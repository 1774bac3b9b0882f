//! Reads all keys of the source at one revision, in pages of a bounded size, and shows the progress.
//!
//! etcd limits a page by keys and not by bytes. So the number of keys follows the size of the last page, and a page that
//! turns out too large is dropped and asked for again with fewer.

use aspen_model::{KeyRange, next_key};

use super::source::{Old, OldKey};
use crate::backup::KeyBar;
use crate::error::CliError;

/// Keys of the first page, and of a page after one that was too large. The largest values that etcd takes by default fit.
const PAGE_FIRST_KEYS: u64 = 8;

/// Keys of a page. etcd holds all of a page in memory, also one that is dropped here.
const PAGE_MAX_KEYS: u64 = 1_000;

/// Bytes of keys and values that a page should have.
const PAGE_BYTES: u64 = 2 * 1024 * 1024;

pub(super) struct Pages<'o> {
    old: &'o Old,
    revision: u64,
    /// None after the last page.
    rest: Option<KeyRange>,
    limit: u64,
    read_keys: u64,
    bar: KeyBar,
}

impl<'o> Pages<'o> {
    pub(super) fn new(old: &'o Old, revision: u64, what: &'static str) -> Self {
        let (rest, bar) = (Some(KeyRange::all()), KeyBar::new(what));
        Self { old, revision, rest, limit: PAGE_FIRST_KEYS, read_keys: 0, bar }
    }

    /// The next keys; none at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<OldKey>>, CliError> {
        let Some(rest) = self.rest.take() else { return Ok(None) };
        let page = loop {
            match self.old.page(&rest, self.revision, self.limit).await? {
                Some(page) => break page,
                None if self.limit > PAGE_FIRST_KEYS => self.limit = PAGE_FIRST_KEYS,
                None if self.limit > 1 => self.limit = 1,
                None => return Err(self.old.failed("it has a key whose value is too large")),
            }
        };
        let keys = page.kvs.len() as u64;
        self.bar.begin(self.read_keys + page.count);
        self.bar.advance(keys);
        self.read_keys += keys;
        if page.more {
            let last = page.kvs.last().filter(|last| last.key >= rest.key);
            let last =
                last.ok_or_else(|| self.old.failed("it reports more keys, but does not return them"))?;
            self.rest = Some(KeyRange { key: next_key(&last.key), ..rest });
        }
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        self.limit = (PAGE_BYTES * keys / (bytes as u64).max(1)).clamp(1, PAGE_MAX_KEYS.min(4 * self.limit));
        Ok(Some(page.kvs))
    }
}
