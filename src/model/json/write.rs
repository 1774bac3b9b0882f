//! The JSON request body of `POST /write`, and the operations that it can contain.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use uuid::Uuid;

use super::{Encoding, FormError, GetForm, RangeForm};
use crate::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::request::Op;
use crate::request_op::Request as OneOf;
use crate::{
    CompactionRequest, Compare, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, Request, RequestOp,
    Revision, Session, TxnRequest, signed,
};

/// A write: exactly one operation, and optionally a session that makes it safe to retry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct WriteForm {
    /// Set a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub put: Option<PutForm>,
    /// Delete a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delete: Option<GetForm>,
    /// Delete all keys with a prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delete_prefix: Option<PrefixForm>,
    /// Set several keys at one revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set_multi: Option<SetMultiForm>,
    /// Compare, then run one of two lists of operations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txn: Option<TxnForm>,
    /// Compact the history before a revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact: Option<CompactForm>,
    /// Identifies the write, so that the cluster applies it only once if the client retries it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<SessionForm>,
    /// The encoding of keys and values in this request and its reply.
    #[serde(default, skip_serializing_if = "Encoding::is_default")]
    pub encoding: Encoding,
    /// Return the keys that each put and delete replaces or deletes. This needs permission to read them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub previous: bool,
    /// Apply the write twice. This field exists only in builds with the `next-version` feature, which
    /// upgrade tests use in place of a future release.
    #[cfg(feature = "next-version")]
    #[serde(default, skip_serializing)]
    pub runs_twice: bool,
}

/// A key and its new value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PutForm {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// The lease to attach the key to, so that the key is deleted when the lease ends; none if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
}

/// All keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrefixForm {
    /// The prefix.
    pub prefix: String,
}

/// The range of keys to delete, from `start` up to but excluding `end`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteRangeForm {
    /// The first key; may be empty.
    pub start: String,
    /// The end of the range, which is excluded. If it is absent, the range has no upper limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
}

/// Several keys, set at one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetMultiForm {
    /// What to set, in order.
    pub pairs: Vec<PutForm>,
}

/// A transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TxnForm {
    /// The comparisons, which must all be true for `success` to run.
    #[serde(default)]
    pub compare: Vec<CompareForm>,
    /// The operations that run if all comparisons are true.
    #[serde(default)]
    pub success: Vec<OpForm>,
    /// The operations that run otherwise.
    #[serde(default)]
    pub failure: Vec<OpForm>,
}

/// One comparison. Its operand is `value` if the target is the key's value, and `number` for any other
/// target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CompareForm {
    /// The key to compare.
    pub key: String,
    /// The property of the key that is compared.
    pub target: CompareWith,
    /// How that property is compared with the operand.
    pub op: CompareOp,
    /// The operand if the target is `value`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The operand for any other target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
}

/// The operator of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CompareOp {
    /// The target equals the operand.
    Equal,
    /// The target differs from the operand.
    NotEqual,
    /// The target is greater than the operand.
    Greater,
    /// The target is less than the operand.
    Less,
}

/// The target of a comparison: the property of the key that is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CompareWith {
    /// The value.
    Value,
    /// The key's version: the number of writes to it, counting the write that created it.
    Version,
    /// The revision at which the key was created.
    CreateRevision,
    /// The revision of the last change.
    ModRevision,
    /// The lease that the key is attached to.
    Lease,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OpForm {
    /// Set a key.
    Put(PutForm),
    /// Delete a key.
    Delete(GetForm),
    /// Delete all keys with a prefix.
    DeletePrefix(PrefixForm),
    /// Delete a range of keys.
    DeleteRange(DeleteRangeForm),
    /// Read a key.
    Get(GetForm),
    /// Read a range.
    Range(RangeForm),
}

/// A compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CompactForm {
    /// The oldest revision that can still be read afterwards.
    pub revision: u64,
}

/// Identifies a write by a client's session and a sequence number, so that the cluster applies it only once
/// if it is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionForm {
    /// The session's ID, a random UUID that the client generates.
    pub id: Uuid,
    /// The write's number in its session, from 1 on. A retry repeats it.
    pub sequence: u64,
    /// A revision that the client saw before it first sent this write. The cluster uses it only for an
    /// unknown session, which may be new or may have been forgotten. If any session may have been forgotten
    /// since this revision, the write could be a retry, so the cluster refuses it.
    #[serde(default)]
    pub since: u64,
}

fn has_prev_kv(op: &OneOf) -> bool {
    match op {
        OneOf::RequestPut(put) => put.prev_kv,
        OneOf::RequestDeleteRange(delete) => delete.prev_kv,
        OneOf::RequestRange(_) | OneOf::RequestTxn(_) => false,
    }
}

/// Sets `prev_kv` in each put and delete. It skips nested transactions, which the JSON API does not support.
fn set_prev_kv(request: &mut Request, prev_kv: bool) {
    match &mut request.op {
        Some(Op::Put(put)) => put.prev_kv = prev_kv,
        Some(Op::DeleteRange(delete)) => delete.prev_kv = prev_kv,
        Some(Op::Txn(txn)) => {
            for op in txn.success.iter_mut().chain(&mut txn.failure) {
                match &mut op.request {
                    Some(OneOf::RequestPut(put)) => put.prev_kv = prev_kv,
                    Some(OneOf::RequestDeleteRange(delete)) => delete.prev_kv = prev_kv,
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

impl WriteForm {
    /// Decodes and validates the request.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_request(self) -> Result<Request, FormError> {
        if self.previous && self.compact.is_some() {
            return Err(FormError::field("previous", "cannot be combined with compact"));
        }
        self.check_one_operation()?;
        let encoding = self.encoding;
        let op: Op = if let Some(PutForm { key, value, lease }) = self.put {
            let (key, value) = (encoding.key(key, &"put.key")?, encoding.value(value, &"put.value")?);
            PutRequest { lease: lease.map_or(0, u64::cast_signed), ..PutRequest::owned(key, value) }.into()
        } else if let Some(GetForm { key }) = self.delete {
            DeleteRangeRequest::from(KeyRange::owned_key(encoding.key(key, &"delete.key")?)).into()
        } else if let Some(PrefixForm { prefix }) = self.delete_prefix {
            let prefix = encoding.decode(prefix, &"delete_prefix.prefix")?;
            DeleteRangeRequest::from(KeyRange::owned_prefix(prefix)).into()
        } else if let Some(set_multi) = self.set_multi {
            TxnRequest { success: set_multi.into_ops(encoding)?, ..TxnRequest::default() }.into()
        } else if let Some(txn) = self.txn {
            txn.into_txn(encoding)?.into()
        } else {
            let CompactForm { revision } = self.compact.expect("exactly one operation was sent");
            // Set etcd's `physical` flag, which makes the reply wait for the deletion of the compacted
            // history. An operator who compacts by hand is waiting for disk space to be freed.
            CompactionRequest { revision: signed(revision), physical: true }.into()
        };
        let session = self.session.map(|form| Session::of(form.id, form.sequence, signed(form.since).into()));
        let mut request = Request { session, ..Request::new(op) };
        if self.previous {
            set_prev_kv(&mut request, true);
        }
        #[cfg(feature = "next-version")]
        let request = Request { runs_twice: self.runs_twice, ..request };
        Ok(request)
    }

    fn check_one_operation(&self) -> Result<(), FormError> {
        FormError::exactly_one(
            "the request",
            "put, delete, delete_prefix, set_multi, txn, compact",
            &[
                ("put", self.put.is_some()),
                ("delete", self.delete.is_some()),
                ("delete_prefix", self.delete_prefix.is_some()),
                ("set_multi", self.set_multi.is_some()),
                ("txn", self.txn.is_some()),
                ("compact", self.compact.is_some()),
            ],
        )
    }

    /// Converts a request to its JSON body. The request must be a transaction or a compaction. If any put or
    /// delete has `prev_kv`, the body asks for the previous values of all.
    ///
    /// # Errors
    /// [`FormError::NotUtf8`], unless the encoding is base64, and [`FormError::Field`] for a request that the
    /// JSON API does not support.
    pub fn from_request(request: &Request, encoding: Encoding) -> Result<Self, FormError> {
        let session = request.session.as_ref().map(|session| SessionForm {
            id: session.uuid().expect("a client draws whole ids"),
            sequence: session.sequence,
            since: Revision::from(session.since).0,
        });
        let form = Self { session, encoding, ..Self::default() };
        match &request.op {
            Some(Op::Txn(txn)) if txn.any(&has_prev_kv) => {
                let mut plain = request.clone();
                set_prev_kv(&mut plain, false);
                Ok(Self { previous: true, ..Self::from_request(&plain, encoding)? })
            }
            Some(Op::Txn(txn)) => Ok(Self { txn: Some(TxnForm::new(txn, encoding)?), ..form }),
            Some(Op::Compaction(compaction)) => {
                let revision = Revision::from(compaction.revision).0;
                Ok(Self { compact: Some(CompactForm { revision }), ..form })
            }
            _ => Err(FormError::field("the request", "is neither a transaction nor a compaction")),
        }
    }
}

impl SetMultiForm {
    fn into_ops(self, encoding: Encoding) -> Result<Vec<RequestOp>, FormError> {
        if self.pairs.is_empty() {
            return Err(FormError::field("set_multi.pairs", "is empty: send at least one pair"));
        }
        self.pairs
            .into_iter()
            .enumerate()
            .map(|(index, pair)| {
                OpForm::Put(pair).into_op(encoding, &format_args!("set_multi.pairs[{index}]"))
            })
            .collect()
    }
}

impl TxnForm {
    /// Decodes and validates the transaction.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_txn(self, encoding: Encoding) -> Result<TxnRequest, FormError> {
        let ops = |forms: Vec<OpForm>, name: &str| {
            forms
                .into_iter()
                .enumerate()
                .map(|(index, op)| {
                    let op_at = op.name();
                    op.into_op(encoding, &format_args!("{name}[{index}].{op_at}"))
                })
                .collect::<Result<Vec<_>, _>>()
        };
        let compare = self.compare.into_iter().enumerate();
        let compare =
            compare.map(|(index, form)| form.into_compare(encoding, &format_args!("txn.compare[{index}]")));
        Ok(TxnRequest {
            compare: compare.collect::<Result<_, _>>()?,
            success: ops(self.success, "txn.success")?,
            failure: ops(self.failure, "txn.failure")?,
        })
    }

    fn new(txn: &TxnRequest, encoding: Encoding) -> Result<Self, FormError> {
        let ops =
            |ops: &[RequestOp]| ops.iter().map(|op| OpForm::new(op, encoding)).collect::<Result<_, _>>();
        let compare = txn.compare.iter().map(|compare| CompareForm::new(compare, encoding));
        Ok(Self {
            compare: compare.collect::<Result<_, _>>()?,
            success: ops(&txn.success)?,
            failure: ops(&txn.failure)?,
        })
    }
}

impl CompareForm {
    fn into_compare(self, encoding: Encoding, at: &dyn Display) -> Result<Compare, FormError> {
        let key = encoding.key(self.key, &format_args!("{at}.key"))?;
        let number =
            self.number.map(if self.target == CompareWith::Lease { u64::cast_signed } else { signed });
        let operand = match (self.target, self.value, number) {
            (CompareWith::Value, Some(value), None) => {
                TargetUnion::Value(encoding.value(value, &format_args!("{at}.value"))?)
            }
            (CompareWith::Version, None, Some(number)) => TargetUnion::Version(number),
            (CompareWith::CreateRevision, None, Some(number)) => TargetUnion::CreateRevision(number),
            (CompareWith::ModRevision, None, Some(number)) => TargetUnion::ModRevision(number),
            (CompareWith::Lease, None, Some(number)) => TargetUnion::Lease(number),
            (CompareWith::Value, ..) => {
                return Err(FormError::field(
                    at,
                    "compares the value, so it needs \"value\" and must not have \"number\"",
                ));
            }
            _ => {
                let problem = "compares a number, so it needs \"number\" and must not have \"value\"";
                return Err(FormError::field(at, problem));
            }
        };
        let result = match self.op {
            CompareOp::Equal => CompareResult::Equal,
            CompareOp::NotEqual => CompareResult::NotEqual,
            CompareOp::Greater => CompareResult::Greater,
            CompareOp::Less => CompareResult::Less,
        };
        Ok(Compare::owned(key, result, operand))
    }

    fn new(compare: &Compare, encoding: Encoding) -> Result<Self, FormError> {
        let unsayable = |what| FormError::field("txn.compare", what);
        if !compare.range_end.is_empty() {
            return Err(unsayable("compares a range, which the JSON API does not support"));
        }
        let number = |number: &i64| match u64::try_from(*number) {
            Ok(number) => Ok((None, Some(number))),
            Err(_) => Err(unsayable("compares a negative number, which the JSON API does not support")),
        };
        let (value, number) = match &compare.target_union {
            Some(TargetUnion::Value(value)) => (Some(encoding.encode(value, &"txn.compare.value")?), None),
            Some(
                TargetUnion::Version(operand)
                | TargetUnion::CreateRevision(operand)
                | TargetUnion::ModRevision(operand),
            ) => number(operand)?,
            Some(TargetUnion::Lease(id)) => (None, Some(id.cast_unsigned())),
            None => number(&0)?,
        };
        let target = match compare.target() {
            CompareTarget::Version => CompareWith::Version,
            CompareTarget::Create => CompareWith::CreateRevision,
            CompareTarget::Mod => CompareWith::ModRevision,
            CompareTarget::Value => CompareWith::Value,
            CompareTarget::Lease => CompareWith::Lease,
        };
        let op = match compare.result() {
            CompareResult::Equal => CompareOp::Equal,
            CompareResult::NotEqual => CompareOp::NotEqual,
            CompareResult::Greater => CompareOp::Greater,
            CompareResult::Less => CompareOp::Less,
        };
        Ok(Self { key: encoding.encode(&compare.key, &"txn.compare.key")?, target, op, value, number })
    }
}

impl OpForm {
    fn name(&self) -> &'static str {
        match self {
            Self::Put(_) => "put",
            Self::Delete(_) => "delete",
            Self::DeletePrefix(_) => "delete_prefix",
            Self::DeleteRange(_) => "delete_range",
            Self::Get(_) => "get",
            Self::Range(_) => "range",
        }
    }

    fn into_op(self, encoding: Encoding, at: &dyn Display) -> Result<RequestOp, FormError> {
        let key = |key| encoding.key(key, &format_args!("{at}.key"));
        let delete = |range| DeleteRangeRequest::from(range).into();
        Ok(match self {
            Self::Put(form) => {
                let value = encoding.value(form.value, &format_args!("{at}.value"))?;
                PutRequest {
                    lease: form.lease.map_or(0, u64::cast_signed),
                    ..PutRequest::owned(key(form.key)?, value)
                }
                .into()
            }
            Self::Delete(form) => delete(KeyRange::owned_key(key(form.key)?)),
            Self::DeletePrefix(form) => {
                delete(KeyRange::owned_prefix(encoding.decode(form.prefix, &format_args!("{at}.prefix"))?))
            }
            Self::DeleteRange(DeleteRangeForm { start, end }) => {
                let form = RangeForm { start: Some(start), end, ..RangeForm::default() };
                delete(form.into_request(encoding, at)?.range())
            }
            Self::Get(form) => RangeRequest::from(KeyRange::owned_key(key(form.key)?)).into(),
            Self::Range(form) => form.into_request(encoding, at)?.into(),
        })
    }

    fn new(op: &RequestOp, encoding: Encoding) -> Result<Self, FormError> {
        Ok(match &op.request {
            Some(OneOf::RequestPut(put)) if !put.prev_kv && !put.ignore_value && !put.ignore_lease => {
                Self::Put(PutForm {
                    key: encoding.encode(&put.key, &"put.key")?,
                    value: encoding.encode(&put.value, &"put.value")?,
                    lease: (put.lease != 0).then_some(put.lease.cast_unsigned()),
                })
            }
            Some(OneOf::RequestDeleteRange(delete)) if delete.prev_kv => {
                return Err(FormError::field("delete.prev_kv", "is not supported by the JSON API"));
            }
            Some(OneOf::RequestDeleteRange(delete)) if delete.range().is_key() => {
                Self::Delete(GetForm { key: encoding.encode(&delete.key, &"delete.key")? })
            }
            Some(OneOf::RequestDeleteRange(delete)) => {
                let RangeForm { start, end, .. } = RangeForm::new(&delete.range().into(), encoding)?;
                Self::DeleteRange(DeleteRangeForm { start: start.unwrap_or_default(), end })
            }
            Some(OneOf::RequestRange(range)) if *range == KeyRange::owned_key(range.key.clone()).into() => {
                Self::Get(GetForm { key: encoding.encode(&range.key, &"get.key")? })
            }
            Some(OneOf::RequestRange(range)) if range.at_revision().is_some() => {
                return Err(FormError::field(
                    "range.revision",
                    "is not supported in a transaction of the JSON API",
                ));
            }
            Some(OneOf::RequestRange(range)) => Self::Range(RangeForm::new(range, encoding)?),
            _ => return Err(FormError::field("an operation", "is not supported by the JSON API")),
        })
    }
}
