//! Serves etcd's methods over gRPC.
//!
//! This module frames the messages itself, and uses tonic only to decompress them. That saves two buffers and
//! two copies for each put and get, and lets a long reply be sent in chunks.

use std::convert::Infallible;
use std::sync::Arc;

use aspen_model::ReplyShare;
use axum::Extension;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tonic::Status;

use super::framing::{framed_bytes, framed_max_bytes, unframe};
use super::long_reply::{self, Chunks};
use super::method::{Answered, Method, Streaming};
use super::outgoing::{grpc_response, trailers};
use super::streams::begin;
use super::{Caller, Node, calls, messages_in};
use crate::admission::body::RawBody;
use crate::admission::output;
use crate::admission::sending::Streamed;
use crate::error::etcd::{of, refused};

pub(super) async fn unary(
    node: Node,
    method: &Arc<Method>,
    caller: &Caller,
    mut request: Request,
) -> Response {
    let max_bytes = framed_max_bytes(&node);
    let answered = async {
        // The decompressed length of a compressed message is not known yet, so memory is reserved for the
        // longest allowed message.
        let length =
            |begun: &[u8]| framed_bytes(begun).map(|bytes| if begun[0] == 0 { bytes } else { max_bytes });
        let RawBody { bytes, mut held } =
            RawBody::take_framed(&mut request, &node, caller, max_bytes, length).await?;
        let message = unframe(&node, bytes, max_bytes).await?;
        held.keep(message.len());
        let _waiting =
            method.row.may_idle.then(|| held.leave_queue(&node, caller, message.len())).transpose()?;
        calls::call(&node, method, caller, message).await
    };
    let (body, share) = match answered.await {
        Ok(Answered::Whole(answer, share)) => {
            let answer = answer.into_bytes();
            caller.trace.note_response_bytes(answer.len());
            let share = output::share_of(answer.len(), share);
            let frames = [Frame::data(Bytes::from(answer)), Frame::trailers(succeeded())];
            (Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)))), share)
        }
        // Each chunk carries its own memory reservation, so the `ReplyShare` of the whole response is empty.
        Ok(Answered::Long(answer)) => {
            (with_trailers(long_reply::as_grpc(*answer)), Some(ReplyShare::default()))
        }
        Ok(Answered::Chunked(answer)) => {
            (with_trailers(long_reply::as_grpc_stream(*answer)), Some(ReplyShare::default()))
        }
        Err(refusal) => return refused(method.row.refusal(refusal)),
    };
    let mut response = Response::new(body);
    // Reuse the request's header map for the response, to save an allocation.
    std::mem::swap(response.headers_mut(), request.headers_mut());
    response.headers_mut().clear();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    if let Some(share) = share {
        response.extensions_mut().insert(share);
    }
    response
}

fn succeeded() -> HeaderMap {
    HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))])
}

/// Builds a response body from `chunks`. It ends with trailers that carry the gRPC status: OK, or the first
/// error in `chunks`.
fn with_trailers(chunks: Chunks) -> Body {
    let frames = stream::unfold(Some(chunks), |chunks| async move {
        let mut chunks = chunks?;
        Some(match chunks.next().await {
            Some(Ok(chunk)) => (Frame::data(chunk), Some(chunks)),
            Some(Err(error)) => (trailers(of(&error)), None),
            None => (Frame::trailers(succeeded()), None),
        })
    });
    Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>)))
}

pub(super) async fn streaming(
    node: Node,
    method: Arc<Method>,
    call: &Streaming,
    caller: &Caller,
    request: Request,
) -> Response {
    // The `Streamed` extension lets the node reset a stalled stream, to free memory that watches need. Do not
    // set it on a snapshot stream, which holds none of that memory and has its own timeout.
    let streamed = (!method.row.is_download).then_some(Extension(Streamed::Messages));
    let requests = messages_in::messages(node.clone(), caller.credentials.clone(), request.into_body());
    let requests = requests.map(move |message| calls::check_stream_message(&method, message?)).boxed();
    match begin(node.clone(), caller, requests, call).boxed().await {
        Ok(responses) => (streamed, grpc_response(&node, responses)).into_response(),
        Err(refusal) => refused(refusal),
    }
}
