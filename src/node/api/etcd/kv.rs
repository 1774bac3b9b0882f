//! Reads and writes of keys.

use aspen_model::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, Reply, ReplyShare, Request, TxnRequest, TxnResponse, WriteReply, request,
};
use aspen_raft::interface::KeyValueStore;

use super::{Caller, Etcd, Refusal};

impl Etcd {
    /// Runs a write that the caller may do. The share is for a reply that may be long.
    async fn write_held(
        &self,
        caller: &Caller,
        op: impl Into<request::Op>,
    ) -> Result<(Reply, ReplyShare), Refusal> {
        let request = caller.stamp(Request::new(op));
        self.ensure_allowed(caller, &request).await?;
        let (service, timer) = (self.service()?, self.api.load.puts.begin());
        let written = timer.end(service.write(request).await);
        let WriteReply { reply, share } = written?;
        Ok((reply, share))
    }

    /// Runs a write that the caller may do.
    pub(super) async fn write(&self, caller: &Caller, op: impl Into<request::Op>) -> Result<Reply, Refusal> {
        Ok(self.write_held(caller, op).await?.0)
    }

    /// Reads all of a range that the caller may read. The share is for a reply that may be long.
    async fn read_held(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<(RangeResponse, ReplyShare), Refusal> {
        self.ensure_may_read(caller, &request.range())?;
        let (service, timer) = (self.service()?, self.api.load.gets.begin());
        let read = timer.end(service.read_whole(request).await)?;
        self.ensure_current(caller)?;
        Ok((RangeResponse { header: self.header(read.revision)?, ..read.range }, read.share))
    }

    /// Reads all of a range that the caller may read.
    pub(super) async fn read(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<RangeResponse, Refusal> {
        Ok(self.read_held(caller, request).await?.0)
    }
}

/// The outcome of a request, which is of the request's kind.
macro_rules! outcome {
    ($reply:expr, $kind:ident) => {
        match $reply.outcome {
            Some(aspen_model::reply::Outcome::$kind(outcome)) => outcome,
            other => panic!("a request was answered with {other:?}"),
        }
    };
}
pub(super) use outcome;

pub(super) async fn range(
    etcd: Etcd,
    caller: Caller,
    request: RangeRequest,
) -> Result<(RangeResponse, ReplyShare), Refusal> {
    etcd.read_held(&caller, request).await
}

pub(super) async fn put(
    etcd: Etcd,
    caller: Caller,
    request: PutRequest,
) -> Result<(PutResponse, ReplyShare), Refusal> {
    let (reply, share) = etcd.write_held(&caller, request).await?;
    Ok((PutResponse { header: etcd.header(reply.revision)?, ..outcome!(reply, Put) }, share))
}

pub(super) async fn delete_range(
    etcd: Etcd,
    caller: Caller,
    request: DeleteRangeRequest,
) -> Result<(DeleteRangeResponse, ReplyShare), Refusal> {
    let (reply, share) = etcd.write_held(&caller, request).await?;
    let header = etcd.header(reply.revision)?;
    Ok((DeleteRangeResponse { header, ..outcome!(reply, DeleteRange) }, share))
}

pub(super) async fn txn(
    etcd: Etcd,
    caller: Caller,
    request: TxnRequest,
) -> Result<(TxnResponse, ReplyShare), Refusal> {
    let (reply, share) = etcd.write_held(&caller, request).await?;
    let mut response = outcome!(reply, Txn);
    note_revision(&mut response, reply.revision);
    Ok((TxnResponse { header: etcd.header(reply.revision)?, ..response }, share))
}

/// The responses inside a transaction have a header with the revision alone.
fn note_revision(txn: &mut TxnResponse, revision: i64) {
    use aspen_model::response_op::Response;
    let header = || Some(aspen_model::ResponseHeader { revision, ..Default::default() });
    for op in &mut txn.responses {
        match op.response.as_mut() {
            Some(Response::ResponseRange(range)) => range.header = header(),
            Some(Response::ResponsePut(put)) => put.header = header(),
            Some(Response::ResponseDeleteRange(delete)) => delete.header = header(),
            Some(Response::ResponseTxn(txn)) => {
                txn.header = header();
                note_revision(txn, revision);
            }
            None => {}
        }
    }
}

pub(super) async fn compact(
    etcd: Etcd,
    caller: Caller,
    request: CompactionRequest,
) -> Result<CompactionResponse, Refusal> {
    let reply = etcd.write(&caller, request::Op::Compaction(request)).await?;
    Ok(CompactionResponse { header: etcd.header(reply.revision)? })
}
