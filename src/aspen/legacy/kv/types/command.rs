//! Writes and their replies.

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::json::{CompareOp, FormError};
use aspen_model::response_op::Response;
use aspen_model::{DeleteRangeRequest, PutRequest, Reply, RequestOp, Revision, TxnRequest, limits, signed};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::error::KvError;
use super::key::{Key, Value};
use super::member::{MemberOp, MemberOpResult};
use super::read::{KeyRange, RangeReply};
use super::restore::RestoreStep;

/// Names a sequence of writes by one client, of which at most one is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub Uuid);

/// Makes a write safe to retry: the cluster applies it once and repeats the first reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTag {
    pub id: SessionId,
    /// The number of the write in its session, from 1. A retry repeats it.
    pub sequence: u64,
    /// A revision that the client had seen before it first sent the write.
    pub since: Revision,
}

/// A write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Present if the client may retry the command.
    pub session: Option<SessionTag>,
    pub op: WriteOp,
}

/// What a command does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteOp {
    Txn(Txn),
    /// Drops the history before this revision.
    Compact {
        revision: Revision,
    },
    Restore(RestoreStep),
    /// No client may send this.
    Member(MemberOp),
}

/// Runs `success` if all comparisons hold, and `failure` otherwise, at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub success: Vec<TxnOp>,
    pub failure: Vec<TxnOp>,
}

/// One comparison. An absent key has version and revisions 0. As in etcd, no comparison of its value holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    pub key: Key,
    pub op: CompareOp,
    pub target: CompareTarget,
}

/// The property of a key that is compared, with the operand.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareTarget {
    Value(Value),
    Version(u64),
    CreateRevision(Revision),
    ModRevision(Revision),
}

/// One operation of a transaction. It sees the effects of the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOp {
    /// Sets a key. Lease 0 is none.
    Put {
        key: Key,
        value: Value,
        lease: u64,
    },
    Delete {
        range: KeyRange,
    },
    Range {
        range: KeyRange,
        limit: Option<u64>,
        keys_only: bool,
    },
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    Put,
    /// `more` is always false, because a delete removes its whole range.
    Delete {
        deleted: u64,
        more: bool,
    },
    Range(RangeReply),
    Member(MemberOpResult),
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteReply {
    /// The store's revision after the command.
    pub revision: Revision,
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// One for each operation that ran.
    pub results: Vec<OpResult>,
    /// Whether this repeats the reply to an earlier attempt.
    pub replayed: bool,
}

impl SessionId {
    /// Generates an id.
    pub fn random() -> Self {
        Self(Uuid::new_v4())
    }
}

impl Command {
    /// A command without a session.
    pub fn new(op: WriteOp) -> Self {
        Self { session: None, op }
    }

    /// Sets one key.
    pub fn put(key: Key, value: Value) -> Self {
        Self::ops(vec![TxnOp::Put { key, value, lease: 0 }])
    }

    /// Deletes the keys of a range.
    pub fn delete(range: KeyRange) -> Self {
        Self::ops(vec![TxnOp::Delete { range }])
    }

    /// Runs operations at one revision, without a condition.
    pub fn ops(success: Vec<TxnOp>) -> Self {
        Self::new(WriteOp::Txn(Txn { success, ..Txn::default() }))
    }

    /// Length of all keys and values that it names.
    pub fn payload_bytes(&self) -> usize {
        match &self.op {
            WriteOp::Txn(Txn { compare, success, failure }) => {
                let compared = compare.iter().map(Compare::payload_bytes);
                compared.chain(success.iter().chain(failure).map(TxnOp::payload_bytes)).sum()
            }
            WriteOp::Restore(RestoreStep::Chunk { rows, .. }) => rows.len(),
            WriteOp::Compact { .. } | WriteOp::Restore(_) | WriteOp::Member(_) => 0,
        }
    }

    /// Checks all limits except that on the total size.
    ///
    /// # Errors
    /// The error of the first limit that is exceeded.
    pub fn validate(&self) -> Result<(), KvError> {
        if self.session.is_some_and(|session| session.sequence == 0) {
            return Err(KvError::ZeroSequence);
        }
        match &self.op {
            WriteOp::Txn(txn) => txn.validate(),
            WriteOp::Compact { .. } => Ok(()),
            WriteOp::Restore(step) => {
                Ok(aspen_model::Request::new(aspen_model::RestoreStep::from(step)).validate()?)
            }
            WriteOp::Member(_) => Err(KvError::NotForClients),
        }
    }

    /// Whether a retry is harmless even without a session.
    pub fn is_idempotent(&self) -> bool {
        matches!(self.op, WriteOp::Compact { .. } | WriteOp::Restore(_))
    }
}

impl Txn {
    fn validate(&self) -> Result<(), KvError> {
        let ops = self.compare.len().max(self.success.len()).max(self.failure.len());
        if ops > limits::TXN_OPS_MAX_COUNT {
            return Err(KvError::TooManyOps { ops, max_ops: limits::TXN_OPS_MAX_COUNT });
        }
        for compare in &self.compare {
            compare.key.validate()?;
            if let CompareTarget::Value(value) = &compare.target {
                value.validate()?;
            }
        }
        self.success.iter().chain(&self.failure).try_for_each(|op| match op {
            TxnOp::Put { key, value, .. } => key.validate().and_then(|()| value.validate()),
            TxnOp::Delete { range } | TxnOp::Range { range, .. } => range.validate(),
        })
    }

    /// The transaction as etcd's message.
    pub(crate) fn into_message(self) -> Result<TxnRequest, FormError> {
        let messages = |ops: Vec<TxnOp>| ops.into_iter().map(TxnOp::into_message).collect::<Result<_, _>>();
        Ok(TxnRequest {
            compare: self.compare.into_iter().map(Compare::into_message).collect(),
            success: messages(self.success)?,
            failure: messages(self.failure)?,
        })
    }
}

impl Compare {
    fn payload_bytes(&self) -> usize {
        let operand = if let CompareTarget::Value(value) = &self.target { value.as_bytes().len() } else { 0 };
        self.key.as_bytes().len() + operand
    }

    fn into_message(self) -> aspen_model::Compare {
        let result = match self.op {
            CompareOp::Equal => CompareResult::Equal,
            CompareOp::NotEqual => CompareResult::NotEqual,
            CompareOp::Greater => CompareResult::Greater,
            CompareOp::Less => CompareResult::Less,
        };
        let operand = match self.target {
            CompareTarget::Value(value) => TargetUnion::Value(value.into_bytes()),
            CompareTarget::Version(version) => TargetUnion::Version(signed(version)),
            CompareTarget::CreateRevision(revision) => TargetUnion::CreateRevision(signed(revision.0)),
            CompareTarget::ModRevision(revision) => TargetUnion::ModRevision(signed(revision.0)),
        };
        aspen_model::Compare::new(self.key.into_bytes(), result, operand)
    }
}

impl TxnOp {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.as_bytes().len() + value.as_bytes().len(),
            Self::Delete { range } | Self::Range { range, .. } => range.payload_bytes(),
        }
    }

    fn into_message(self) -> Result<RequestOp, FormError> {
        Ok(match self {
            // That release had no leases, so its number must not name one of today's.
            Self::Put { key, value, lease: _ } => {
                PutRequest::new(key.into_bytes(), value.into_bytes()).into()
            }
            Self::Delete { range } => DeleteRangeRequest::from(aspen_model::KeyRange::from(range)).into(),
            Self::Range { range, limit, keys_only } => range.read(limit, keys_only)?.into(),
        })
    }
}

impl WriteReply {
    /// Length of all keys and values that were read.
    pub fn payload_bytes(&self) -> usize {
        let read =
            |result: &OpResult| if let OpResult::Range(range) = result { range.payload_bytes() } else { 0 };
        self.results.iter().map(read).sum()
    }
}

impl From<Reply> for WriteReply {
    fn from(reply: Reply) -> Self {
        let results = reply.responses().iter().filter_map(|op| match op.response.clone()? {
            Response::ResponsePut(_) => Some(OpResult::Put),
            Response::ResponseDeleteRange(delete) => {
                Some(OpResult::Delete { deleted: delete.deleted.cast_unsigned(), more: false })
            }
            Response::ResponseRange(range) => Some(OpResult::Range(range.into())),
            // A `Txn` cannot be nested.
            Response::ResponseTxn(_) => None,
        });
        Self {
            revision: reply.revision.into(),
            succeeded: reply.succeeded(),
            results: results.collect(),
            replayed: reply.replayed,
        }
    }
}
