//! The answer of `POST /write`: what the operations did.

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use super::{Encoding, FormError, KeyValueForm};
use crate::reply::Outcome;
use crate::response_op::Response;
use crate::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, Reply, ResponseOp, Revision, TxnResponse,
    signed,
};

/// The answer to a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WriteReplyForm {
    /// The store's revision after the write.
    pub revision: u64,
    /// Whether all comparisons of the transaction were true. It is also true for a write without
    /// comparisons.
    pub succeeded: bool,
    /// One result for each put, delete or read that ran. It is empty for a compaction.
    pub results: Vec<OpResultForm>,
    /// Whether the write was a retry that the cluster had already applied. If so, this is the stored
    /// reply to the earlier attempt with the same session and sequence number.
    pub replayed: bool,
    /// One list for each of `results`: the keys that the operation replaced or deleted, as they were
    /// before. It is set only if the request has `previous`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Vec<Vec<KeyValueForm>>>,
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OpResultForm {
    /// The key was set.
    Put {},
    /// Keys were deleted.
    #[serde(serialize_with = "serialize_delete")]
    Delete {
        /// The number of keys that were deleted.
        deleted: u64,
    },
    /// Keys were read, by `get` or by `range`.
    Range {
        /// The keys that were found, with their values.
        kvs: Vec<KeyValueForm>,
        /// Whether the range has more keys after the last one in `kvs`.
        more: bool,
    },
}

/// Serializes the result of a delete with an extra field, `"more": false`. A delete is never partial, but
/// the HTTP API's manual shows the field.
fn serialize_delete<S: Serializer>(deleted: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    let mut fields = serializer.serialize_struct("Delete", 2)?;
    fields.serialize_field("deleted", deleted)?;
    fields.serialize_field("more", &false)?;
    fields.end()
}

fn previous_of(op: &ResponseOp) -> &[KeyValue] {
    match &op.response {
        Some(Response::ResponsePut(put)) => put.prev_kv.as_slice(),
        Some(Response::ResponseDeleteRange(delete)) => &delete.prev_kvs,
        _ => &[],
    }
}

impl WriteReplyForm {
    /// Converts `reply` to its JSON body.
    ///
    /// # Errors
    /// [`FormError::NotUtf8`], and [`FormError::Field`] for a result that the JSON API cannot represent.
    pub fn new(reply: &Reply, encoding: Encoding) -> Result<Self, FormError> {
        let results = match &reply.outcome {
            Some(Outcome::Put(_)) => vec![OpResultForm::Put {}],
            Some(Outcome::DeleteRange(deleted)) => vec![OpResultForm::deleted(deleted)],
            Some(Outcome::Txn(txn)) => txn
                .responses
                .iter()
                .map(|response| OpResultForm::new(response, encoding))
                .collect::<Result<_, _>>()?,
            _ => Vec::new(),
        };
        let revision = Revision::from(reply.revision).0;
        Ok(Self { revision, succeeded: reply.succeeded(), results, replayed: reply.replayed, previous: None })
    }

    /// Converts `reply` to its JSON body, for a request that has `previous`.
    ///
    /// # Errors
    /// Those of [`Self::new`].
    pub fn with_previous(reply: &Reply, encoding: Encoding) -> Result<Self, FormError> {
        let lists = match &reply.outcome {
            Some(Outcome::Put(put)) => vec![put.prev_kv.as_slice()],
            Some(Outcome::DeleteRange(delete)) => vec![delete.prev_kvs.as_slice()],
            _ => reply.responses().iter().map(previous_of).collect(),
        };
        let previous = lists
            .into_iter()
            .enumerate()
            .map(|(index, kvs)| KeyValueForm::list(kvs, encoding, &format_args!("previous[{index}]")));
        let previous = Some(previous.collect::<Result<_, _>>()?);
        Ok(Self { previous, ..Self::new(reply, encoding)? })
    }

    /// Decodes the JSON body into the reply to a transaction.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_reply(self, encoding: Encoding) -> Result<Reply, FormError> {
        let responses = self.results.into_iter().map(|result| result.into_response(encoding));
        let mut responses = responses.collect::<Result<Vec<_>, _>>()?;
        if self.previous.as_ref().is_some_and(|previous| previous.len() != responses.len()) {
            return Err(FormError::field("previous", "does not have one list for each result"));
        }
        for (index, (kvs, op)) in self.previous.into_iter().flatten().zip(&mut responses).enumerate() {
            let mut kvs = KeyValueForm::into_list(kvs, encoding, &format_args!("previous[{index}]"))?;
            match &mut op.response {
                Some(Response::ResponsePut(put)) => put.prev_kv = kvs.pop(),
                Some(Response::ResponseDeleteRange(delete)) => delete.prev_kvs = kvs,
                _ => {}
            }
        }
        let txn = TxnResponse { header: None, succeeded: self.succeeded, responses };
        let revision = signed(self.revision);
        Ok(Reply { revision, replayed: self.replayed, outcome: Some(Outcome::Txn(txn)) })
    }
}

impl OpResultForm {
    fn new(response: &ResponseOp, encoding: Encoding) -> Result<Self, FormError> {
        Ok(match &response.response {
            Some(Response::ResponsePut(_)) => Self::Put {},
            Some(Response::ResponseDeleteRange(deleted)) => Self::deleted(deleted),
            Some(Response::ResponseRange(range)) => {
                Self::Range { kvs: KeyValueForm::list(&range.kvs, encoding, &"kvs")?, more: range.more }
            }
            Some(Response::ResponseTxn(_)) | None => {
                return Err(FormError::field(
                    "the reply",
                    "contains a result that the JSON API cannot represent",
                ));
            }
        })
    }

    fn deleted(response: &DeleteRangeResponse) -> Self {
        Self::Delete { deleted: u64::try_from(response.deleted).unwrap_or(0) }
    }

    fn into_response(self, encoding: Encoding) -> Result<ResponseOp, FormError> {
        let response = match self {
            Self::Put {} => Response::ResponsePut(PutResponse::default()),
            Self::Delete { deleted } => {
                let deleted = signed(deleted);
                Response::ResponseDeleteRange(DeleteRangeResponse {
                    deleted,
                    ..DeleteRangeResponse::default()
                })
            }
            Self::Range { kvs, more } => {
                let kvs = KeyValueForm::into_list(kvs, encoding, &"kvs")?;
                Response::ResponseRange(RangeResponse { kvs, more, ..RangeResponse::default() })
            }
        };
        Ok(ResponseOp { response: Some(response) })
    }
}
