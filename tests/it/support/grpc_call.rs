//! One gRPC call on a connection of its own.

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::node::Node;

/// The status in the headers of the response, or 0 if they have none.
pub async fn status(node: &Node, token: &str, path: &str, message: &[u8]) -> String {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let body = Full::<Bytes>::from([&[0], &length[..], message].concat());
    let call = hyper::Request::post(format!("http://localhost{path}")).header("token", token);
    let call = call.header("content-type", "application/grpc").body(body).unwrap();
    let stream = tokio::net::TcpStream::connect(node.http()).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let response = sender.send_request(call).await.unwrap();
    response.headers().get("grpc-status").map_or("0", |status| status.to_str().unwrap()).to_owned()
}
