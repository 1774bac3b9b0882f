//! Frames the responses of a streaming call as gRPC.
//!
//! tonic is not used for this, because it needs each message in one buffer, and a watch response can be
//! gigabytes long.

use std::convert::Infallible;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tonic::Status;

use super::framing::{Messages, plain_prefix};
use super::grpc_message;
use super::long_watch_response::LongResponse;
use crate::Shared;

/// Responses that are ready together are sent in one batch. A batch is full at 1/N of the HTTP/2 stream
/// window, where N is this number. A stream whose client has stopped reading keeps one such batch in memory.
const BATCH_DIVISOR: usize = 16;

/// One response message of a stream, before it is framed for gRPC or converted to JSON.
pub(super) enum Outgoing {
    /// A fully encoded protobuf message, without its gRPC prefix.
    Whole(Bytes),
    Long(Box<LongResponse>),
}

/// Builds the HTTP response of a streaming gRPC call. Its body carries `responses`, and ends with trailers
/// that have the gRPC status.
pub(super) fn grpc_response(shared: &Shared, responses: Messages<Outgoing>) -> Response {
    let batch_max_bytes = shared.api.memory.stream_window_bytes / BATCH_DIVISOR;
    let mut frames = Frames::Open { responses, long: None };
    let frames = stream::poll_fn(move |context| frames.poll_next(context, batch_max_bytes));
    let body = Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>)));
    ([(header::CONTENT_TYPE, "application/grpc")], body).into_response()
}

enum Frames {
    /// The stream is open. If a long message is being sent in chunks, `long` has its remaining chunks.
    Open { responses: Messages<Outgoing>, long: Option<Messages<Bytes>> },
    /// The stream has ended. Its status becomes `None` once the trailers are sent.
    Ended(Option<Status>),
}

impl Frames {
    fn poll_next(&mut self, context: &mut Context<'_>, batch_max_bytes: usize) -> Poll<Option<Frame<Bytes>>> {
        let mut batch = Vec::new();
        while let Self::Open { responses, long } = self
            && batch.len() < batch_max_bytes
        {
            if let Some(chunks) = long {
                match ready!(chunks.poll_next_unpin(context)) {
                    Some(Ok(chunk)) => return Poll::Ready(Some(Frame::data(chunk))),
                    Some(Err(refusal)) => *self = Self::Ended(Some(refusal.into())),
                    None => *long = None,
                }
                continue;
            }
            match responses.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(Outgoing::Whole(message)))) => {
                    batch.extend_from_slice(&plain_prefix(message.len()));
                    batch.extend_from_slice(&message);
                }
                Poll::Ready(Some(Ok(Outgoing::Long(response)))) => {
                    batch.extend_from_slice(&plain_prefix(response.encoded_len()));
                    *long = Some(response.into_protobuf());
                    break;
                }
                Poll::Ready(Some(Err(refusal))) => *self = Self::Ended(Some(refusal.into())),
                Poll::Ready(None) => *self = Self::Ended(Some(Status::ok(""))),
                Poll::Pending if batch.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(match self {
            Self::Ended(status) if batch.is_empty() => status.take().map(trailers),
            _ => Some(Frame::data(batch.into())),
        })
    }
}

pub(super) fn trailers(status: Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("the text of a status is percent-encoded");
    grpc_message::escape_as_go(&mut trailers);
    Frame::trailers(trailers)
}
