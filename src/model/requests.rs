//! Builds and validates write requests, and the sessions that make them safe to retry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::compare::{CompareResult, CompareTarget, TargetUnion};
use super::range::{copy, validate_key};
use super::reply::Outcome;
use super::request::Op;
use super::request_op::Request as OneOf;
use super::response_op::Response;
use super::written::{Conflicting, Written};
use super::{
    Admission, CompactionRequest, Compare, DeleteRangeRequest, HistoryPurge, KeyRange, KeyValue, KvError,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, Reply, ReplyShare, Request, RequestOp,
    ResponseOp, Revision, Session, TxnRequest, limits,
};
use crate::error::bad;

impl Session {
    /// Creates a session with a random ID and the sequence number 1, for the session's first write. `since`
    /// is a revision that the client has already seen.
    pub fn new(since: Revision) -> Self {
        Self::of(Uuid::new_v4(), 1, since)
    }

    /// Identifies the write with the number `sequence` in the session `id`.
    pub fn of(id: Uuid, sequence: u64, since: Revision) -> Self {
        Self { id: Bytes::copy_from_slice(id.as_bytes()), sequence, since: since.into() }
    }

    /// The session's ID, or `None` if the field does not have 16 bytes.
    pub fn uuid(&self) -> Option<Uuid> {
        Uuid::from_slice(&self.id).ok()
    }
}

impl Request {
    /// A request without a session.
    pub fn new(op: impl Into<Op>) -> Self {
        Self { op: Some(op.into()), ..Self::default() }
    }

    /// Creates a request that sets one key.
    pub fn put(key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        Self::new(PutRequest::new(key, value))
    }

    /// Creates a request that deletes all keys in `range`.
    pub fn delete(range: KeyRange) -> Self {
        Self::new(DeleteRangeRequest::from(range))
    }

    /// Creates a transaction without comparisons, which runs all the given operations at one revision.
    pub fn all(success: Vec<RequestOp>) -> Self {
        Self::new(TxnRequest { success, ..TxnRequest::default() })
    }

    /// Creates a request that compacts the history before `revision`.
    pub fn compact(revision: Revision) -> Self {
        Self::new(CompactionRequest { revision: revision.into(), physical: false })
    }

    /// Attaches a session to the request, which makes it safe to retry.
    #[must_use]
    pub fn within(self, session: Session) -> Self {
        Self { session: Some(session), ..self }
    }

    /// Returns the request's operation.
    ///
    /// # Panics
    /// If the request has no operation. [`Request::validate`] refuses such a request.
    pub fn op(&self) -> &Op {
        self.op.as_ref().expect("a request is validated before it is used")
    }

    /// Whether the reply to this request may contain keys.
    pub fn reads(&self) -> bool {
        match &self.op {
            Some(Op::Put(put)) => put.prev_kv,
            Some(Op::DeleteRange(delete)) => delete.prev_kv,
            Some(Op::Txn(txn)) => txn.reads(),
            _ => false,
        }
    }

    /// Whether the request may delete many keys, even if the request itself is small. That is true of a range
    /// delete, also inside a transaction, and of a lease revocation.
    pub fn may_delete_many(&self) -> bool {
        match &self.op {
            Some(Op::DeleteRange(delete)) => !delete.range_end.is_empty(),
            Some(Op::Txn(txn)) => {
                txn.any(&|op| matches!(op, OneOf::RequestDeleteRange(delete) if !delete.range_end.is_empty()))
            }
            Some(Op::LeaseRevoke(_)) => true,
            _ => false,
        }
    }

    /// Whether the request has an operation and, if that is a transaction, this build recognizes all of its
    /// comparison and sort options. The check is needed because protobuf decoding treats an unknown enum
    /// value as the enum's first variant.
    pub fn is_known(&self) -> bool {
        match &self.op {
            None => false,
            Some(Op::Txn(txn)) => txn.is_known(),
            Some(_) => true,
        }
    }

    /// Whether the request is safe to retry without a session, even if the first attempt may already have
    /// been applied.
    pub fn is_idempotent(&self) -> bool {
        match &self.op {
            Some(Op::Restore(step)) => step.is_idempotent(),
            Some(Op::HistoryPurge(_) | Op::Noop(_)) => true,
            _ => false,
        }
    }

    /// Checks that a transaction does not put a key twice, or both put and delete the same key. A nested
    /// transaction may still delete a key that an earlier nested transaction puts. A request that breaks this
    /// rule needs cluster version 2.
    ///
    /// # Errors
    ///
    /// [`KvError::DuplicateKey`].
    pub fn ensure_distinct_keys(&self) -> Result<(), KvError> {
        self.ensure_no_conflict(Conflicting::AllDeletes)
    }

    /// Like [`Self::ensure_distinct_keys`], with etcd's exception: a transaction may delete a range without
    /// an end, and also put keys in it.
    ///
    /// # Errors
    ///
    /// [`KvError::DuplicateKey`].
    #[doc(hidden)]
    pub fn ensure_distinct_keys_as_etcd(&self) -> Result<(), KvError> {
        self.ensure_no_conflict(Conflicting::BoundedDeletes)
    }

    fn ensure_no_conflict(&self, conflicting: Conflicting) -> Result<(), KvError> {
        let Some(Op::Txn(txn)) = &self.op else { return Ok(()) };
        [&txn.success, &txn.failure].into_iter().try_for_each(|list| Written::by(list, conflicting).map(drop))
    }

    /// Checks the rules and limits that do not depend on configuration. A node also checks the request
    /// against its configured limits, with [`Self::ensure_within`].
    ///
    /// # Errors
    ///
    /// If the request is malformed, exceeds one of the fixed [`limits`], or is an admission request, which
    /// clients may not send.
    pub fn validate(&self) -> Result<(), KvError> {
        self.ensure_within(&limits::RequestLimits::CEILING)?;
        if let Some(session) = &self.session {
            if session.sequence == 0 {
                return Err(KvError::ZeroSequence);
            }
            if session.uuid().is_none() {
                return Err(bad(format!("the session ID has {} bytes, but must have 16", session.id.len())));
            }
        }
        match &self.op {
            None => Err(bad("it contains no operation that this version supports".to_owned())),
            Some(Op::Put(put)) => put.validate(),
            Some(Op::DeleteRange(delete)) => validate_key(&delete.key),
            Some(Op::Txn(txn)) => txn.validate_each(1),
            Some(Op::Compaction(_) | Op::HistoryPurge(_) | Op::LeaseRevoke(_) | Op::Noop(_)) => Ok(()),
            Some(Op::LeaseGrant(grant)) => grant.validate(),
            Some(Op::Restore(step)) => step.validate(),
            Some(Op::Auth(change)) => change.validate(),
            // Only the leader may create admission requests, which control who may join the cluster. A client
            // that could send one could let any node join.
            Some(Op::Admission(_)) => Err(KvError::NotForClients),
        }
    }
}

impl PutRequest {
    /// Creates a put that sets `key` to `value`.
    pub fn new(key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        Self::owned(copy(key), value.into())
    }

    /// Like [`Self::new`], without a copy of the key.
    #[doc(hidden)]
    pub fn owned(key: Bytes, value: Bytes) -> Self {
        Self { key, value, ..Self::default() }
    }

    fn validate(&self) -> Result<(), KvError> {
        validate_key(&self.key)?;
        if self.ignore_value && !self.value.is_empty() {
            return Err(KvError::ValueProvided);
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(KvError::LeaseProvided);
        }
        Ok(())
    }
}

impl LeaseGrantRequest {
    fn validate(&self) -> Result<(), KvError> {
        let max_s = limits::LEASE_TTL_MAX_S;
        if self.ttl > max_s {
            return Err(KvError::LeaseTooLong { ttl_s: self.ttl, max_s });
        }
        // A grant needs an ID by this point, so that every replica creates the same lease. If the client gave
        // none, the member that accepted the request must already have chosen one.
        if self.id == 0 { Err(bad("the lease has no ID".to_owned())) } else { Ok(()) }
    }
}

impl From<KeyRange> for DeleteRangeRequest {
    fn from(KeyRange { key, range_end }: KeyRange) -> Self {
        Self { key, range_end, prev_kv: false }
    }
}

impl DeleteRangeRequest {
    /// The keys that are to be deleted.
    pub fn range(&self) -> KeyRange {
        KeyRange { key: self.key.clone(), range_end: self.range_end.clone() }
    }
}

impl Compare {
    /// Creates a transaction condition that compares a property of `key` with `operand`, using the operator
    /// `result`. The variant of `operand` selects the property, such as the value or the version.
    pub fn new(key: impl AsRef<[u8]>, result: CompareResult, operand: TargetUnion) -> Self {
        Self::owned(copy(key), result, operand)
    }

    /// Like [`Self::new`], without a copy of the key.
    #[doc(hidden)]
    pub fn owned(key: Bytes, result: CompareResult, operand: TargetUnion) -> Self {
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        let (result, target) = (result.into(), target.into());
        Self { result, target, key, range_end: Bytes::new(), target_union: Some(operand) }
    }

    /// The keys that are compared.
    pub fn range(&self) -> KeyRange {
        KeyRange { key: self.key.clone(), range_end: self.range_end.clone() }
    }

    fn is_known(&self) -> bool {
        CompareResult::try_from(self.result).is_ok() && CompareTarget::try_from(self.target).is_ok()
    }

    fn validate(&self) -> Result<(), KvError> {
        validate_key(&self.key)?;
        if !self.is_known() {
            return Err(bad("unknown comparison operator or target".to_owned()));
        }
        Ok(())
    }
}

impl TxnRequest {
    /// Whether the transaction has a put in either branch, including nested transactions.
    pub fn puts(&self) -> bool {
        self.any(&|op| matches!(op, OneOf::RequestPut(_)))
    }

    /// Whether the transaction is read-only: both branches contain only range reads, including in nested
    /// transactions.
    pub fn only_reads(&self) -> bool {
        !self.any(&|op| !matches!(op, OneOf::RequestRange(_)))
    }

    /// Whether a node may answer this transaction from its local state. This requires at least one operation,
    /// and every operation must be a range read with etcd's `serializable` flag.
    pub fn is_serializable(&self) -> bool {
        let is_serializable = |op: &OneOf| matches!(op, OneOf::RequestRange(range) if range.serializable);
        self.any(&is_serializable) && !self.any(&|op| !is_serializable(op))
    }

    /// Whether `meets` returns true for any range read, put or delete in either branch, including nested
    /// transactions.
    pub(crate) fn any(&self, meets: &dyn Fn(&OneOf) -> bool) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match &op.request {
            Some(OneOf::RequestTxn(txn)) => txn.any(meets),
            Some(op) => meets(op),
            None => false,
        })
    }

    /// Whether this build knows every comparison and sort option in the transaction.
    fn is_known(&self) -> bool {
        let is_known = |op: &RequestOp| match &op.request {
            Some(OneOf::RequestRange(range)) => range.is_known(),
            Some(OneOf::RequestTxn(txn)) => txn.is_known(),
            _ => true,
        };
        self.compare.iter().all(Compare::is_known) && self.success.iter().chain(&self.failure).all(is_known)
    }

    /// Whether the transaction's reply may contain keys, because it has a range read, or a put or delete that
    /// asks for previous values.
    fn reads(&self) -> bool {
        self.any(&|op| match op {
            OneOf::RequestPut(put) => put.prev_kv,
            OneOf::RequestDeleteRange(delete) => delete.prev_kv,
            OneOf::RequestRange(_) | OneOf::RequestTxn(_) => true,
        })
    }

    fn validate_each(&self, depth: usize) -> Result<(), KvError> {
        if depth > limits::TXN_DEPTH_MAX_COUNT {
            return Err(bad(format!(
                "transactions are nested more than {} levels deep",
                limits::TXN_DEPTH_MAX_COUNT
            )));
        }
        self.compare.iter().try_for_each(Compare::validate)?;
        for op in self.success.iter().chain(&self.failure) {
            match &op.request {
                Some(OneOf::RequestRange(range)) => range.validate()?,
                Some(OneOf::RequestPut(put)) => put.validate()?,
                Some(OneOf::RequestDeleteRange(delete)) => validate_key(&delete.key)?,
                Some(OneOf::RequestTxn(txn)) => txn.validate_each(depth + 1)?,
                None => {
                    return Err(bad(
                        "the transaction has an operation that this version does not support".to_owned()
                    ));
                }
            }
        }
        Ok(())
    }
}

macro_rules! kinds {
    ($($message:ty => $op:path, $one_of:path;)*) => {$(
        impl From<$message> for Op {
            fn from(message: $message) -> Self {
                $op(message)
            }
        }

        impl From<$message> for RequestOp {
            fn from(message: $message) -> Self {
                Self { request: Some($one_of(message)) }
            }
        }
    )*};
}

kinds! {
    PutRequest => Op::Put, OneOf::RequestPut;
    DeleteRangeRequest => Op::DeleteRange, OneOf::RequestDeleteRange;
    TxnRequest => Op::Txn, OneOf::RequestTxn;
}

impl From<RangeRequest> for RequestOp {
    fn from(message: RangeRequest) -> Self {
        Self { request: Some(OneOf::RequestRange(message)) }
    }
}

impl From<CompactionRequest> for Op {
    fn from(message: CompactionRequest) -> Self {
        Self::Compaction(message)
    }
}

impl From<HistoryPurge> for Op {
    fn from(message: HistoryPurge) -> Self {
        Self::HistoryPurge(message)
    }
}

impl From<LeaseGrantRequest> for Op {
    fn from(message: LeaseGrantRequest) -> Self {
        Self::LeaseGrant(message)
    }
}

impl From<LeaseRevokeRequest> for Op {
    fn from(message: LeaseRevokeRequest) -> Self {
        Self::LeaseRevoke(message)
    }
}

impl From<Admission> for Op {
    fn from(message: Admission) -> Self {
        Self::Admission(message)
    }
}

/// The reply to a write, together with the memory that the node has reserved for that reply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriteReply {
    pub reply: Reply,
    #[serde(skip)]
    pub share: ReplyShare,
}

impl From<Reply> for WriteReply {
    fn from(reply: Reply) -> Self {
        Self { reply, share: ReplyShare::default() }
    }
}

impl Reply {
    /// Returns the result of each operation that a transaction ran. The slice is empty if the request was not
    /// a transaction.
    pub fn responses(&self) -> &[ResponseOp] {
        match &self.outcome {
            Some(Outcome::Txn(txn)) => &txn.responses,
            _ => &[],
        }
    }

    /// Returns the keys that the reads of a transaction have found, in the order of those reads. A key that
    /// does not exist is left out.
    pub fn found(&self) -> impl Iterator<Item = &KeyValue> {
        self.responses().iter().flat_map(|op| match &op.response {
            Some(Response::ResponseRange(range)) => range.kvs.as_slice(),
            _ => &[],
        })
    }

    /// Whether every comparison was true. It is also true if the request had no comparisons.
    pub fn succeeded(&self) -> bool {
        match &self.outcome {
            Some(Outcome::Txn(txn)) => txn.succeeded,
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str) -> RequestOp {
        PutRequest::new(key, "").into()
    }

    fn delete(range: KeyRange) -> RequestOp {
        DeleteRangeRequest::from(range).into()
    }

    fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        TxnRequest { compare: Vec::new(), success, failure }.into()
    }

    #[test]
    fn key_that_is_written_twice_is_refused_unless_only_one_of_the_writes_can_run() {
        let both = |ops| Request::all(ops).ensure_distinct_keys();
        let twice = |key: &str| Err(KvError::DuplicateKey { key: key.to_owned() });
        assert_eq!(both(vec![put("a"), put("a")]), twice("a"));
        assert_eq!(both(vec![put("ab"), delete(KeyRange::prefix("a"))]), twice("ab"), "in whatever order");
        assert_eq!(both(vec![put("a"), nested(vec![put("a")], vec![])]), twice("a"));
        assert_eq!(both(vec![delete(KeyRange::all()), nested(vec![], vec![put("b")])]), twice("b"));
        assert_eq!(both(vec![nested(vec![put("a")], vec![]), nested(vec![], vec![put("a")])]), twice("a"));
        assert_eq!(both(vec![nested(vec![put("a")], vec![put("a")])]), Ok(()));
        assert_eq!(both(vec![delete(KeyRange::key("a")), delete(KeyRange::all()), put("b")]), twice("b"));
        let either = TxnRequest { success: vec![put("a")], failure: vec![put("a")], ..TxnRequest::default() };
        assert_eq!(Request::new(either).ensure_distinct_keys(), Ok(()));
        let repeated = Request::all(vec![put("a"), put("a")]);
        assert_eq!((repeated.validate(), repeated.needs()), (Ok(()), crate::ClusterVersion::SECOND));
    }

    #[test]
    fn etcd_allows_a_put_only_into_a_deleted_range_without_an_end() {
        let all = || delete(KeyRange::all());
        for ops in [vec![all(), put("a")], vec![put("a"), all()], vec![nested(vec![all()], vec![]), put("a")]]
        {
            let request = Request::all(ops);
            assert_eq!(request.ensure_distinct_keys_as_etcd(), Ok(()));
            assert_eq!(request.needs(), crate::ClusterVersion::SECOND);
        }
        for other in [delete(KeyRange::prefix("a")), delete(KeyRange::key("a")), put("a")] {
            assert!(Request::all(vec![all(), other, put("a")]).ensure_distinct_keys_as_etcd().is_err());
        }
    }

    #[test]
    fn request_that_makes_no_sense_is_refused_by_name() {
        let code = |request: Request| request.validate().unwrap_err().code();
        assert_eq!(code(Request::default()), "bad_request");
        assert_eq!(code(Request::all(vec![RequestOp::default()])), "bad_request");
        assert_eq!(code(Request::put("", "")), "empty_key");
        assert_eq!(
            code(Request::put("a", "b").within(Session { sequence: 1, ..Session::default() })),
            "bad_request"
        );
        assert_eq!(
            code(Request::put("a", "b").within(Session::of(Uuid::nil(), 0, Revision(0)))),
            "zero_sequence"
        );
        let put = PutRequest { ignore_value: true, ..PutRequest::new("a", "b") };
        assert_eq!(code(Request::new(put)), "value_provided");
        let put = PutRequest { lease: 7, ignore_lease: true, ..PutRequest::new("a", "b") };
        assert_eq!(code(Request::new(put)), "lease_provided");
        let grant = |ttl, id| Request::new(LeaseGrantRequest { ttl, id });
        assert_eq!(grant(-1, 7).validate(), Ok(()), "it gets the shortest time to live");
        assert_eq!(code(grant(60, 0)), "bad_request");
        assert_eq!(code(grant(i64::MAX, 7)), "lease_too_long");
        let unknown =
            Compare { result: 9, ..Compare::new("a", CompareResult::Equal, TargetUnion::Version(1)) };
        let txn = TxnRequest { compare: vec![unknown], ..TxnRequest::default() };
        assert_eq!(code(Request::new(txn)), "bad_request");
    }
}
