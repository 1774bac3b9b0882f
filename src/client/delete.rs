//! Deletes of keys and ranges. A range that is too large for one write is deleted in parts.

use aspen_model::response_op::Response;
use aspen_model::{
    DeleteRangeRequest, KeyRange, RangeRequest, Reply, Request, ResponseOp, Revision, code, limits, next_key,
};

use crate::request::Deadline;
use crate::{ClientError, Effect, KvClient};

/// The outcome of deleting a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deleted {
    /// The store's revision after the deletion.
    pub revision: Revision,
    /// How many keys were deleted.
    pub deleted: u64,
}

impl Deleted {
    /// Reads the reply to a transaction that has run one delete.
    pub(super) fn of(reply: &Reply) -> Self {
        let deleted = match reply.responses() {
            [ResponseOp { response: Some(Response::ResponseDeleteRange(response)) }] => response.deleted,
            _ => 0,
        };
        Self { revision: reply.revision.into(), deleted: u64::try_from(deleted).unwrap_or(0) }
    }
}

impl KvClient {
    /// Deletes a key.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, ClientError> {
        self.delete_range(KeyRange::key(key)).await
    }

    /// Deletes all keys with a prefix. If there are more than [`limits::DELETE_CEILING_KEYS`], the deletion
    /// is split into several writes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Deleted, ClientError> {
        self.delete_range(KeyRange::prefix(prefix)).await
    }

    /// Deletes the keys of a range. Like [`Self::delete_prefix`], it may need several writes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_range(&self, range: KeyRange) -> Result<Deleted, ClientError> {
        let deadline = Deadline::after(self.inner.slow_timeout);
        let mut before = 0;
        let mut part = range.clone();
        let mut part_keys = limits::RANGE_MAX_KEYS;
        loop {
            let is_all = part == range;
            let result = match self.delete_at_once(part, deadline).await {
                Ok(Deleted { revision, deleted }) => {
                    before += deleted;
                    if is_all {
                        return Ok(Deleted { revision, deleted: before });
                    }
                    Ok(range.clone())
                }
                Err(refused)
                    if matches!(&refused, ClientError::Refused { error, .. } if error.code == code::DELETES_TOO_MUCH)
                        && !refused.is_outcome_unknown()
                        && (is_all || part_keys > 1) =>
                {
                    // The delete was too large, so try only the first `part_keys` keys of the range. If the
                    // refused delete was already such a part, halve `part_keys` first: even a part can be too
                    // large if its values are long.
                    if !is_all {
                        part_keys = (part_keys / 2).max(1);
                    }
                    self.first_of(&range, part_keys, deadline).await
                }
                Err(error) => Err(error),
            };
            part = result
                .map_err(|error| if before > 0 { error.with_outcome(Some(Effect::Write)) } else { error })?;
        }
    }

    /// Returns `range`, shortened at its end so that it contains at most `keys` keys.
    async fn first_of(
        &self,
        range: &KeyRange,
        keys: usize,
        deadline: Deadline,
    ) -> Result<KeyRange, ClientError> {
        let limit = i64::try_from(keys).unwrap_or(i64::MAX);
        let page = RangeRequest { keys_only: true, limit, ..range.clone().into() };
        let page = self.read_until(page, deadline).await?;
        Ok(page.range.kvs.last().map_or_else(
            || range.clone(),
            |last| KeyRange { key: range.key.clone(), range_end: next_key(&last.key) },
        ))
    }

    async fn delete_at_once(&self, range: KeyRange, deadline: Deadline) -> Result<Deleted, ClientError> {
        let delete = DeleteRangeRequest::from(range).into();
        Ok(Deleted::of(&self.write(Request::all(vec![delete]), deadline).await?))
    }
}
