//! The messages with which a lagging member has the leader run its reads. They are part of the peer protocol,
//! so new variants and fields may only be added at the end.
//!
//! The leader replies with the first chunk of a query's result. If more keys remain, the leader keeps a
//! cursor, and the member fetches the rest from that cursor chunk by chunk.

use aspen_model::request_op::Request as OneOf;
use aspen_model::response_op::Response;
use aspen_model::{
    KvError, RangeRequest, RangeResponse, ReplyShare, Request, RequestOp, ResponseOp, Revision, limits,
};
use aspen_store::mvcc::listing::ListingProgress;
use aspen_store::state::AuthCopy;
use aspen_store::state::query::Query;
use serde::{Deserialize, Serialize};

/// The most bytes of data in one `LeaderRead` request or reply. It is large enough for the largest key-value
/// pair, and below the 16 MiB limit on messages between nodes.
pub const MESSAGE_MAX_BYTES: usize = limits::ENTRY_MAX_BYTES + 2 * 1024 * 1024;

/// A request of a lagging member that reads through the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeaderRead {
    /// Confirm the leadership, and return the leader's current revision. Also return the leader's users and
    /// roles if the requesting member's copy is older.
    Head {
        /// The revision of the users and roles that the member has.
        auth_revision: u64,
    },
    /// Like `Head`, but also start `query` and return the first chunk of its result.
    Begin { auth_revision: u64, query: Box<SentQuery> },
    /// Return the next keys of an unfinished query, up to `max_bytes`, and advance its cursor.
    Next { at: Position, max_bytes: u64 },
    /// Return the encoded length of the remaining keys, without moving the cursor. Stop counting above
    /// `max_bytes`.
    Measure { at: Position, max_bytes: u64 },
    /// Drop these cursors, which the leader keeps for unfinished queries.
    Close(Vec<CursorId>),
}

/// The leader's reply to a lagging member that reads through it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeaderReadReply {
    Head(Head),
    Begun(Head, Begun),
    /// The reply to `Next` and `Measure`.
    Step(Step),
    Closed,
}

/// The revision at which the leader has read, and the users and roles with which the lagging member checks
/// permissions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Head {
    pub revision: Revision,
    /// The leader's users and roles, or `None` if the requesting member's copy is up to date.
    pub auth: Option<AuthCopy>,
}

/// The first chunk of the result of a query that the leader runs for a lagging member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Begun {
    pub response: ResponseOp,
    /// Set if more keys remain to be fetched. It holds the leader's cursor and, for each unfinished operation
    /// of the query, that operation's index and its progress so far.
    pub remaining: Option<(CursorId, Vec<(u32, ListingProgress)>)>,
    /// Keeps the response's memory reserved on the leader.
    #[serde(skip)]
    pub share: ReplyShare,
}

/// The result of fetching or measuring further keys at a cursor on the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The keys of this step. Only the field `kvs` is set.
    pub keys: RangeResponse,
    pub progress: ListingProgress,
    /// Keeps the keys' memory reserved on the leader.
    #[serde(skip)]
    pub share: ReplyShare,
}

/// Identifies a cursor that the leader keeps for an unfinished read. `term` makes the ID unique across
/// restarts, because a restarted node can lead only in a new term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CursorId {
    pub term: u64,
    pub number: u64,
}

/// Identifies the next chunk of keys to fetch for one operation of a query. It includes the number of chunks
/// fetched so far, so that the leader detects a lost reply instead of skipping keys.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Position {
    pub cursor: CursorId,
    pub operation: u32,
    pub steps: u64,
}

/// A [`Query`] as it is sent to the leader, which must validate it before it runs it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SentQuery {
    /// A range, or a transaction that only reads.
    Read(RequestOp),
    Page(RangeRequest),
    Deferred(RequestOp, ResponseOp),
}

impl SentQuery {
    /// Converts a query for sending. Returns `None` if it does not fit into a message.
    pub fn of(query: Query) -> Option<Self> {
        let op = |request| RequestOp { request: Some(request) };
        match query {
            Query::Range(range) => Some(Self::Read(op(OneOf::RequestRange(range)))),
            Query::Txn(txn) => Some(Self::Read(op(OneOf::RequestTxn(txn)))),
            Query::Page(range) => Some(Self::Page(range)),
            Query::Deferred(request, response) => {
                let fits = request.encoded_len() + response.encoded_len() <= MESSAGE_MAX_BYTES;
                fits.then(|| Self::Deferred(op(request), ResponseOp { response: Some(response) }))
            }
        }
    }

    /// The number of comparisons and operations in the query.
    pub fn operations(&self) -> usize {
        match self {
            Self::Read(RequestOp { request: Some(OneOf::RequestTxn(txn)) })
            | Self::Deferred(RequestOp { request: Some(OneOf::RequestTxn(txn)) }, _) => txn.operation_count(),
            _ => 1,
        }
    }

    /// Validates a query that a member has sent, and converts it to a `Query`. `current` is this node's
    /// revision. A `Deferred` query, which reads the keys that an applied write's response returns, must not
    /// name a later revision.
    ///
    /// # Errors
    ///
    /// The reason why the query is invalid.
    pub fn checked(self, current: Revision) -> Result<Query, String> {
        let invalid = |error: KvError| error.to_string();
        match self {
            Self::Page(range) => range.validate().map_err(invalid).map(|()| Query::Page(range)),
            Self::Read(RequestOp { request: Some(OneOf::RequestRange(range)) }) => {
                range.validate().map_err(invalid).map(|()| Query::Range(range))
            }
            Self::Read(RequestOp { request: Some(OneOf::RequestTxn(txn)) }) if txn.only_reads() => {
                Request::new(txn.clone()).validate().map_err(invalid).map(|()| Query::Txn(txn))
            }
            Self::Deferred(RequestOp { request: Some(request) }, ResponseOp { response: Some(response) })
                if changes_of(&request, &response, current.into()).is_some() =>
            {
                Ok(Query::Deferred(request, response))
            }
            Self::Read(_) | Self::Deferred(..) => Err("it is neither a read nor an applied write".to_owned()),
        }
    }
}

/// Counts the changes that a write has made. Returns `None` if `response` does not match `request`, or if
/// either names a revision after `current`.
fn changes_of(request: &OneOf, response: &Response, current: i64) -> Option<u32> {
    let (header, changes) = match (request, response) {
        (OneOf::RequestTxn(txn), Response::ResponseTxn(ran)) => {
            let ops = if ran.succeeded { &txn.success } else { &txn.failure };
            return ops.iter().zip(&ran.responses).try_fold(0_u32, |changes, (op, ran)| {
                changes.checked_add(changes_of(op.request.as_ref()?, ran.response.as_ref()?, current)?)
            });
        }
        (OneOf::RequestRange(range), Response::ResponseRange(ran))
            if range.revision <= current && range.validate().is_ok() =>
        {
            (&ran.header, 0)
        }
        (OneOf::RequestPut(_), Response::ResponsePut(ran)) => (&ran.header, 1),
        (OneOf::RequestDeleteRange(_), Response::ResponseDeleteRange(ran)) => {
            (&ran.header, u32::try_from(ran.deleted).ok()?)
        }
        _ => return None,
    };
    header.as_ref().is_none_or(|header| header.revision <= current).then_some(changes)
}

#[cfg(test)]
mod tests {
    use aspen_model::{PutRequest, PutResponse, ResponseHeader, TxnRequest};

    use super::*;

    #[test]
    fn query_that_writes_or_has_the_response_of_another_write_is_refused() {
        let put = || OneOf::RequestPut(PutRequest::new("k", "v"));
        let put_at = |revision| {
            let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
            Response::ResponsePut(PutResponse { header, prev_kv: None })
        };
        let is_taken = |query| SentQuery::of(query).unwrap().checked(Revision(5)).is_ok();
        assert!(is_taken(Query::Deferred(put(), put_at(5))));
        assert!(!is_taken(Query::Deferred(put(), put_at(6))));
        assert!(!is_taken(Query::Deferred(put(), Response::ResponseRange(RangeResponse::default()))));
        let success = vec![RequestOp { request: Some(put()) }];
        assert!(!is_taken(Query::Txn(TxnRequest { success, ..TxnRequest::default() })));
    }
}
