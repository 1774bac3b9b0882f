//! Transactions: [`Txn`], and the comparisons and operations that it takes.
//!
//! ```no_run
//! # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
//! use aspen_client::txn::{self, Txn};
//!
//! let claim = Txn::new()
//!     .when([txn::exists("jobs/1"), txn::is_absent("owners/1")])
//!     .then([txn::put("owners/1", "berlin")])
//!     .otherwise([txn::get("owners/1")]);
//! let reply = client.txn(claim).await?;
//! if reply.succeeded() {
//!     println!("claimed at revision {}", reply.revision);
//! } else if let Some(owner) = reply.found().next() {
//!     println!("{} was first", owner.value.escape_ascii());
//! }
//! # Ok(()) }
//! ```
//!
//! The functions return etcd's messages. So a transaction can also have any other [`Compare`] or
//! [`RequestOp`], such as a comparison of order.

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{Compare, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, RequestOp, TxnRequest};
use bytes::Bytes;

/// Comparisons, and two lists of operations, of which the cluster runs one at a single revision.
/// [`KvClient::txn`](crate::KvClient::txn) sends it. Each method adds to what earlier calls have given.
#[derive(Clone, Debug, Default)]
#[must_use = "a transaction does nothing until it is passed to `KvClient::txn`"]
pub struct Txn(TxnRequest);

impl Txn {
    /// Creates a transaction without comparisons and operations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds comparisons, which must all be true for the transaction to succeed.
    pub fn when(mut self, comparisons: impl IntoIterator<Item = Compare>) -> Self {
        self.0.compare.extend(comparisons);
        self
    }

    /// Adds operations that run if all comparisons are true, or if there are none.
    pub fn then(mut self, operations: impl IntoIterator<Item = RequestOp>) -> Self {
        self.0.success.extend(operations);
        self
    }

    /// Adds operations that run if any comparison is false.
    pub fn otherwise(mut self, operations: impl IntoIterator<Item = RequestOp>) -> Self {
        self.0.failure.extend(operations);
        self
    }
}

impl From<Txn> for TxnRequest {
    fn from(txn: Txn) -> Self {
        txn.0
    }
}

/// A comparison that is true if the key exists.
pub fn exists(key: impl AsRef<[u8]>) -> Compare {
    Compare::new(key, CompareResult::Greater, TargetUnion::Version(0))
}

/// A comparison that is true if the key does not exist.
pub fn is_absent(key: impl AsRef<[u8]>) -> Compare {
    is_unchanged(key, 0)
}

/// A comparison that is true if the key's last change was at `mod_revision`, or for 0, if it does not exist.
pub fn is_unchanged(key: impl AsRef<[u8]>, mod_revision: i64) -> Compare {
    Compare::new(key, CompareResult::Equal, TargetUnion::ModRevision(mod_revision))
}

/// A comparison that is true if the key exists, and has this value.
pub fn has_value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Compare {
    Compare::new(key, CompareResult::Equal, TargetUnion::Value(Bytes::copy_from_slice(value.as_ref())))
}

/// An operation that reads a key. [`Reply::found`](crate::Reply::found) returns the key if it exists.
pub fn get(key: impl AsRef<[u8]>) -> RequestOp {
    RangeRequest::get(key).into()
}

/// An operation that sets a key, and detaches it from any lease.
pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> RequestOp {
    put_with_lease(key, value, 0)
}

/// An operation that sets a key, which the cluster deletes when the lease with the ID `lease` ends.
pub fn put_with_lease(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: u64) -> RequestOp {
    PutRequest { lease: lease.cast_signed(), ..PutRequest::new(key, value.as_ref().to_vec()) }.into()
}

/// An operation that deletes a key.
pub fn delete(key: impl AsRef<[u8]>) -> RequestOp {
    DeleteRangeRequest::from(KeyRange::key(key)).into()
}

/// An operation that deletes all keys with a prefix. An empty prefix would delete every key, so it makes the
/// transaction fail with the code `empty_key`, before anything is sent.
pub fn delete_prefix(prefix: impl AsRef<[u8]>) -> RequestOp {
    match prefix.as_ref() {
        [] => delete(""),
        prefix => DeleteRangeRequest::from(KeyRange::prefix(prefix)).into(),
    }
}
