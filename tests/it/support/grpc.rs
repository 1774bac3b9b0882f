//! A client of etcd's gRPC API, with one HTTP/2 connection.

use std::net::SocketAddr;

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;

/// Clones share the connection.
#[derive(Clone)]
pub struct Grpc(SendRequest<Full<Bytes>>);

/// The code and the message of a call that failed.
pub type Status = (u32, String);

impl Grpc {
    /// Connects with the windows of etcd's Go client.
    pub async fn connect(addr: SocketAddr) -> Self {
        let stream = tokio::net::TcpStream::connect(addr).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut client = http2::Builder::new(TokioExecutor::new());
        client.initial_stream_window_size(64 * 1024).initial_connection_window_size(16 << 20);
        let (requests, connection) = client.handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Self(requests)
    }

    /// Sends a request to a method such as `KV/Range`, and returns the response with its body unread.
    pub async fn begin(&self, method: &str, request: &impl Message) -> Response<Incoming> {
        let length = u32::try_from(request.encoded_len()).unwrap().to_be_bytes();
        let body = Full::from([&[0], &length[..], &request.encode_to_vec()].concat());
        let request = Request::post(format!("http://localhost/etcdserverpb.{method}"));
        let request = request.header("content-type", "application/grpc").body(body).unwrap();
        self.0.clone().send_request(request).await.unwrap()
    }

    /// Calls a method with one response.
    pub async fn call<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        let mut messages = messages(self.begin(method, request).await).await?;
        assert_eq!(messages.len(), 1);
        Ok(messages.remove(0))
    }
}

/// Reads a response to its end.
pub async fn messages<A: Message + Default>(response: Response<Incoming>) -> Result<Vec<A>, Status> {
    let (head, mut body) = response.into_parts();
    let (mut bytes, mut status) = (BytesMut::new(), head.headers);
    while let Some(frame) = body.frame().await {
        match frame.unwrap().into_data() {
            Ok(data) => bytes.extend_from_slice(&data),
            Err(trailers) => status = trailers.into_trailers().unwrap(),
        }
    }
    ensure_ok(&status)?;
    let (mut bytes, mut messages) = (bytes.freeze(), Vec::new());
    while !bytes.is_empty() {
        assert_eq!(bytes.get_u8(), 0, "it is not compressed");
        let length = bytes.get_u32() as usize;
        messages.push(A::decode(bytes.split_to(length)).unwrap());
    }
    Ok(messages)
}

fn ensure_ok(headers: &HeaderMap) -> Result<(), Status> {
    let text = |name| headers.get(name).map_or("", |value| value.to_str().unwrap()).to_owned();
    match text("grpc-status").parse().unwrap() {
        0 => Ok(()),
        code => Err((code, text("grpc-message"))),
    }
}
