//! Reads and writes.

use std::sync::Arc;

use aspen_model::json::{ReadForm, ReadReplyForm, WriteForm, WriteReplyForm};
use aspen_model::request::Op;
use aspen_model::{ReplyShare, Request, WriteReply};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use prost::Message;
use serde::Serialize;

use super::body::JsonBody;
use super::caller::{Caller, Credentials};
use super::error::ApiError;
use super::etcd::{Etcd, run};
use super::{Shared, reply};

/// Runs one write.
pub(super) async fn write(
    State(shared): State<Arc<Shared>>,
    Extension(sender): Extension<Credentials>,
    body: JsonBody<WriteForm>,
) -> Result<Response, ApiError> {
    let JsonBody { value: form, held } = body;
    let encoding = form.encoding;
    let write = |etcd: Etcd, caller: Caller, mut request: Request| async move {
        etcd.ensure_allowed(&caller, &request).await?;
        // A reader needs no session, and must not push those of writers out.
        request.session.take_if(|_| etcd.ensure_writer(&caller).is_err());
        let is_read =
            request.session.is_none() && matches!(&request.op, Some(Op::Txn(txn)) if txn.only_reads());
        let timer = if is_read { etcd.api.load.gets.begin() } else { etcd.api.load.puts.begin() };
        let written = timer.end(etcd.api.kv.write(caller.stamp(request)).await)?;
        // The permissions of a write are checked again when it is applied. A read is not applied.
        if is_read {
            etcd.ensure_current(&caller)?;
        }
        Ok(written)
    };
    let WriteReply { reply, share } = run(&Etcd(shared), &sender, form.into_request()?, write).await?;
    drop(held);
    let reply_bytes = reply.encoded_len();
    reply::write_out(reply_bytes, move || Ok(page(&WriteReplyForm::new(&reply, encoding)?, share))).await?
}

/// Runs one read.
pub(super) async fn read(
    State(shared): State<Arc<Shared>>,
    Extension(sender): Extension<Credentials>,
    body: JsonBody<ReadForm>,
) -> Result<Response, ApiError> {
    let encoding = body.value.encoding;
    let request = body.value.into_request()?;
    let (mut caller, range) = (shared.caller(&sender)?, request.range());
    shared.ensure_may_read(&caller, &range)?;
    let timer = shared.api.load.gets.begin();
    let reply = timer.end(shared.api.kv.read(request).await)?;
    shared.ensure_may_still_read(&mut caller, &range)?;
    let reply_bytes = reply.range.encoded_len();
    let answer = move || Ok(page(&ReadReplyForm::new(&reply, encoding)?, reply.share));
    reply::write_out(reply_bytes, answer).await?
}

fn page<F: Serialize>(form: &F, share: ReplyShare) -> Response {
    reply::json(serde_json::to_vec(form).expect("a form is JSON"), share)
}
