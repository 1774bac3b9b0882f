//! Deletes of keys and ranges. A range that is too large for one write is deleted in parts.

use std::time::Duration;

use aspen_model::{
    DeleteRangeRequest, KeyRange, RangeRequest, RangeResponse, Request, Revision, code, limits, next_key,
};
use bytes::Bytes;

use crate::request::Deadline;
use crate::{ClientError, Deleted, KvClient};

/// The pause before a part of a delete is sent again to a full disk. The leader checks once a second whether
/// it must compact the history.
const COMPACTION_PAUSE: Duration = Duration::from_millis(250);

impl KvClient {
    /// Deletes a key.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, ClientError> {
        self.delete_range(KeyRange::key(key)).await
    }

    /// Deletes all keys with a prefix. The deletion is split into several writes if there are more than
    /// [`limits::DELETE_CEILING_KEYS`], or if a disk has no space for it. Each write has its own timeout.
    ///
    /// # Errors
    ///
    /// [`ClientError::EmptyPrefix`] if the prefix is empty. To delete every key, pass [`KeyRange::all`] to
    /// [`Self::delete_range`]. After some of several writes, the error is [`ClientError::PartlyDeleted`]. For
    /// the others, see [`ClientError`].
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Deleted, ClientError> {
        if prefix.as_ref().is_empty() {
            return Err(ClientError::EmptyPrefix);
        }
        self.delete_range(KeyRange::prefix(prefix)).await
    }

    /// Deletes the keys of a range. Like [`Self::delete_prefix`], it may need several writes. It refuses no
    /// range, and the range of an empty prefix is [`KeyRange::all`].
    ///
    /// # Errors
    /// See [`ClientError`]. After some of several writes, the error is [`ClientError::PartlyDeleted`].
    pub async fn delete_range(&self, range: KeyRange) -> Result<Deleted, ClientError> {
        match self.delete_at_once(range.clone()).await {
            Err(error) if is_refusal(&error, code::DELETES_TOO_MUCH) => {}
            done => return done,
        }
        let mut done = Deleted { revision: Revision::default(), deleted: 0 };
        let ended = self.delete_in_parts(&range, &mut done).await;
        self.inner.http.writes.send_modify(|writes| writes.partly_deleted = None);
        match ended {
            Ok(()) => Ok(done),
            Err(error) if done.deleted == 0 => Err(error),
            Err(error) => {
                let Deleted { revision, deleted } = done;
                Err(ClientError::PartlyDeleted { deleted, revision, source: Box::new(error) })
            }
        }
    }

    /// Deletes the first keys of `range` until none is left, and counts them in `done`.
    async fn delete_in_parts(&self, range: &KeyRange, done: &mut Deleted) -> Result<(), ClientError> {
        let mut part_keys = limits::RANGE_MAX_KEYS;
        loop {
            let limit = i64::try_from(part_keys).unwrap_or(i64::MAX);
            let read = RangeRequest { keys_only: true, limit, ..range.clone().into() };
            let page = self.read(read).await?.range;
            let (Deleted { revision, deleted }, count) = self.delete_page(range, &page).await?;
            *done = Deleted { revision, deleted: done.deleted + deleted };
            self.inner.http.writes.send_modify(|writes| writes.partly_deleted = Some(*done));
            if !page.more && count == page.kvs.len() {
                return Ok(());
            }
            // The parts grow again, because the cause of a refusal may have passed.
            part_keys = (count + count / 8 + 2).min(limits::RANGE_MAX_KEYS);
        }
    }

    /// Deletes as many keys of `page`, the first page of `range`, as the cluster takes in one write. Also
    /// returns their number.
    async fn delete_page(
        &self,
        range: &KeyRange,
        page: &RangeResponse,
    ) -> Result<(Deleted, usize), ClientError> {
        let mut waited = Duration::ZERO;
        // If more keys follow, the page's last key only marks where the part ends.
        let mut count = page.kvs.len() - usize::from(page.more && page.kvs.len() > 1);
        loop {
            let range_end = match &page.kvs[count.saturating_sub(1)..] {
                [last, next, ..] => shortest_end(&last.key, &next.key),
                [last] if page.more => next_key(&last.key),
                _ => range.range_end.clone(),
            };
            match self.delete_at_once(KeyRange { key: range.key.clone(), range_end }).await {
                Err(error) if is_refusal(&error, code::DELETES_TOO_MUCH) && count > 1 => count /= 2,
                // The earlier parts hold their disk space until the leader has compacted the history.
                Err(error) if is_refusal(&error, code::DISK_FULL) && waited < self.inner.timeout / 2 => {
                    tokio::time::sleep(COMPACTION_PAUSE).await;
                    waited += COMPACTION_PAUSE;
                }
                done => return done.map(|deleted| (deleted, count)),
            }
        }
    }

    async fn delete_at_once(&self, range: KeyRange) -> Result<Deleted, ClientError> {
        let delete = Request::all(vec![DeleteRangeRequest::from(range).into()]);
        Ok(Deleted::of(&self.write(delete, Deadline::after(self.inner.slow_timeout)).await?))
    }
}

/// Returns the shortest end of a range that includes `last`, and excludes the greater key `next`. The Raft
/// log stores that end and cannot be purged on a full disk, so whole long keys would use up the reserve.
fn shortest_end(last: &[u8], next: &[u8]) -> Bytes {
    let shared = last.iter().zip(next).take_while(|(last, next)| last == next).count();
    next.iter().copied().take(shared + 1).collect()
}

/// Whether a node has refused a write with `code`, and the write has had no effect.
fn is_refusal(error: &ClientError, code: &str) -> bool {
    error.code() == code && !error.is_outcome_unknown()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_ends_at_the_first_byte_that_tells_two_keys_apart() {
        assert_eq!(shortest_end(b"f/apple", b"f/berry"), "f/b");
        assert_eq!(shortest_end(b"f/a", b"f/apple"), "f/ap");
    }
}
