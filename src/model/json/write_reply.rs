//! The answer of `POST /write`: what the operations did.

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use super::extensible::extensible;
use super::{Encoding, FormError, KeyValueForm};
use crate::reply::Outcome;
use crate::response_op::Response;
use crate::{
    DeleteRangeResponse, PutResponse, RangeResponse, Reply, ResponseOp, Revision, TxnResponse, signed,
};

extensible! {
    /// The answer to a write.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    }

    /// The answer of `POST /write`: a [`WriteReplyForm`] and all newer fields.
    pub struct WriteReplyBody {}
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
/// clients of release 0.1.0 require the field.
fn serialize_delete<S: Serializer>(deleted: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    let mut fields = serializer.serialize_struct("Delete", 2)?;
    fields.serialize_field("deleted", deleted)?;
    fields.serialize_field("more", &false)?;
    fields.end()
}

impl WriteReplyBody {
    /// Decodes the JSON body into the reply to a transaction.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_reply(self, encoding: Encoding) -> Result<Reply, FormError> {
        self.into_form().into_reply(encoding)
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
        Ok(Self { revision, succeeded: reply.succeeded(), results, replayed: reply.replayed })
    }

    /// Decodes the JSON body into the reply to a transaction.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_reply(self, encoding: Encoding) -> Result<Reply, FormError> {
        let responses = self.results.into_iter().map(|result| result.into_response(encoding));
        let responses = responses.collect::<Result<_, _>>()?;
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
                Self::Range { kvs: KeyValueForm::list(&range.kvs, encoding)?, more: range.more }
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
                let kvs = KeyValueForm::into_list(kvs, encoding)?;
                Response::ResponseRange(RangeResponse { kvs, more, ..RangeResponse::default() })
            }
        };
        Ok(ResponseOp { response: Some(response) })
    }
}
