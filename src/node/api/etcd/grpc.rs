//! Serves methods as gRPC.
//!
//! tonic only decompresses messages. They are framed here, which saves two buffers and two copies for each put and get, and
//! lets a long reply be sent in chunks.

use std::convert::Infallible;

use aspen_model::ReplyShare;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::{Buf, Bytes};
use futures::{FutureExt, StreamExt, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tonic::codec::{BufferSettings, CompressionEncoding, DecodeBuf, Decoder};
use tonic::{Code, Status};

use super::long_reply::{self, Chunks};
use super::method::{Answered, Method, Streaming, Unary, begin, run_unary};
use super::outgoing::grpc_body;
use super::status::{self, http_code};
use super::{Credentials, Etcd, Refusal, messages_in};
use crate::api::body::RawBody;
use crate::api::reply;

/// Bytes by which a message of a client may exceed the limit of a write, as etcd has it.
const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// Bytes before a message: a flag for compression, and the length.
pub(super) const PREFIX_BYTES: usize = 5;

/// First size of the buffer for a decompressed message. Most messages are short.
const DECODE_BUFFER_BYTES: usize = 1024;

/// An encoded message behind its prefix.
pub(super) struct Framed(Vec<u8>);

impl Framed {
    pub(super) fn of(message: &impl Message) -> Self {
        let length = message.encoded_len();
        let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
        bytes.extend_from_slice(&plain_prefix(length));
        message.encode(&mut bytes).expect("a vector grows");
        Self(bytes)
    }

    pub(super) fn message(&self) -> &[u8] {
        &self.0[PREFIX_BYTES..]
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

/// The prefix of an uncompressed message.
pub(super) fn plain_prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = u32::try_from(length).expect("messages are bounded far below 4 GiB").to_be_bytes();
    [0, a, b, c, d]
}

/// The length of a message with its prefix, once the prefix has arrived.
pub(super) fn framed_bytes(begun: &[u8]) -> Option<usize> {
    let [_, length @ ..] = begun.first_chunk::<PREFIX_BYTES>()?;
    Some(PREFIX_BYTES.saturating_add(u32::from_be_bytes(*length) as usize))
}

/// The longest message of a client with its prefix.
pub(super) fn framed_max_bytes(etcd: &Etcd) -> usize {
    PREFIX_BYTES + etcd.request_limits().request_max_bytes + MESSAGE_OVERHEAD_BYTES
}

/// The error for a longer one, with the text of etcd's.
pub(super) fn too_long(framed_bytes: usize, framed_max_bytes: usize) -> Status {
    let (bytes, max_bytes) = (framed_bytes - PREFIX_BYTES, framed_max_bytes - PREFIX_BYTES);
    Status::resource_exhausted(format!("grpc: received message larger than max ({bytes} vs. {max_bytes})"))
}

/// The message after a prefix, decompressed if need be.
pub(super) async fn unframe(framed: Bytes, max_bytes: usize) -> Result<Bytes, Status> {
    match framed.split_first_chunk() {
        Some((prefix, message)) if *prefix == plain_prefix(message.len()) => Ok(framed.slice(PREFIX_BYTES..)),
        _ => decompress(framed, max_bytes).boxed().await,
    }
}

pub(super) async fn unary(
    etcd: Etcd,
    method: &Method,
    call: &Unary,
    sender: &Credentials,
    mut request: Request,
) -> Response {
    let max_bytes = method.max_bytes(framed_max_bytes(&etcd));
    let answered = async {
        // A compressed message may grow to any length that is allowed.
        let length =
            |begun: &[u8]| framed_bytes(begun).map(|bytes| if begun[0] == 0 { bytes } else { max_bytes });
        let RawBody { bytes, mut held } =
            RawBody::take_framed(&mut request, &etcd, max_bytes, length).await?;
        let message = unframe(bytes, max_bytes).await?;
        held.keep(message.len());
        run_unary(&etcd, sender, message, call).await
    };
    let (body, share) = match answered.await {
        Ok(Answered::Whole(Framed(answer), share)) => {
            let share = reply::share_of(answer.len(), share);
            let frames = [Frame::data(Bytes::from(answer)), Frame::trailers(succeeded())];
            (Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)))), share)
        }
        // Each chunk holds its own memory.
        Ok(Answered::Long(answer)) => {
            (with_trailers(long_reply::as_grpc(*answer)), Some(ReplyShare::default()))
        }
        Ok(Answered::Chunked(answer)) => {
            (with_trailers(long_reply::as_grpc_stream(*answer)), Some(ReplyShare::default()))
        }
        Err(refusal) => return refused(refusal),
    };
    let mut response = Response::new(body);
    // The response reuses the memory of the request's headers.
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

/// A body of chunks that ends with their status.
fn with_trailers(chunks: Chunks) -> Body {
    let frames = stream::unfold(Some(chunks), |chunks| async move {
        let mut chunks = chunks?;
        let trailers = match chunks.next().await {
            Some(Ok(chunk)) => return Some((Frame::data(chunk), Some(chunks))),
            Some(Err(error)) => {
                let mut trailers = HeaderMap::new();
                status::of(&error).add_header(&mut trailers).expect("a status is percent-encoded");
                trailers
            }
            None => succeeded(),
        };
        Some((Frame::trailers(trailers), None))
    });
    Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>)))
}

/// Reads a body that is not one plain message. It is either compressed or malformed.
async fn decompress(body: Bytes, max_bytes: usize) -> Result<Bytes, Status> {
    let gzip = Some(CompressionEncoding::Gzip);
    let mut messages = tonic::Streaming::new_request(Encoded, Full::new(body), gzip, Some(max_bytes));
    messages.message().await?.ok_or_else(|| Status::internal("the request has no message"))
}

pub(super) async fn streaming(
    etcd: Etcd,
    call: &Streaming,
    sender: &Credentials,
    request: Request,
) -> Response {
    let requests = messages_in::messages(etcd.clone(), request.into_body());
    match begin(etcd, sender, requests, call).await {
        Ok(responses) => ([(header::CONTENT_TYPE, "application/grpc")], grpc_body(responses)).into_response(),
        Err(refusal) => refused(refusal),
    }
}

/// A response that has a status and no message.
pub(in crate::api) fn refused(refusal: Refusal) -> Response {
    Status::from(refusal).into_http::<Body>()
}

/// The status by which a response is counted. gRPC refuses with status 200, so a refusal counts with the status that
/// the JSON gateway would send.
pub(in crate::api) fn counted_status(response: &Response) -> StatusCode {
    let code = response.headers().get(Status::GRPC_STATUS);
    code.map_or(response.status(), |code| http_code(Code::from_bytes(code.as_bytes())))
}

/// Passes encoded messages through tonic as they are.
struct Encoded;

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(DECODE_BUFFER_BYTES, DECODE_BUFFER_BYTES)
    }
}
