//! Counts of keys, and previous values. Members serve these options of reads and writes from release 0.1.8
//! on.
//!
//! An older member refuses a body with a field that it does not know, before it reads or writes anything.

use aspen_model::json::ErrorBody;
use aspen_model::response_op::Response;
use aspen_model::{
    DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest, code,
};
use bytes::Bytes;

use crate::{ClientError, KvClient};

impl KvClient {
    /// Counts the keys of a range, linearizably, without transferring them.
    ///
    /// The member may have to scan the whole range. That is why the pages of [`Self::range`] have no count:
    /// counting for each page would make paging quadratic. For a stale count, or one at an earlier revision,
    /// pass `count_only` to [`Self::read`].
    ///
    /// # Errors
    /// See [`ClientError`]. The code is `member_too_old` if the member's release is older than 0.1.8.
    pub async fn count(&self, range: &KeyRange) -> Result<u64, ClientError> {
        let reply = self.read(RangeRequest { count_only: true, ..range.clone().into() }).await?;
        Ok(reply.range.count.cast_unsigned())
    }

    /// Counts the keys with a prefix, like [`Self::count`].
    ///
    /// # Errors
    /// Those of [`Self::count`].
    pub async fn count_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, ClientError> {
        self.count(&KeyRange::prefix(owned(prefix))).await
    }

    /// Sets a key, and returns it as it was just before, or `None` if it did not exist. This needs permission
    /// to read the key too. Like [`Self::put`], it detaches the key from any lease.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. The code is `member_too_old` if the member's release is older than 0.1.8, and
    /// `returns_too_much` if the previous value exceeds [`aspen_model::limits::TXN_READ_MAX_BYTES`].
    pub async fn get_and_put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Option<KeyValue>, ClientError> {
        let put = PutRequest { prev_kv: true, ..PutRequest::new(owned(key), owned(value)) };
        self.previous_of(put.into()).await
    }

    /// Deletes a key, and returns it as it was just before, or `None` if it did not exist. This needs
    /// permission to read the key too.
    ///
    /// # Errors
    /// Those of [`Self::get_and_put`].
    pub async fn get_and_delete(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, ClientError> {
        let delete = DeleteRangeRequest { prev_kv: true, ..KeyRange::key(owned(key)).into() };
        self.previous_of(delete.into()).await
    }

    /// Runs a put or a delete of one key, and returns the previous value from its reply.
    async fn previous_of(&self, op: RequestOp) -> Result<Option<KeyValue>, ClientError> {
        let reply = self.txn(TxnRequest { success: vec![op], ..TxnRequest::default() }).await?;
        Ok(match reply.responses().first().and_then(|op| op.response.as_ref()) {
            Some(Response::ResponsePut(put)) => put.prev_kv.clone(),
            Some(Response::ResponseDeleteRange(delete)) => delete.prev_kvs.first().cloned(),
            _ => None,
        })
    }
}

fn owned(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

/// An option that older members lack.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Unsupported {
    #[error("cannot count keys")]
    Count,
    #[error("cannot return previous values")]
    Previous,
}

impl Unsupported {
    fn code(&self) -> &'static str {
        match self {
            Self::Count | Self::Previous => "member_too_old",
        }
    }

    /// Names the cause if an older member has refused a request with this option. The client sends only valid
    /// JSON, so `bad_json` can mean nothing else. The error still says whether an earlier attempt, at a newer
    /// member, may have taken effect.
    pub(super) fn explain(self, mut failure: ClientError) -> ClientError {
        if let ClientError::Refused { error, address, .. } = &mut failure
            && error.code == code::BAD_JSON
        {
            let message = format!("the member at {address} {self}, because its release is older than 0.1.8");
            **error = ErrorBody::new(self.code(), message, "upgrade all members to 0.1.8 or later");
        }
        failure
    }
}
