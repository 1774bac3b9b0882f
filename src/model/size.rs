//! Checks the size of a write against a node's settings, or against what cluster version 1 allows.

use prost::Message;

use super::compare::TargetUnion;
use super::limits::{self, RequestLimits};
use super::range::validate_length;
use super::request::Op;
use super::request_op::Request as OneOf;
use super::{KvError, PutRequest, Request, TxnRequest};

/// The size limits against which one write is checked.
#[derive(Clone, Copy)]
struct Sizes {
    key_max_bytes: usize,
    value_max_bytes: usize,
    /// The most comparisons in a transaction, and the most operations in each branch of a transaction.
    branch_ops_max_count: usize,
    /// The remaining budget of comparisons and operations for the whole transaction, including nested ones.
    /// It starts at `ops_max_count` and counts down during a check.
    ops_left: usize,
    ops_max_count: usize,
}

impl Request {
    /// Checks a client's request against the limits of the node that accepts it.
    ///
    /// # Errors
    /// [`KvError::KeyTooLarge`], [`KvError::ValueTooLarge`], [`KvError::TooManyOps`] and
    /// [`KvError::RequestTooLarge`].
    pub fn ensure_within(&self, limits: &RequestLimits) -> Result<(), KvError> {
        let max_bytes = match &self.op {
            // Restore steps are exempt: a backup must be restorable even if it comes from a cluster with
            // higher limits.
            Some(Op::Restore(_)) => return Ok(()),
            // As in etcd, the configured limit applies only to requests that are written to the log.
            Some(Op::Txn(txn)) if txn.only_reads() => limits::REQUEST_CEILING_BYTES,
            _ => limits.request_max_bytes,
        };
        let ops_max_count = limits::TXN_NESTED_OPS_CEILING_COUNT;
        let branch_ops_max_count = limits.txn_ops_max_count;
        let (key_max_bytes, value_max_bytes, ops_left) = (max_bytes, max_bytes, ops_max_count);
        Sizes { key_max_bytes, value_max_bytes, branch_ops_max_count, ops_left, ops_max_count }
            .check(self)?;
        ensure_length(self.op.as_ref().map_or(0, Op::encoded_len), max_bytes)
    }

    /// Checks a request against the fixed limits of cluster version 1, which are also those of the backend
    /// Hiqlite.
    ///
    /// # Errors
    /// Those of [`Self::ensure_within`].
    pub fn ensure_within_first_version(&self) -> Result<(), KvError> {
        let mut sizes = Sizes {
            key_max_bytes: limits::KEY_MAX_BYTES,
            value_max_bytes: limits::VALUE_MAX_BYTES,
            branch_ops_max_count: limits::TXN_OPS_MAX_COUNT,
            ops_left: limits::TXN_NESTED_OPS_MAX_COUNT,
            ops_max_count: limits::TXN_NESTED_OPS_MAX_COUNT,
        };
        sizes.check(self)?;
        ensure_length(self.encoded_len(), limits::REQUEST_MAX_BYTES)
    }
}

impl TxnRequest {
    /// Counts the comparisons and the operations of both branches, including those of nested transactions.
    pub fn operation_count(&self) -> usize {
        let ops = self.success.iter().chain(&self.failure).map(|op| match &op.request {
            Some(OneOf::RequestTxn(txn)) => 1 + txn.operation_count(),
            _ => 1,
        });
        self.compare.len() + ops.sum::<usize>()
    }
}

fn ensure_length(bytes: usize, max_bytes: usize) -> Result<(), KvError> {
    if bytes > max_bytes { Err(KvError::RequestTooLarge { bytes, max_bytes }) } else { Ok(()) }
}

pub(super) fn validate_value(value: &[u8], max_bytes: usize) -> Result<(), KvError> {
    let bytes = value.len();
    if bytes > max_bytes { Err(KvError::ValueTooLarge { bytes, max_bytes }) } else { Ok(()) }
}

impl Sizes {
    fn check(&mut self, request: &Request) -> Result<(), KvError> {
        match &request.op {
            Some(Op::Put(put)) => self.put(put),
            Some(Op::DeleteRange(delete)) => self.range(&delete.key, &delete.range_end),
            Some(Op::Txn(txn)) => self.txn(txn),
            _ => Ok(()),
        }
    }

    fn txn(&mut self, TxnRequest { compare, success, failure }: &TxnRequest) -> Result<(), KvError> {
        let (ops, max_ops) = (compare.len().max(success.len()).max(failure.len()), self.branch_ops_max_count);
        if ops > max_ops {
            return Err(KvError::TooManyOps { ops, max_ops });
        }
        let left = self.ops_left.checked_sub(compare.len() + success.len() + failure.len());
        let max_ops = self.ops_max_count;
        self.ops_left = left.ok_or(KvError::TooManyOps { ops: max_ops + 1, max_ops })?;
        for compare in compare {
            self.range(&compare.key, &compare.range_end)?;
            if let Some(TargetUnion::Value(value)) = &compare.target_union {
                validate_value(value, self.value_max_bytes)?;
            }
        }
        success.iter().chain(failure).try_for_each(|op| match &op.request {
            Some(OneOf::RequestRange(range)) => self.range(&range.key, &range.range_end),
            Some(OneOf::RequestPut(put)) => self.put(put),
            Some(OneOf::RequestDeleteRange(delete)) => self.range(&delete.key, &delete.range_end),
            Some(OneOf::RequestTxn(txn)) => self.txn(txn),
            None => Ok(()),
        })
    }

    fn put(&self, put: &PutRequest) -> Result<(), KvError> {
        self.range(&put.key, &[])?;
        validate_value(&put.value, self.value_max_bytes)
    }

    fn range(&self, key: &[u8], range_end: &[u8]) -> Result<(), KvError> {
        validate_length(key, self.key_max_bytes)?;
        // Allow one extra byte in `range_end`. It is exclusive, so a range that includes a maximum-length key
        // may end at that key plus a zero byte.
        validate_length(range_end, self.key_max_bytes + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterVersion, DeleteRangeRequest, KeyRange, RequestOp};

    fn deletes(count: usize) -> Vec<RequestOp> {
        vec![DeleteRangeRequest::from(KeyRange::key("a")).into(); count]
    }

    fn code(request: &Request, limits: RequestLimits) -> Option<&'static str> {
        request.ensure_within(&limits).err().map(|error| error.code())
    }

    #[test]
    fn what_etcd_takes_beyond_version_1_is_within_the_defaults_and_needs_version_2() {
        let nested = TxnRequest { success: deletes(64), ..TxnRequest::default() };
        for (request, refused_by_version_1) in [
            (Request::put(vec![b'k'; limits::REQUEST_MAX_BYTES - 32], ""), "key_too_large"),
            (Request::put("k", vec![0; limits::REQUEST_MAX_BYTES - 32]), "value_too_large"),
            (Request::all(vec![nested.into(); 64]), "too_many_ops"),
        ] {
            assert_eq!((request.validate(), code(&request, RequestLimits::default())), (Ok(()), None));
            assert_eq!(request.ensure_within_first_version().unwrap_err().code(), refused_by_version_1);
            assert_eq!(request.needs(), ClusterVersion::SECOND);
        }
        assert_eq!(Request::all(deletes(limits::TXN_OPS_MAX_COUNT)).needs(), ClusterVersion::FIRST);
    }

    #[test]
    fn each_limit_follows_its_setting_and_has_its_own_error() {
        let small = RequestLimits { txn_ops_max_count: 3, request_max_bytes: 100 };
        for (request, refused) in [
            (Request::all(deletes(4)), "too_many_ops"),
            (Request::put(vec![b'k'; 101], ""), "key_too_large"),
            (Request::put("k", vec![0; 101]), "value_too_large"),
            (Request::put(vec![b'k'; 60], vec![0; 60]), "request_too_large"),
        ] {
            assert_eq!(code(&request, small), Some(refused));
            assert_eq!(code(&request, RequestLimits::default()), None);
        }
        assert_eq!(code(&Request::all(deletes(3)), small), None);
    }
}
