//! The HTTP handlers for `/read` and `/write`, which read and write keys with JSON bodies.

use std::sync::Arc;

use aspen_model::json::{ReadForm, ReadReplyForm, WriteForm, WriteReplyForm};
use aspen_model::request::Op;
use aspen_model::{
    KvError, RangeRequest, RangeResponse, ReadReply, Reply, ReplyShare, Request, Revision, WriteReply,
};
use axum::extract::State;
use axum::response::Response;
use prost::Message;
use serde::Serialize;

use crate::admission::body::JsonBody;
use crate::admission::output;
use crate::admission::write_window::write_in_turn;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;
use crate::etcd::run;
use crate::{Node, Shared};

/// Runs one write.
pub(crate) async fn write(
    State(shared): State<Arc<Shared>>,
    body: JsonBody<WriteForm>,
) -> Result<Response, ApiError> {
    if body.held.is_large {
        return shared.large_calls.run(run_write(shared.clone(), body)).await?;
    }
    run_write(shared, body).await
}

async fn run_write(shared: Arc<Shared>, body: JsonBody<WriteForm>) -> Result<Response, ApiError> {
    let JsonBody { value: form, mut held, caller } = body;
    let (encoding, previous) = (form.encoding, form.previous);
    let request = form.into_request()?;
    let only_reads = matches!(&request.op, Some(Op::Txn(txn)) if txn.only_reads());
    let write = move |node: Node, caller: Caller, mut request: Request| async move {
        node.ensure_allowed(&caller, &request).await?;
        // Remove the session from the request if the client may not write. A session only ensures that a
        // retried write takes effect once, so such a client needs none. Storing its session could evict the
        // session of a writer.
        request.session.take_if(|_| node.ensure_writer(&caller).is_err());
        let is_read = request.session.is_none() && only_reads;
        let timer = if is_read { node.api.load.gets.begin() } else { node.api.load.puts.begin() };
        let is_compaction = matches!(request.op, Some(Op::Compaction(_)));
        let kv = node.api.kv.clone();
        let write = |logged| async move { kv.write(logged).await };
        let written = match timer.end(write_in_turn(&node.0, &caller, caller.stamp(request), write).await) {
            Err(KvError::Compacted { .. }) if is_compaction => Box::pin(already_compacted(&node)).await?,
            written => written?,
        };
        // Permissions may have changed since they were checked. A write detects such a change when its log
        // entry is applied. A read-only transaction may bypass the log, so check for a change here.
        if is_read {
            node.ensure_current(&caller)?;
        }
        let readable =
            if written.reply.replayed { node.ensure_may_replay(&caller, &written.reply) } else { Ok(()) };
        Ok((written, readable))
    };
    let (WriteReply { reply, share }, readable) = run(&Node(shared), &caller, request, write).await?;
    // From here on, every error must say that the write was applied. Otherwise the client would take it for a
    // refusal.
    let write = if reply.replayed { "an earlier write with this session and sequence" } else { "the write" };
    let revision = reply.revision;
    let succeeded = reply.succeeded();
    let after_write = move |cause: ApiError| {
        if only_reads {
            cause
        } else {
            ApiError::Applied { write, revision, succeeded, cause: Box::new(cause) }
        }
    };
    readable.map_err(after_write)?;
    let share = match held.elements.take() {
        Some(elements) => ReplyShare::new((share, elements)),
        None => share,
    };
    drop(held);
    let reply_bytes = reply.encoded_len();
    let encode = move || {
        let body = match previous {
            true => WriteReplyForm::with_previous(&reply, encoding),
            false => WriteReplyForm::new(&reply, encoding),
        };
        body.map(|body| page(&body, share))
    };
    let encoded = output::write_out(reply_bytes, encode).await.map_err(|error| after_write(error.into()))?;
    encoded.map_err(|error| after_write(error.into()))
}

/// Builds a successful reply for a compaction whose revision is already compacted, so that a compaction is
/// safe to retry. etcd's API returns an error in this case.
async fn already_compacted(shared: &Shared) -> Result<WriteReply, ApiError> {
    let service = shared.service()?;
    let reply = Reply { revision: service.leader_reads.refresh().await?.into(), ..Reply::default() };
    Ok(WriteReply { reply, share: ReplyShare::default() })
}

/// Runs one read.
pub(crate) async fn read(
    State(shared): State<Arc<Shared>>,
    body: JsonBody<ReadForm>,
) -> Result<Response, ApiError> {
    let JsonBody { value: mut form, held: _held, mut caller } = body;
    let (encoding, count_only) = (form.encoding, form.count_only);
    // A `RangeRequest` uses revision 0 to mean the newest revision, so it cannot express a read at revision 0
    // itself. If the client asks for revision 0, remove that field from `form`, and let `read_at_zero` serve
    // the read.
    let is_at_zero = form.revision.take_if(|revision| *revision == 0).is_some();
    let request = form.into_request()?;
    let range = request.range();
    caller.trace.note_key(&range.key);
    shared.ensure_may_read(&caller, &range)?;
    let timer = shared.api.load.gets.begin();
    let reply = if is_at_zero {
        Box::pin(read_at_zero(&shared, request)).await
    } else {
        shared.api.kv.read(request).await
    };
    let reply = timer.end(reply)?;
    shared.ensure_may_still_read(&mut caller, &range)?;
    let reply_bytes = reply.range.encoded_len();
    let answer = move || {
        let mut body = ReadReplyForm::new(&reply, encoding)?;
        body.count = count_only.then_some(reply.range.count.cast_unsigned());
        Ok(page(&body, reply.share))
    };
    output::write_out(reply_bytes, answer).await?
}

/// Reads at revision 0, the state before the first write, so the result has no keys. Fails if that revision
/// is compacted. The current revision and the staleness in the reply come from a read of the newest state.
async fn read_at_zero(shared: &Shared, request: RangeRequest) -> Result<ReadReply, KvError> {
    let service = shared.api.service.as_ref();
    // The hiqlite backend, which has no `service`, keeps no history, so a read at revision 0 must fail once
    // later revisions exist. Revision 0 would mean the newest one, so ask for revision 1, which hiqlite
    // refuses as soon as it has a newer revision.
    let revision = if service.is_some() { 0 } else { 1 };
    let first_key = RangeRequest { revision, limit: 1, keys_only: true, count_only: false, ..request };
    let newest = shared.api.kv.read(first_key).await?;
    let requested = Revision(0);
    let compacted = service.map_or(requested, |service| service.replica.reader().compacted_revision());
    if requested < compacted {
        return Err(KvError::Compacted { requested, compacted });
    }
    Ok(ReadReply::new(newest.revision, RangeResponse::default(), newest.staleness, newest.share))
}

pub(super) fn page<F: Serialize>(form: &F, share: ReplyShare) -> Response {
    output::json(serde_json::to_vec(form).expect("a form is JSON"), share)
}
