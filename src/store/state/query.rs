//! Builds the response to a read or a write, reading only a limited number of rows and bytes. That limited
//! read is called the first step. For keys beyond the limit, it returns `Listing`s, which are range reads
//! that can be continued later.
//!
//! A small response is complete after the first step. A large one never exists in memory as a whole: its keys
//! are read in chunks while they are sent.

use aspen_model::request_op::Request as OneOf;
use aspen_model::response_op::Response;
use aspen_model::{
    KeyRange, KeyValue, KvError, RangeRequest, RangeResponse, ResponseOp, Revision, TxnRequest, TxnResponse,
};

use crate::apply::{self, Failure};
use crate::mvcc::encoding::ChangeId;
use crate::mvcc::error::StateError;
use crate::mvcc::listing::{Allowance, Listing, STEP_MAX_ROWS, Source};

/// The most bytes of keys and values that the first step of a query returns. Most replies are smaller, and so
/// need only that one step.
pub const FIRST_STEP_MAX_BYTES: usize = 64 * 1024;

/// The most rows that the first step of a get reads. A get at a revision reads one for each later version of
/// its key. Beyond these it continues among the scans, so that it holds up no other get.
const GET_MAX_ROWS: usize = 64;

/// What a node reads from its own state to answer a client.
#[derive(Clone, Debug)]
pub enum Query {
    /// A range read that also counts all keys in the range, even those beyond its limit.
    Range(RangeRequest),
    /// One page of a range, for Aspen's own API as opposed to etcd's.
    Page(RangeRequest),
    /// A transaction that only reads.
    Txn(TxnRequest),
    /// Completes the response to a write. Applying the write left out the keys that its response returns,
    /// such as previous values, and this query reads them. It holds the write's request and its incomplete
    /// response. This node must already have applied the write.
    Deferred(OneOf, Response),
}

/// A query's response as far as its first, short step could build it. For keys that did not fit into that
/// step, it holds a `Listing`, a range read that the caller continues.
#[derive(Debug)]
pub struct PartialResponse {
    /// The newest revision of the state that was read.
    pub revision: Revision,
    pub response: Response,
    /// One unfinished range read for each operation whose keys `response` still lacks. The number is that
    /// operation's index in the result of [`operations`].
    pub missing: Vec<(usize, Box<Listing>)>,
}

impl Query {
    /// Whether the query is a range read of exactly one key. Such a read can often be answered from memory,
    /// without the disk.
    pub(crate) fn is_of_one_key(&self) -> bool {
        matches!(self, Self::Range(range) | Self::Page(range) if range.range_end.is_empty())
    }

    /// Whether `response` is the variant that this query produces, such as a range response for a range read.
    pub fn is_answered_by(&self, response: &Response) -> bool {
        match self {
            Self::Range(_) | Self::Page(_) => matches!(response, Response::ResponseRange(_)),
            Self::Txn(_) => matches!(response, Response::ResponseTxn(_)),
            Self::Deferred(_, own) => std::mem::discriminant(own) == std::mem::discriminant(response),
        }
    }

    /// The number of comparisons and operations in both branches of a transaction, at any depth. Other
    /// queries count as 1.
    pub fn operations(&self) -> usize {
        match self {
            Self::Txn(txn) | Self::Deferred(OneOf::RequestTxn(txn), _) => txn.operation_count(),
            _ => 1,
        }
    }

    /// Builds as much of the response as fits into one short step. `is_wanted` must return false once no task
    /// waits for the result. A transaction's comparisons over large ranges then stop early.
    pub(crate) fn run(
        &self,
        source: &Source<'_>,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Result<PartialResponse, KvError>, StateError> {
        let rows = if self.is_of_one_key() { GET_MAX_ROWS } else { STEP_MAX_ROWS };
        self.run_within(source, Allowance { bytes: FIRST_STEP_MAX_BYTES, rows }, is_wanted)
    }

    pub(crate) fn run_within(
        &self,
        source: &Source<'_>,
        allowance: Allowance,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Result<PartialResponse, KvError>, StateError> {
        match self.begin(source, allowance, is_wanted) {
            Ok(found) => Ok(Ok(found)),
            Err(Failure::Refused(error)) => Ok(Err(error)),
            Err(Failure::Broken(error)) => Err(error),
        }
    }

    fn begin(
        &self,
        source: &Source<'_>,
        allowance: Allowance,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<PartialResponse, Failure> {
        let mut step = FirstStep { source, allowance, operations: 0, missing: Vec::new() };
        let response = match self {
            Self::Range(range) => step.range(Listing::new(range.clone(), source.point_of(range)?))?,
            Self::Page(range) => step.range(Listing::page(range.clone(), source.point_of(range)?))?,
            Self::Txn(txn) => {
                step.txn(txn, &mut apply::choose_branches(source.tables, txn, is_wanted)?.into_iter())?
            }
            Self::Deferred(request, response) => {
                let mut response = response.clone();
                step.deferred(request, &mut response, &mut 0)?;
                response
            }
        };
        Ok(PartialResponse {
            revision: Revision(source.next.revision.0 - 1),
            response,
            missing: step.missing,
        })
    }
}

struct FirstStep<'s> {
    source: &'s Source<'s>,
    allowance: Allowance,
    /// The number of ranges, puts and deletes handled so far. It is also the index of the next operation,
    /// which is stored in `missing` if that operation's keys do not fit into this step.
    operations: usize,
    missing: Vec<(usize, Box<Listing>)>,
}

impl FirstStep<'_> {
    fn range(&mut self, listing: Listing) -> Result<Response, StateError> {
        let mut response = Response::ResponseRange(RangeResponse::default());
        self.list(listing, &mut response)?;
        self.operations += 1;
        Ok(response)
    }

    /// Reads one operation's keys into `response`, if they all fit into the step's remaining budget.
    /// Otherwise it returns none of them, and adds a restarted listing to `missing`, for later steps to read.
    fn list(&mut self, mut listing: Listing, response: &mut Response) -> Result<(), StateError> {
        let mut kvs = Vec::new();
        listing.step(self.source, &mut self.allowance, &mut kvs)?;
        if listing.is_done() {
            complete(response, kvs, &listing);
        } else {
            self.missing.push((self.operations, Box::new(listing.restarted())));
        }
        Ok(())
    }

    fn txn(
        &mut self,
        txn: &TxnRequest,
        choices: &mut impl Iterator<Item = bool>,
    ) -> Result<Response, Failure> {
        let succeeded = choices.next().expect("each transaction that runs was decided on");
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            let response = match &op.request {
                Some(OneOf::RequestRange(range)) => {
                    self.range(Listing::new(range.clone(), self.source.point_of(range)?))?
                }
                Some(OneOf::RequestTxn(txn)) => self.txn(txn, choices)?,
                _ => panic!("a transaction that only reads has another operation"),
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        Ok(Response::ResponseTxn(TxnResponse { header: None, succeeded, responses }))
    }

    /// Reads the keys that were left out of a write's response, such as previous values. Each operation's
    /// keys are read as they were when that operation ran. To locate that point, `changes` counts the changes
    /// made by the write's earlier operations.
    fn deferred(
        &mut self,
        request: &OneOf,
        response: &mut Response,
        changes: &mut u32,
    ) -> Result<(), Failure> {
        let (range, header, made) = match (request, &mut *response) {
            (OneOf::RequestTxn(txn), Response::ResponseTxn(ran)) => {
                let ops = if ran.succeeded { &txn.success } else { &txn.failure };
                let requests = ops.iter().filter_map(|op| op.request.as_ref());
                let responses = ran.responses.iter_mut().filter_map(|op| op.response.as_mut());
                return requests.zip(responses).try_for_each(|(op, ran)| self.deferred(op, ran, changes));
            }
            (OneOf::RequestRange(range), Response::ResponseRange(ran)) => {
                (range.clone(), ran.header.take(), 0)
            }
            (OneOf::RequestPut(put), Response::ResponsePut(ran)) => {
                (KeyRange::owned_key(put.key.clone()).into(), ran.header.take(), 1)
            }
            (OneOf::RequestDeleteRange(delete), Response::ResponseDeleteRange(ran)) => {
                let deleted = u32::try_from(ran.deleted).expect("a write's changes are numbered in 32 bits");
                (delete.range().into(), ran.header.take(), deleted)
            }
            _ => panic!("an operation has the response of another kind"),
        };
        if let Some(header) = header {
            let within_write = ChangeId { sub: *changes, ..ChangeId::after(header.revision.into()) };
            let before = range.at_revision().map_or(within_write, ChangeId::after);
            let listing = Listing::new(range, before);
            let (requested, compacted) = (listing.oldest_revision(), self.source.compacted);
            if requested < compacted {
                return Err(KvError::Compacted { requested, compacted }.into());
            }
            self.list(listing, response)?;
        }
        *changes += made;
        self.operations += 1;
        Ok(())
    }
}

/// Fills in one operation's `response` with `kvs`, all the keys that the finished `listing` has read. They
/// become the result of a range read, or the previous values of a put or a delete.
pub fn complete(response: &mut Response, mut kvs: Vec<KeyValue>, listing: &Listing) {
    match response {
        Response::ResponseRange(range) => {
            (range.kvs, range.more, range.count) = (kvs, listing.more(), listing.count());
        }
        Response::ResponsePut(put) => put.prev_kv = kvs.pop(),
        Response::ResponseDeleteRange(delete) => delete.prev_kvs = kvs,
        Response::ResponseTxn(_) => panic!("a transaction has no keys of its own"),
    }
}

/// Flattens `response` into the responses of its ranges, puts and deletes, including those in nested
/// transactions. They are returned in the order in which they ran.
pub fn operations(response: &mut Response) -> Vec<&mut Response> {
    match response {
        Response::ResponseTxn(txn) => {
            txn.responses.iter_mut().filter_map(|op| op.response.as_mut()).flat_map(operations).collect()
        }
        single => vec![single],
    }
}

/// Whether a write's response still lacks keys, such as previous values, that [`Query::Deferred`] must read.
/// An operation that lacks them is marked by having its `header` set.
pub fn has_deferred_keys(response: &Response) -> bool {
    match response {
        Response::ResponseRange(range) => range.header.is_some(),
        Response::ResponsePut(put) => put.header.is_some(),
        Response::ResponseDeleteRange(delete) => delete.header.is_some(),
        Response::ResponseTxn(txn) => {
            txn.responses.iter().filter_map(|op| op.response.as_ref()).any(has_deferred_keys)
        }
    }
}
