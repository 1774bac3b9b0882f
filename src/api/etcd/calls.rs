//! Passes a protobuf-encoded request to the handler of an etcd method, after reserving the memory to decode
//! it. gRPC and the JSON gateway both use this.
//!
//! # Invariants
//! - A call reserves memory for the elements of its lists, such as a transaction's operations, before they
//!   are decoded. It holds that memory until its reply is sent.
//! - A message with more than [`IN_TASK_MAX_FIELDS`] fields is never handled on a thread that runs async
//!   tasks.

use std::sync::Arc;

use aspen_model::{KvError, ReplyShare};
use bytes::Bytes;

use super::method::{Answered, Handler, Method, run};
use super::{Caller, Node, needs};
use crate::admission::elements::{self, IN_TASK_MAX_FIELDS};
use crate::error::ApiError;
use crate::gate::LEADER_WAIT;

/// Runs a unary method.
pub(super) async fn call(
    node: &Node,
    method: &Arc<Method>,
    caller: &Caller,
    message: Bytes,
) -> Result<Answered, ApiError> {
    caller.trace.note_request_bytes(message.len());
    method.received_bytes.increment(message.len() as u64);
    if !node.api.standing().answers_all() {
        Box::pin(needs::pass(node, method, caller, message.clone())).await?;
    }
    if let Some(elements) = method.shape.count_within(&message, IN_TASK_MAX_FIELDS) {
        return call_counted(node, method, caller, message, elements).await;
    }
    // The message has more than `IN_TASK_MAX_FIELDS` fields, so other threads count its list elements and run
    // the call.
    let node = node.clone();
    let method = method.clone();
    let caller = caller.clone();
    let shared = node.clone();
    let counted = method.clone();
    let bytes = message.clone();
    let elements = shared.parsing.run(async move { counted.shape.count(&bytes) }).await?;
    shared
        .large_calls
        .run(async move { call_counted(&node, &method, &caller, message, elements).await })
        .await?
}

/// Runs a unary method, after reserving memory to decode the request's lists, which have `elements` elements
/// in total.
///
/// If the cluster is not bootstrapped yet, waits up to `LEADER_WAIT` for a leader, and runs the method again.
/// Scripts for etcd send their first request right after starting the server, because etcd holds requests
/// until it has a cluster.
async fn call_counted(
    node: &Node,
    method: &Method,
    caller: &Caller,
    message: Bytes,
    elements: usize,
) -> Result<Answered, ApiError> {
    let Handler::Unary(call) = &method.handler else { panic!("a stream was called with one request") };
    let reserved = elements::reserve(node, caller, elements).await?;
    let mut result = run(node, caller, message.clone(), call).await;
    if matches!(result, Err(ApiError::Kv(KvError::NotInitialized))) {
        Box::pin(node.service()?.replica.finds_leader_within(LEADER_WAIT)).await;
        result = run(node, caller, message, call).await;
    }
    let mut answered = result.map_err(|refusal| {
        caller.trace.note_refusal(&refusal);
        needs::reconsider(node, caller, refusal)
    })?;
    if let Some(reserved) = reserved {
        let share = match &mut answered {
            Answered::Whole(_, share) => share,
            Answered::Long(answer) | Answered::Chunked(answer) => &mut answer.share,
        };
        *share = ReplyShare::new((std::mem::take(share), reserved));
    }
    Ok(answered)
}

/// Counts an incoming message of a stream in the metrics, and refuses it if it has too many fields to be
/// decoded in an async task. Real clients send at most ten fields.
pub(super) fn check_stream_message(method: &Method, message: Bytes) -> Result<Bytes, ApiError> {
    method.received_bytes.increment(message.len() as u64);
    if method.shape.count_within(&message, IN_TASK_MAX_FIELDS).is_none() {
        let reason = format!("a stream message has more than {IN_TASK_MAX_FIELDS} fields and filters");
        return Err(KvError::BadRequest { reason }.into());
    }
    Ok(message)
}
