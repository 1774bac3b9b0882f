//! The commands and replies of release 0.1.0.
//!
//! A command is the byte `01`, then postcard. No protobuf message begins with that byte, because it would
//! name field 0. This command sets the key `k` to `v`:
//!
//! ```text
//! 01           version of the encoding
//! 00 00        no session; a transaction
//! 00 01        no comparisons; one operation on success
//! 00 01 6b     put, with a key of one byte
//! 01 76 00     a value of one byte; no lease
//! 00           no operations on failure
//! ```

use aspen_model::reply::Outcome;
use aspen_model::response_op::Response;
use aspen_model::{
    BackupTotals, DeleteRangeResponse, KeyRange, KeyValue, NodeId, PublicKey, PutResponse, RangeResponse,
    Reply, ResponseOp, RestoreId, Revision, TxnResponse, signed,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::files::format::record;
use crate::mvcc::error::DecodeRequestError;
use crate::types::Proposal;

const COMMAND_VERSION: u8 = 1;

/// A write that release 0.1.0 logged. No client can send one.
#[derive(Debug, Deserialize)]
pub(crate) struct Command {
    pub(crate) session: Option<SessionTag>,
    pub(crate) op: WriteOp,
}

impl Command {
    /// Decodes a log entry that release 0.1.0 wrote. Returns `None` for an entry from a later release.
    pub(crate) fn decode(proposal: &Proposal) -> Result<Option<Self>, DecodeRequestError> {
        let Some((&COMMAND_VERSION, encoded)) = proposal.0.split_first() else { return Ok(None) };
        record::decode(encoded)
            .map(Some)
            .map_err(|problem| DecodeRequestError { bytes: proposal.0.len(), reason: problem.to_string() })
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct SessionTag {
    pub(crate) id: Uuid,
    pub(crate) sequence: u64,
    pub(crate) since: Revision,
}

#[derive(Debug, Deserialize)]
pub(crate) enum WriteOp {
    Txn(Txn),
    Compact { revision: Revision },
    Restore(RestoreOp),
    Member(MemberOp),
}

#[derive(Debug, Deserialize)]
pub(crate) struct Txn {
    pub(crate) compare: Vec<Compare>,
    pub(crate) success: Vec<TxnOp>,
    pub(crate) failure: Vec<TxnOp>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Compare {
    pub(crate) key: Bytes,
    pub(crate) op: CompareOp,
    pub(crate) target: CompareTarget,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum CompareOp {
    Equal,
    NotEqual,
    Greater,
    Less,
}

#[derive(Debug, Deserialize)]
pub(crate) enum CompareTarget {
    Value(Bytes),
    Version(u64),
    CreateRevision(u64),
    ModRevision(u64),
}

/// An operation in a transaction of release 0.1.0. That release had no leases, so `_lease` is an unused
/// placeholder in the encoding.
#[derive(Debug, Deserialize)]
pub(crate) enum TxnOp {
    Put { key: Bytes, value: Bytes, _lease: u64 },
    Delete { range: Keys },
    Range { range: Keys, limit: Option<u64>, keys_only: bool },
}

#[derive(Debug, Deserialize)]
pub(crate) enum Keys {
    Key(Bytes),
    Prefix(Bytes),
    Span { start: Bytes, end: Option<Bytes> },
}

impl From<&Keys> for KeyRange {
    fn from(keys: &Keys) -> Self {
        match keys {
            Keys::Key(key) => Self::owned_key(key.clone()),
            Keys::Prefix(prefix) => Self::owned_prefix(prefix.clone()),
            Keys::Span { start, end } => Self::owned_span(start.clone(), end.clone()),
        }
    }
}

#[derive(Debug, Deserialize)]
pub(crate) enum RestoreOp {
    Begin { id: RestoreId, revision: Revision, replace: bool },
    Chunk { id: RestoreId, number: u64, checksum: u32, rows: Bytes },
    Commit { id: RestoreId, totals: Totals },
    Abort { id: Option<RestoreId> },
    MoveOn { id: RestoreId },
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Totals {
    keys: u64,
    chunks: u64,
    checksum: u32,
}

impl From<Totals> for BackupTotals {
    fn from(Totals { keys, chunks, checksum }: Totals) -> Self {
        Self { keys, chunks, checksum }
    }
}

#[derive(Debug, Deserialize)]
pub(crate) enum MemberOp {
    IssueTicket { hash: [u8; 32], now_ms: u64, expires_at_ms: u64, uses: u32 },
    Redeem { hash: [u8; 32], now_ms: u64, public_key: PublicKey, incarnation: u64, wants_vote: bool },
    NoteIncarnations { members: Vec<(NodeId, PublicKey, u64)> },
    RevokeTicket { id: [u8; 8] },
}

/// A write's reply, in the format in which release 0.1.0 stored it in a client's session. There is no such
/// legacy type for errors, because the errors that a session could store have the same encoding in the
/// current release.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WriteReply {
    pub(crate) revision: Revision,
    pub(crate) succeeded: bool,
    pub(crate) results: Vec<OpResult>,
    pub(crate) replayed: bool,
}

impl WriteReply {
    /// Builds a reply without operation results, for a command other than a transaction.
    pub(crate) fn at(revision: Revision, succeeded: bool) -> Self {
        Self { revision, succeeded, results: Vec::new(), replayed: false }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum OpResult {
    Put,
    Delete { deleted: u64, more: bool },
    Range { kvs: Vec<Pair>, more: bool },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pair {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) create_revision: Revision,
    pub(crate) mod_revision: Revision,
    pub(crate) version: u64,
    pub(crate) lease: u64,
}

impl From<WriteReply> for Reply {
    fn from(WriteReply { revision, succeeded, results, replayed }: WriteReply) -> Self {
        let responses = results.into_iter().map(|result| ResponseOp { response: Some(result.into()) });
        let txn = TxnResponse { header: None, succeeded, responses: responses.collect() };
        Self { revision: revision.into(), replayed, outcome: Some(Outcome::Txn(txn)) }
    }
}

impl From<OpResult> for Response {
    fn from(result: OpResult) -> Self {
        match result {
            OpResult::Put => Self::ResponsePut(PutResponse::default()),
            OpResult::Delete { deleted, .. } => Self::ResponseDeleteRange(DeleteRangeResponse {
                deleted: signed(deleted),
                ..Default::default()
            }),
            OpResult::Range { kvs, more } => {
                let kvs = kvs.into_iter().map(|pair| KeyValue {
                    key: pair.key,
                    value: pair.value,
                    create_revision: pair.create_revision.into(),
                    mod_revision: pair.mod_revision.into(),
                    version: signed(pair.version),
                    lease: 0,
                });
                Self::ResponseRange(RangeResponse { kvs: kvs.collect(), more, ..Default::default() })
            }
        }
    }
}

/// Converts a current reply to the type of release 0.1.0. A delete's `more` flag is lost, which does not
/// change the encoded length.
impl From<&Reply> for WriteReply {
    fn from(reply: &Reply) -> Self {
        let pair = |kv: &KeyValue| Pair {
            key: kv.key.clone(),
            value: kv.value.clone(),
            create_revision: kv.create_revision.into(),
            mod_revision: kv.mod_revision.into(),
            version: kv.version.cast_unsigned(),
            lease: 0,
        };
        let results = reply.responses().iter().map(|op| match &op.response {
            Some(Response::ResponseDeleteRange(delete)) => {
                OpResult::Delete { deleted: delete.deleted.cast_unsigned(), more: false }
            }
            Some(Response::ResponseRange(range)) => {
                OpResult::Range { kvs: range.kvs.iter().map(pair).collect(), more: range.more }
            }
            _ => OpResult::Put,
        });
        let (revision, succeeded) = (reply.revision.into(), reply.succeeded());
        Self { revision, succeeded, results: results.collect(), replayed: reply.replayed }
    }
}
