//! Serves methods as gRPC.
//!
//! tonic frames and decompresses streams. A call with one plain message each way is framed here, which saves two buffers
//! and two copies for each put and get.

use std::convert::Infallible;

use aspen_model::limits;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::{Buf, BufMut, Bytes};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tonic::codec::{BufferSettings, Codec, CompressionEncoding, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::Grpc;
use tonic::{Code, Status};
use tower::service_fn;

use super::method::{Method, Streaming, Unary, begin, run_unary};
use super::status::http_code;
use super::{Credentials, Etcd, Refusal};
use crate::api::body::RawBody;
use crate::api::reply;

/// Longest message of a client, as etcd has it.
const MESSAGE_MAX_BYTES: usize = 2 * 1024 * 1024;

/// Bytes before a message: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// Longest message that a client sends on a stream. The longest one names a range by two keys. It is small because a
/// part of a message can wait on each stream.
const STREAM_MESSAGE_MAX_BYTES: usize = 16 * 1024;

/// First size of the two buffers of a stream. Thousands of streams are open, and most of their messages are short.
const STREAM_BUFFER_BYTES: usize = 1024;

/// Responses of a stream that are sent together when they are ready together.
const STREAM_CHUNK_BYTES: usize = 32 * 1024;

const _: () = assert!(limits::KEY_MAX_BYTES * 3 <= STREAM_MESSAGE_MAX_BYTES);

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
}

/// The prefix of an uncompressed message.
fn plain_prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = u32::try_from(length).expect("messages are bounded far below 4 GiB").to_be_bytes();
    [0, a, b, c, d]
}

pub(super) async fn unary(
    etcd: Etcd,
    method: &Method,
    call: &Unary,
    sender: &Credentials,
    mut request: Request,
) -> Response {
    let max_bytes = method.max_bytes(PREFIX_BYTES + MESSAGE_MAX_BYTES);
    let answered = async {
        let RawBody { bytes, mut held } = RawBody::take(&mut request, &etcd, max_bytes).await?;
        let message = match bytes.split_first_chunk() {
            Some((prefix, message)) if *prefix == plain_prefix(message.len()) => bytes.slice(PREFIX_BYTES..),
            _ => decompress(bytes, max_bytes).boxed().await?,
        };
        held.cover(&etcd, message.len())?;
        run_unary(&etcd, sender, message, call).await
    };
    let (Framed(answer), share) = match answered.await {
        Ok(answered) => answered,
        Err(refusal) => return refused(refusal),
    };
    let share = reply::share_of(answer.len(), share);
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = [Frame::data(Bytes::from(answer)), Frame::trailers(trailers)];
    let mut response =
        Response::new(Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)))));
    // The response reuses the memory of the request's headers.
    std::mem::swap(response.headers_mut(), request.headers_mut());
    response.headers_mut().clear();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    if let Some(share) = share {
        response.extensions_mut().insert(share);
    }
    response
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
    let serve = service_fn(|request: tonic::Request<tonic::Streaming<Bytes>>| {
        let requests = request.into_inner().map_err(Refusal::from).boxed();
        let begun = begin(etcd.clone(), sender, requests, call);
        async { Ok::<_, Status>(tonic::Response::new(begun.await?.err_into::<Status>())) }.boxed()
    });
    let grpc = Grpc::new(Encoded).accept_compressed(CompressionEncoding::Gzip);
    let mut grpc = grpc.max_decoding_message_size(STREAM_MESSAGE_MAX_BYTES);
    grpc.streaming(serve, request).boxed().await.into_response()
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

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(STREAM_BUFFER_BYTES, STREAM_CHUNK_BYTES)
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        Encoder::buffer_settings(self)
    }
}
