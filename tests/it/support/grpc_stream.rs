//! A streaming gRPC call on a connection of its own.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::{Buf, Bytes, BytesMut};
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;

use super::PATIENCE;

/// Bytes that the node can send while the test takes none.
const WINDOW_BYTES: u32 = 256 * 1024;

pub struct GrpcStream {
    requests: UnboundedSender<Bytes>,
    responses: Incoming,
    received: BytesMut,
}

impl GrpcStream {
    /// Calls a method such as `etcdserverpb.Watch/Watch`, with a user's token unless that is empty.
    pub async fn open(addr: SocketAddr, method: &str, token: &str) -> Self {
        let io = TokioIo::new(tokio::net::TcpStream::connect(addr).await.unwrap());
        let mut builder = http2::Builder::new(TokioExecutor::new());
        let (mut sender, connection) =
            builder.initial_stream_window_size(WINDOW_BYTES).handshake(io).await.unwrap();
        tokio::spawn(connection);
        let (requests, body) = unbounded();
        let body = StreamBody::new(body.map(|bytes| Ok::<_, Infallible>(Frame::data(bytes))));
        let mut request = hyper::Request::post(format!("http://{addr}/{method}"));
        request = request.header("content-type", "application/grpc");
        if !token.is_empty() {
            request = request.header("token", token);
        }
        let responses = sender.send_request(request.body(body).unwrap()).await.unwrap().into_body();
        Self { requests, responses, received: BytesMut::new() }
    }

    pub fn send(&self, message: &impl Message) {
        let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
        self.requests.unbounded_send([&[0][..], &length, &message.encode_to_vec()].concat().into()).unwrap();
    }

    /// Waits until so many bytes have arrived. The error is the status with which the stream ended before
    /// that.
    pub async fn receive(&mut self, length: usize) -> Result<(), String> {
        while self.received.len() < length {
            let frame =
                tokio::time::timeout(PATIENCE, self.responses.frame()).await.expect("the node sends more");
            match frame.expect("a stream ends with a status").unwrap().into_data() {
                Ok(data) => self.received.extend_from_slice(&data),
                Err(frame) => {
                    return Err(frame.trailers_ref().unwrap()["grpc-status"].to_str().unwrap().to_owned());
                }
            }
        }
        Ok(())
    }

    /// The next message, or the status with which the stream ended.
    pub async fn next<M: Message + Default>(&mut self) -> Result<M, String> {
        self.receive(5).await?;
        self.received.advance(1);
        let length = self.received.get_u32() as usize;
        self.receive(length).await?;
        Ok(M::decode(self.received.split_to(length).freeze()).unwrap())
    }
}
