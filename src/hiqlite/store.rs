//! Serves reads and writes from Hiqlite.
//!
//! A write that only puts keys and has no comparisons is sent at once. Any other write first reads the keys
//! that it depends on, and computes its outcome from them. If it changes anything, it is then sent with the
//! condition that these keys are unchanged, and starts over if they have changed. In both cases, the write is
//! one SQL statement.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::json::Consistency;
use aspen_model::reply::Outcome as ReplyOutcome;
use aspen_model::request::Op;
use aspen_model::response_op::Response;
use aspen_model::{
    BackupOrigin, KvError, RangeRequest, RangeResponse, ReadReply, Reply, Revision, Session, Staleness,
    TxnRequest, TxnResponse, WriteReply, limits,
};
use aspen_raft::backend::{BackupStream, KeyValueStore, LoggedRequest};
use aspen_service::read::reply_memory::ReplyMemory;
use futures::future::BoxFuture;
use prost::Message;
use tokio::time::Instant;

use super::evaluate::{self, Outcome};
use super::{statement, unsupported};
use crate::connection::{Fault, Link, pause};
use crate::query::{Found, LastWrite, Seen, Span, Wanted};

/// The `KeyValueStore` that serves reads and writes by sending SQL statements to Hiqlite.
pub struct HiqliteStore(Arc<Link>, ReplyMemory);

impl HiqliteStore {
    /// Creates a store that sends its statements through `link`.
    pub fn new(link: Arc<Link>) -> Self {
        Self(link, ReplyMemory::default())
    }

    async fn transact(&self, session: Option<&Session>, txn: &TxnRequest) -> Result<Reply, KvError> {
        let deadline = deadline();
        // Only the first attempt may be sent without a read.
        let mut blind = evaluate::blind(txn);
        // Becomes `Some(deadline)` once an attempt has had an unknown outcome. From then on, any error is
        // reported as an unknown outcome, because that attempt may have been applied.
        let mut in_doubt = None;
        loop {
            let prepared = match blind.take() {
                Some(outcome) => Prepared::Send(outcome),
                None => self.prepare(session, txn, deadline).await.map_err(|error| doubt(in_doubt, error))?,
            };
            let outcome = match prepared {
                Prepared::Done(reply) => return Ok(reply),
                Prepared::Send(outcome) => outcome,
            };
            let client = self.0.client(deadline).await.map_err(|error| doubt(in_doubt, error))?;
            let mut is_contended = false;
            let statement = outcome.statement(session)?;
            let last = match self.0.run(&client, deadline, statement).await {
                Ok(Some(revision)) => return Ok(reply(outcome.response, revision)),
                Ok(None) => {
                    is_contended = true;
                    "other writes changed the same keys".to_owned()
                }
                Err(Fault::Refused(error)) => return Err(doubt(in_doubt, error)),
                Err(Fault::NoTables) => {
                    self.0.make_tables(&client, deadline).await.map_err(|error| doubt(in_doubt, error))?;
                    "the tables were just created".to_owned()
                }
                Err(Fault::NotApplied(reason)) => reason,
                // Fail instead of retrying. This attempt may have been applied, and without a client session
                // a retry cannot detect that.
                Err(Fault::Unknown(_)) if session.is_none() => return Err(unknown(deadline)),
                Err(Fault::Unknown(reason)) => {
                    in_doubt = Some(deadline);
                    reason
                }
            };
            let paused = pause(deadline, &last).await;
            paused.map_err(|error| doubt(in_doubt, if is_contended { contended() } else { error }))?;
        }
    }

    /// Reads the keys that the transaction depends on, and evaluates it. Returns the changes that must be
    /// written, or the final reply if nothing must be written or the transaction was already applied.
    async fn prepare(
        &self,
        session: Option<&Session>,
        txn: &TxnRequest,
        deadline: Instant,
    ) -> Result<Prepared, KvError> {
        let (wanted, span_indexes) = evaluate::wanted(txn);
        let seen = self
            .0
            .query(deadline, Consistency::Linearizable, session.and_then(Session::uuid), &wanted)
            .await?;
        if let Some(session) = session
            && let Some(reply) = answered(session, &seen)?
        {
            return Ok(Prepared::Done(reply));
        }
        let outcome = evaluate::run(txn, &span_indexes, &seen)?;
        // Even a write that changes nothing is stored in its session. Otherwise a delayed earlier attempt
        // could still be applied, after this one has reported a conflict.
        if outcome.steps.is_empty() && !(session.is_some() && evaluate::may_write(txn)) {
            return Ok(Prepared::Done(reply(outcome.response, seen.revision)));
        }
        Ok(Prepared::Send(outcome))
    }

    async fn read_page(&self, request: &RangeRequest) -> Result<ReadReply, KvError> {
        let deadline = deadline();
        let wanted = Span::of(&request.range()).map(|span| Wanted {
            span,
            rows_max_count: evaluate::page_keys(request),
            bytes_max: limits::RANGE_MAX_BYTES,
            keys_only: request.keys_only,
        });
        let consistency = if request.serializable { Consistency::Stale } else { Consistency::Linearizable };
        let seen = self.0.query(deadline, consistency, None, wanted.as_slice()).await?;
        let staleness = request
            .serializable
            .then(|| Staleness { age_ms: self.0.view().ok().and_then(|view| view.since_quorum_ms()) });
        let range = seen.spans.into_iter().next().map_or_else(RangeResponse::default, page);
        if let Some(requested) = request.at_revision()
            && requested != seen.revision
        {
            let current = seen.revision;
            return Err(match requested > current {
                true => KvError::FutureRevision { requested, current },
                false => unsupported("reads at an older revision (it keeps no history)"),
            });
        }
        Ok(ReadReply::new(seen.revision, range, staleness, Default::default()))
    }
}

fn page(Found { mut rows, more, .. }: Found) -> RangeResponse {
    rows.shrink_to_fit();
    RangeResponse { kvs: rows, more, ..RangeResponse::default() }
}

/// The result of evaluating a write: its final reply if nothing must be written, or else the changes to send
/// to Hiqlite.
enum Prepared {
    Done(Reply),
    Send(Outcome),
}

impl Outcome {
    fn statement(&self, session: Option<&Session>) -> Result<(String, hiqlite::Params), KvError> {
        let session = session.map(|session| (session, self.response.encode_to_vec()));
        statement::statement(&self.steps, &self.guards, self.unchanged_at, session)
    }
}

fn reply(mut response: TxnResponse, revision: Revision) -> Reply {
    evaluate::settle(&mut response, revision);
    Reply { revision: revision.into(), replayed: false, outcome: Some(ReplyOutcome::Txn(response)) }
}

/// Returns the stored reply if the session's write was already applied, and `None` if the write is new. Fails
/// if that cannot be decided, for example because the session has expired.
fn answered(session: &Session, seen: &Seen) -> Result<Option<Reply>, KvError> {
    let Some(LastWrite { sequence, revision, reply: remembered }) = &seen.session else {
        return match Revision::from(session.since) {
            since if since < seen.forgotten => Err(KvError::SessionExpired { forgotten: seen.forgotten }),
            since if since > seen.revision => {
                Err(KvError::FutureRevision { requested: since, current: seen.revision })
            }
            _ => Ok(None),
        };
    };
    if session.sequence < *sequence {
        return Err(KvError::SequenceTooOld { sequence: session.sequence, last: *sequence });
    }
    if session.sequence > *sequence {
        return Ok(None);
    }
    let response = TxnResponse::decode(&remembered[..])
        .map_err(|error| KvError::Storage { reason: format!("a session's reply cannot be read: {error}") })?;
    Ok(Some(Reply { replayed: true, ..reply(response, *revision) }))
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_millis(limits::REQUEST_TIMEOUT_MS)
}

fn contended() -> KvError {
    KvError::Contended { waited_ms: limits::REQUEST_TIMEOUT_MS }
}

fn unknown(deadline: Instant) -> KvError {
    let left = deadline.saturating_duration_since(Instant::now());
    let timeout = Duration::from_millis(limits::REQUEST_TIMEOUT_MS);
    let waited = timeout.saturating_sub(left).as_millis();
    KvError::OutcomeUnknown { waited_ms: u64::try_from(waited).unwrap_or(limits::REQUEST_TIMEOUT_MS) }
}

/// Returns the error that ends a write's attempts: `OutcomeUnknown` if an earlier attempt may have been
/// applied, and otherwise `error`.
fn doubt(in_doubt: Option<Instant>, error: KvError) -> KvError {
    in_doubt.map_or(error, unknown)
}

/// Extracts the result of a transaction's only operation. This is needed because a single put or delete is
/// run as a transaction with one operation.
fn alone(outcome: Option<ReplyOutcome>) -> Option<ReplyOutcome> {
    let Some(ReplyOutcome::Txn(txn)) = outcome else { return outcome };
    match txn.responses.into_iter().next()?.response? {
        Response::ResponsePut(put) => Some(ReplyOutcome::Put(put)),
        Response::ResponseDeleteRange(deleted) => Some(ReplyOutcome::DeleteRange(deleted)),
        Response::ResponseRange(_) | Response::ResponseTxn(_) => None,
    }
}

impl KeyValueStore for HiqliteStore {
    fn write(&self, logged: LoggedRequest) -> BoxFuture<'_, Result<WriteReply, KvError>> {
        Box::pin(async move {
            let request = logged.request;
            request.validate()?;
            request.ensure_within_first_version()?;
            let txn = match request.op() {
                Op::Txn(txn) => txn.clone(),
                Op::Put(put) => TxnRequest { success: vec![put.clone().into()], ..TxnRequest::default() },
                Op::DeleteRange(delete) => {
                    TxnRequest { success: vec![delete.clone().into()], ..TxnRequest::default() }
                }
                Op::Compaction(_) | Op::HistoryPurge(_) => {
                    return Err(unsupported("compaction (it keeps no history)"));
                }
                Op::Restore(_) => return Err(unsupported("restore")),
                Op::Admission(_) => return Err(unsupported("join tickets")),
                Op::LeaseGrant(_) | Op::LeaseRevoke(_) => return Err(unsupported("leases")),
                Op::Noop(_) => return Err(unsupported("audit log")),
                Op::Auth(_) => return Err(unsupported("users and roles")),
            };
            evaluate::ensure_supported(&txn)?;
            let reserved = self.1.reserve_for_write(&request).await?;
            let mut reply = self.transact(request.session.as_ref(), &txn).await?;
            if !matches!(request.op(), Op::Txn(_)) {
                reply.outcome = alone(reply.outcome);
            }
            let share = reserved.map(|reserved| reserved.into_share(reply.encoded_len())).unwrap_or_default();
            Ok(WriteReply { reply, share })
        })
    }

    fn read(&self, request: RangeRequest) -> BoxFuture<'_, Result<ReadReply, KvError>> {
        Box::pin(async move {
            request.validate()?;
            evaluate::ensure_plain(&request)?;
            let mut reply = self.read_page(&request).await?;
            reply.share = self.1.hold_page(&reply.range).await?;
            Ok(reply)
        })
    }

    fn backup(&self, _: BackupOrigin, _: u32) -> BoxFuture<'_, Result<BackupStream, KvError>> {
        Box::pin(async move { Err(unsupported("backup")) })
    }
}
