//! Serves etcd's methods as JSON over HTTP, as etcd's gRPC gateway does.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::messages::etcdserverpb::LeaseTimeToLiveResponse;
use aspen_model::{ReplyShare, TxnResponse, limits};
use aspen_store::memory::fair_queue::FairQueue;
use axum::Extension;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Name;
use serde_json::json;
use tonic::Status;

use super::framing::Messages;
use super::method::{Answered, Handler, Method};
use super::outgoing::Outgoing;
use super::streams::begin;
use super::{Caller, Node, calls, json, long_reply};
use crate::admission::body::{RawBody, parse_json};
use crate::admission::input::BodyBudget;
use crate::admission::output;
use crate::admission::sending::Streamed;
use crate::error::ApiError;
use crate::error::etcd::{GatewayCode, error_form, http_code, refused_as_json};

/// Time that a streaming call of the JSON gateway waits for its first response or error, before it sends HTTP
/// status 200 anyway. It is long enough that the error for a missing leader can still set the status. It is
/// short enough that an idle stream does not reach the HTTP request timeout.
const FIRST_MESSAGE_WAIT_MS: u64 = limits::REQUEST_TIMEOUT_MS + 1_000;

/// Estimated factor by which a transaction's response grows from protobuf to JSON. Used to decide whether to
/// encode it on a blocking thread. An operation's empty response grows about this much, and so does the work
/// to encode it.
const TXN_JSON_FACTOR: usize = 8;

pub(super) const JSON: [(header::HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];

pub(super) async fn serve(
    node: Node,
    method: &Arc<Method>,
    caller: &Caller,
    mut request: Request,
) -> Response {
    match RawBody::take(&mut request, &node, caller, node.request_limits().json_max_bytes()).await {
        Ok(RawBody { bytes, held }) => {
            let answered = answer(node, method.clone(), caller, bytes, Some(held)).await;
            answered.unwrap_or_else(|refusal| refused_as_json(method.row.refusal(refusal)))
        }
        Err(error) => error.into_response(),
    }
}

pub(super) async fn answer(
    node: Node,
    method: Arc<Method>,
    caller: &Caller,
    bytes: Bytes,
    mut held: Option<BodyBudget>,
) -> Result<Response, ApiError> {
    let parsed = method.clone();
    let body_bytes = bytes.len();
    let mut messages = parse_json(&node, bytes, move |json| json::decode(&parsed.request, json)).await??;
    let may_last = method.row.may_idle || matches!(method.handler, Handler::Streaming(_));
    let lasting = held.as_mut().filter(|_| may_last).map(|held| held.leave_queue(&node, caller, body_bytes));
    let held = (lasting.transpose()?, held);
    match &method.handler {
        Handler::Unary(_) => {
            let (Some(message), None) = (messages.next(), messages.next()) else {
                return Err(Status::invalid_argument(
                    "the body has several JSON messages; send one per request",
                )
                .into());
            };
            let (answer, share) = match calls::call(&node, &method, caller, message).await? {
                Answered::Whole(answer, share) => (answer, share),
                Answered::Long(answer) | Answered::Chunked(answer) => {
                    let chunks = long_reply::as_json(*answer)
                        .inspect_err(|error| tracing::warn!("aborted a JSON response: {error}"));
                    // Each chunk carries its own memory reservation, so the `ReplyShare` of the whole
                    // response is empty.
                    return Ok(
                        (JSON, Extension(ReplyShare::default()), Body::from_stream(chunks)).into_response()
                    );
                }
            };
            drop(held);
            if method.response.ends_with(LeaseTimeToLiveResponse::NAME) {
                node.service()?.leases.ensure_keys_fit_json(answer.message())?;
            }
            let factor = if method.response.ends_with(TxnResponse::NAME) { TXN_JSON_FACTOR } else { 1 };
            let reply_bytes = answer.message().len() * factor;
            let write = move || json::to_text(&method.response, answer.message());
            Ok(output::json(output::write_out(reply_bytes, write).await?, share))
        }
        Handler::Streaming(call) => {
            // The HTTP body contains all requests of the stream. Its reserved memory, `held`, is released
            // after the last request.
            let requests =
                stream::unfold((messages, method.clone(), held), |(mut messages, method, held)| async move {
                    // Yield to other tasks now and then. A body can hold millions of messages that need no
                    // response, so the stream might otherwise never pause.
                    tokio::task::coop::consume_budget().await;
                    Some((calls::check_stream_message(&method, messages.next()?), (messages, method, held)))
                });
            let memory = node.replies.spare.clone();
            let begun = begin(node, caller, requests.boxed(), call).await;
            Ok(as_lines(begun.unwrap_or_else(|refusal| stream::iter([Err(refusal)]).boxed()), method, memory)
                .await)
        }
    }
}

/// Builds an HTTP response that streams each of `responses` as a line of JSON. If the first item is an error
/// and arrives within `FIRST_MESSAGE_WAIT_MS`, it also sets the HTTP status.
async fn as_lines(mut responses: Messages<Outgoing>, method: Arc<Method>, memory: FairQueue) -> Response {
    let first = tokio::time::timeout(Duration::from_millis(FIRST_MESSAGE_WAIT_MS), responses.next()).await;
    let code = GatewayCode::default();
    let head = (JSON, Extension(code.clone()));
    let responses = match first {
        Ok(Some(Err(refusal))) => {
            let status = Status::from(refusal);
            code.set(status.code()).ok();
            return (http_code(status.code()), head, format!("{}\n", stream_error_form(&status)))
                .into_response();
        }
        Ok(Some(first)) => stream::iter([first]).chain(responses).boxed(),
        Ok(None) => stream::empty().boxed(),
        Err(_) => responses,
    };
    let lines = responses.flat_map(move |message| {
        let line = match message {
            Ok(Outgoing::Long(long)) => return long.into_json_line(memory.clone()),
            Ok(Outgoing::Whole(message)) => json!({ "result": json::encode(&method.response, &message) }),
            Err(refusal) => {
                let status = Status::from(refusal);
                code.set(status.code()).ok();
                stream_error_form(&status)
            }
        };
        stream::iter([Ok(format!("{line}\n").into())]).boxed()
    });
    (Extension(Streamed::Lines), head, Body::from_stream(lines)).into_response()
}

/// The JSON for an error in a stream. It has the fields that etcd 3.5 sends, and the field `code` that later
/// versions send.
fn stream_error_form(status: &Status) -> serde_json::Value {
    let mut error = error_form(status);
    let http = http_code(status.code());
    error["http_code"] = http.as_u16().into();
    error["http_status"] = http.canonical_reason().into();
    json!({ "error": error })
}
