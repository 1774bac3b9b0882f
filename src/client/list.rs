//! Lists all keys with a prefix, page by page.
//!
//! # Invariants
//!
//! - All pages of a listing are read at the revision of its first page.
//! - A listing is complete, or it fails. Pages from before a compaction are never joined with later ones.

use std::fmt;

use aspen_model::{KeyRange, KeyValue, RangeRequest, ReadReply, Revision, code, next_key};
use bytes::Bytes;

use crate::request::{Deadline, Pending};
use crate::{ClientError, KvClient};

/// The keys with a prefix at one revision, in key order, one page at a time. [`KvClient::pages`] makes one.
/// A page has at most 10,000 keys and about 4 MiB, or one larger key.
///
/// ```no_run
/// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
/// let mut pages = client.pages("logs/");
/// while let Some(page) = pages.next().await? {
///     for kv in page {
///         println!("{} has {} bytes", kv.key.escape_ascii(), kv.value.len());
///     }
/// }
/// # Ok(()) }
/// ```
#[must_use = "nothing is read until `next` is awaited"]
pub struct Pages {
    client: KvClient,
    /// The read of the next page. Its revision is 0 until the first page has arrived.
    request: RangeRequest,
    /// The read that a cancelled call of `next` has begun.
    reading: Option<Pending<'static, ReadReply>>,
    has_ended: bool,
}

impl fmt::Debug for Pages {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Pages").field("request", &self.request).finish_non_exhaustive()
    }
}

impl KvClient {
    /// Returns all keys that begin with `prefix`, with their values, in key order. They are read at one
    /// revision, linearizably. If they may not fit in memory, use [`Self::pages`].
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. If a compaction or a restore removes the revision before the last page is read,
    /// the listing begins again. Once the client's timeout has passed, it fails with the code `compacted`
    /// instead.
    pub async fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, ClientError> {
        Ok(self.pages(prefix).fold(Vec::new(), Vec::push).await?.0)
    }

    /// Like [`Self::list`], but transfers and returns only the keys, without their values.
    ///
    /// # Errors
    /// Those of [`Self::list`].
    pub async fn keys(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<Bytes>, ClientError> {
        Ok(self.pages(prefix).keys_only().fold(Vec::new(), |keys, kv| keys.push(kv.key)).await?.0)
    }

    /// Like [`Self::list`], but reads one page at a time, when the caller asks for it. This sends nothing
    /// yet.
    pub fn pages(&self, prefix: impl AsRef<[u8]>) -> Pages {
        Pages::new(self.clone(), KeyRange::prefix(prefix).into())
    }
}

impl Pages {
    fn new(client: KvClient, request: RangeRequest) -> Self {
        Self { client, request, reading: None, has_ended: false }
    }

    /// Leaves the values out, so that each key's `value` is empty.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// The revision of the listing, once the first page has arrived. To see all later changes,
    /// [watch](KvClient::watch) from the [next](Revision::next) one.
    pub fn revision(&self) -> Option<Revision> {
        self.request.at_revision()
    }

    /// Reads the next page, or returns `None` after the last one. After an error, another call reads the
    /// same page. After a cancellation, it continues the wait.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. The code is `compacted` if a compaction or a restore has removed the listing's
    /// revision. The listing cannot be completed then, so discard its pages, and begin a new one.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, ClientError> {
        if self.has_ended {
            return Ok(None);
        }
        let reading = self.reading.get_or_insert_with(|| {
            let (client, request) = (self.client.clone(), self.request.clone());
            Box::pin(async move { client.read(request).await })
        });
        let page = reading.await;
        self.reading = None;
        let page = page?;
        self.request.revision = self.revision().unwrap_or(page.revision).into();
        match page.range.kvs.last() {
            Some(last) if page.range.more => self.request.key = next_key(&last.key),
            _ => self.has_ended = true,
        }
        Ok(Some(page.range.kvs))
    }

    /// Adds each key to `empty`, and returns the result with the listing's revision. Begins again with
    /// `empty` if that revision is compacted, until the client's timeout has passed.
    pub(crate) async fn fold<T: Clone>(
        self,
        empty: T,
        add: impl Fn(&mut T, KeyValue),
    ) -> Result<(T, Revision), ClientError> {
        let deadline = Deadline::after(self.client.inner.timeout);
        let first = self.request.clone();
        let (mut pages, mut folded) = (self, empty.clone());
        loop {
            match pages.next().await {
                Ok(Some(page)) => page.into_iter().for_each(|kv| add(&mut folded, kv)),
                Ok(None) => return Ok((folded, pages.request.revision.into())),
                Err(error) if error.code() == code::COMPACTED && !deadline.has_passed() => {
                    (pages, folded) = (Self::new(pages.client, first.clone()), empty.clone());
                }
                Err(error) => return Err(error),
            }
        }
    }
}
