//! Handlers of etcd's KV service, which reads and writes keys.

use aspen_model::response_op::Response;
use aspen_model::{
    CompactionRequest, CompactionResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, Reply,
    Request, ResponseHeader, TxnRequest, TxnResponse, request,
};
use aspen_raft::backend::KeyValueStore;
use aspen_service::read::answer::Answer;
use aspen_store::mvcc::tight::Tight;
use tonic::Status;

use super::{Caller, Node};
use crate::admission::write_window::write_in_turn;
use crate::error::ApiError;

impl Node {
    /// Checks the caller's permissions, runs the write `op`, and returns its whole reply. Use it only for
    /// writes whose reply is short.
    pub(super) async fn write(&self, caller: &Caller, op: impl Into<request::Op>) -> Result<Reply, ApiError> {
        let logged = caller.stamp(Request::new(op));
        self.ensure_allowed(caller, &logged.request).await?;
        let service = self.service()?;
        let timer = self.api.load.puts.begin();
        Ok(timer.end(service.kv.write(logged).await)?.reply)
    }

    /// Checks the caller's permissions, and reads a short range into memory.
    pub(super) async fn read(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<RangeResponse, ApiError> {
        match Box::pin(self.range(caller, request).await?.into_whole()).await?.response {
            Response::ResponseRange(range) => Ok(range),
            other => panic!("a range was answered with {other:?}"),
        }
    }

    /// Checks the caller's permissions, runs a put, and reads its response into memory.
    pub(super) async fn put(&self, caller: &Caller, request: PutRequest) -> Result<PutResponse, ApiError> {
        match Box::pin(self.change_keys(caller, request).await?.into_whole()).await?.response {
            Response::ResponsePut(put) => Ok(put),
            other => panic!("a put was answered with {other:?}"),
        }
    }

    async fn range(&self, caller: &Caller, request: RangeRequest) -> Result<Answer, ApiError> {
        caller.trace.note_key(&request.key);
        self.ensure_may_read(caller, &request.range())?;
        let service = self.service()?;
        let timer = self.api.load.gets.begin();
        let answer = timer.end(service.kv.range(request).await)?;
        self.ensure_current(caller)?;
        self.with_headers(answer)
    }

    async fn change_keys(&self, caller: &Caller, op: impl Into<request::Op>) -> Result<Answer, ApiError> {
        let logged = caller.stamp(Request::new(op));
        self.ensure_allowed(caller, &logged.request).await?;
        let only_reads = matches!(&logged.request.op, Some(request::Op::Txn(txn)) if txn.only_reads());
        let meter = if only_reads { &self.api.load.gets } else { &self.api.load.puts };
        let kv = self.service()?.kv.clone();
        let timer = meter.begin();
        let write = |logged| async move { kv.change_keys(logged).await };
        let answer = timer.end(write_in_turn(&self.0, caller, logged, write).await)?;
        // If permissions have changed since the check above, a write is refused when it is applied from the
        // log. A read-only transaction bypasses the log, so check for such a change here.
        if only_reads {
            self.ensure_current(caller)?;
        }
        self.with_headers(answer)
    }

    fn with_headers(&self, mut answer: Answer) -> Result<Answer, ApiError> {
        let revision = i64::from(answer.revision);
        if let Response::ResponseTxn(txn) = &mut answer.response {
            let mut before = revision - i64::from(changes_keys(txn));
            set_inner_headers(txn, &mut before, revision);
        }
        *header_of(&mut answer.response) = self.header(revision)?;
        Ok(answer)
    }
}

/// Extracts the value of the variant `Outcome::$kind` from `$reply`. Panics if the reply has another variant,
/// or none.
macro_rules! outcome {
    ($reply:expr, $kind:ident) => {
        match $reply.outcome {
            Some(aspen_model::reply::Outcome::$kind(outcome)) => outcome,
            other => panic!("a request was answered with {other:?}"),
        }
    };
}
pub(super) use outcome;

pub(super) async fn range(node: Node, caller: Caller, request: RangeRequest) -> Result<Answer, ApiError> {
    node.range(&caller, request).await
}

pub(super) async fn range_stream(
    node: Node,
    caller: Caller,
    request: RangeRequest,
) -> Result<Answer, ApiError> {
    request.validate()?;
    // etcd refuses sorting and revision filters in `RangeStream` too, with these texts.
    if request.is_sorted() {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders").into());
    }
    if request.is_filtered() {
        return Err(Status::unimplemented("RangeStream does not support revision filters").into());
    }
    node.range(&caller, request).await
}

/// Serves `Put` and `DeleteRange`.
pub(super) async fn change<Q: Into<request::Op>>(
    node: Node,
    caller: Caller,
    op: Q,
) -> Result<Answer, ApiError> {
    node.change_keys(&caller, op).await
}

pub(super) async fn txn(
    node: Node,
    caller: Caller,
    Tight(request): Tight<TxnRequest>,
) -> Result<Answer, ApiError> {
    node.change_keys(&caller, request).await
}

/// Gives each of a transaction's responses a header that has only a revision: the one that its operation saw.
/// `seen` starts as the revision before the transaction, and becomes `last` with the first change. So a watch
/// that continues from a range gets the changes that came after that range.
fn set_inner_headers(txn: &mut TxnResponse, seen: &mut i64, last: i64) {
    for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        if let Response::ResponseTxn(nested) = response {
            set_inner_headers(nested, seen, last);
        } else if is_change(response) {
            *seen = last;
        }
        *header_of(response) = Some(ResponseHeader { revision: *seen, ..ResponseHeader::default() });
    }
}

fn changes_keys(txn: &TxnResponse) -> bool {
    txn.responses.iter().filter_map(|op| op.response.as_ref()).any(is_change)
}

fn is_change(response: &Response) -> bool {
    match response {
        Response::ResponseRange(_) => false,
        Response::ResponsePut(_) => true,
        Response::ResponseDeleteRange(delete) => delete.deleted > 0,
        Response::ResponseTxn(txn) => changes_keys(txn),
    }
}

fn header_of(response: &mut Response) -> &mut Option<ResponseHeader> {
    match response {
        Response::ResponseRange(range) => &mut range.header,
        Response::ResponsePut(put) => &mut put.header,
        Response::ResponseDeleteRange(delete) => &mut delete.header,
        Response::ResponseTxn(txn) => &mut txn.header,
    }
}

pub(super) async fn compact(
    node: Node,
    caller: Caller,
    request: CompactionRequest,
) -> Result<CompactionResponse, ApiError> {
    let reply = node.write(&caller, request::Op::Compaction(request)).await?;
    Ok(CompactionResponse { header: node.header(reply.revision)? })
}
