//! Writes that take effect only if their key is absent, or unchanged since the caller read it.
//!
//! # Invariants
//!
//! - A failed comparison is an error, so that `?` cannot pass a lost race for a success.
//! - Only the reply to the write decides, and never a later read. The client's session makes a retry get the
//!   reply of the attempt that was applied, so a write never conflicts with itself.

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{Compare, KeyValue, RangeRequest, Reply, RequestOp};
use bytes::Bytes;

use crate::txn::{self, Txn};
use crate::{ClientError, Deleted, KvClient};

impl KvClient {
    /// Sets a key only if it does not exist. This needs permission to read the key too.
    ///
    /// ```no_run
    /// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
    /// match client.create("/app/names/ann", "taken").await {
    ///     Ok(written) => println!("reserved at revision {}", written.revision),
    ///     Err(error) if error.is_conflict() => println!("the name is taken"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Conflict`] if the key exists. For the others, see [`ClientError`].
    pub async fn create(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Reply, ClientError> {
        self.put_if_unchanged(key, value, 0).await
    }

    /// Sets a key only if its last change was at `mod_revision`, or for 0, if it does not exist. This needs
    /// permission to read the key too. The reply's `revision` is the key's new `mod_revision`.
    ///
    /// Unlike [`Self::put`], this keeps the key's lease, and so its time of expiry. For a key with a lease,
    /// that takes a second request, and permission to write all keys of the lease.
    ///
    /// # Errors
    ///
    /// [`ClientError::Conflict`] if the key was changed or deleted. For the others, see [`ClientError`].
    pub async fn put_if_unchanged(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        mod_revision: i64,
    ) -> Result<Reply, ClientError> {
        let (key, value) = (key.as_ref(), value.as_ref());
        // The HTTP API has no put that keeps a lease without naming it. So first assume that there is none.
        let has_no_lease = Compare::new(key, CompareResult::Equal, TargetUnion::Lease(0));
        let put = if_unchanged(key, mod_revision, txn::put(key, value));
        let mut reply = self.txn(put.when([has_no_lease])).await?;
        let unchanged = reply.found().find(|kv| kv.mod_revision == mod_revision);
        if let Some(lease) = unchanged.and_then(KeyValue::lease_id) {
            // Only a put changes a key's lease, so the comparison of `mod_revision` covers the lease too.
            reply = self.txn(if_unchanged(key, mod_revision, txn::put_with_lease(key, value, lease))).await?;
        }
        unless_conflict(reply, key, mod_revision)
    }

    /// Deletes a key only if its last change was at `mod_revision`. This needs permission to read the key
    /// too.
    ///
    /// # Errors
    ///
    /// [`ClientError::Conflict`] if the key was changed or deleted. For the others, see [`ClientError`].
    pub async fn delete_if_unchanged(
        &self,
        key: impl AsRef<[u8]>,
        mod_revision: i64,
    ) -> Result<Deleted, ClientError> {
        let key = key.as_ref();
        let reply = self.txn(if_unchanged(key, mod_revision, txn::delete(key))).await?;
        unless_conflict(reply, key, mod_revision).map(|reply| Deleted::of(&reply))
    }
}

/// Returns a transaction that runs `write` if `key` has `mod_revision`. Otherwise it reads the key, without
/// the value, which may be too large for a reply.
fn if_unchanged(key: &[u8], mod_revision: i64, write: RequestOp) -> Txn {
    let read = RangeRequest { keys_only: true, ..RangeRequest::get(key) };
    Txn::new().when([txn::is_unchanged(key, mod_revision)]).then([write]).otherwise([read.into()])
}

fn unless_conflict(reply: Reply, key: &[u8], expected: i64) -> Result<Reply, ClientError> {
    if reply.succeeded() {
        return Ok(reply);
    }
    let found = reply.found().next().map_or(0, |kv| kv.mod_revision);
    Err(ClientError::Conflict { key: Bytes::copy_from_slice(key), expected, found })
}
