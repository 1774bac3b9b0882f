//! Counts of keys, and previous values.

use aspen_model::response_op::Response;
use aspen_model::{DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp};

use crate::txn::Txn;
use crate::{ClientError, KvClient};

impl KvClient {
    /// Counts the keys of a range, linearizably, without transferring them.
    ///
    /// The member may have to scan the whole range. That is why the pages of [`Self::range`] have no count:
    /// counting for each page would make paging quadratic. For a stale count, or one at an earlier revision,
    /// pass `count_only` to [`Self::read`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn count(&self, range: &KeyRange) -> Result<u64, ClientError> {
        let reply = self.read(RangeRequest { count_only: true, ..range.clone().into() }).await?;
        Ok(reply.range.count.cast_unsigned())
    }

    /// Counts the keys with a prefix, like [`Self::count`].
    ///
    /// # Errors
    /// Those of [`Self::count`].
    pub async fn count_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, ClientError> {
        self.count(&KeyRange::prefix(prefix)).await
    }

    /// Sets a key, and returns it as it was just before, or `None` if it did not exist. This needs permission
    /// to read the key too. Like [`Self::put`], it detaches the key from any lease.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. The code is `returns_too_much` if the previous value exceeds
    /// [`aspen_model::limits::TXN_READ_MAX_BYTES`].
    pub async fn get_and_put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Option<KeyValue>, ClientError> {
        let put = PutRequest { prev_kv: true, ..PutRequest::new(key, value.as_ref().to_vec()) };
        self.previous_of(put.into()).await
    }

    /// Deletes a key, and returns it as it was just before, or `None` if it did not exist. This needs
    /// permission to read the key too.
    ///
    /// # Errors
    /// Those of [`Self::get_and_put`].
    pub async fn get_and_delete(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, ClientError> {
        let delete = DeleteRangeRequest { prev_kv: true, ..KeyRange::key(key).into() };
        self.previous_of(delete.into()).await
    }

    /// Runs a put or a delete of one key, and returns the previous value from its reply.
    async fn previous_of(&self, op: RequestOp) -> Result<Option<KeyValue>, ClientError> {
        let reply = self.txn(Txn::new().then([op])).await?;
        Ok(match reply.responses().first().and_then(|op| op.response.as_ref()) {
            Some(Response::ResponsePut(put)) => put.prev_kv.clone(),
            Some(Response::ResponseDeleteRange(delete)) => delete.prev_kvs.first().cloned(),
            _ => None,
        })
    }
}
