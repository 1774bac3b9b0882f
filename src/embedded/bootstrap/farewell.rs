//! Answers the client of a node that has ended. A refused connection would look like an outage, through which
//! the client waits for a lock without end.

use std::io;

use aspen_model::json::{ErrorBody, ErrorForm};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::error::Error;

/// The code of the error that each call then gets. It must stay stable.
const CODE: &str = "node_ended";

/// The buffer of the connection. A longer request or reply just takes more turns.
const BUFFER_BYTES: usize = 8 * 1024;

/// Opens a connection that refuses one request, and names `reason`.
pub(super) fn connect(reason: &Error) -> DuplexStream {
    let action = "start a node again, and use the client of its new handle";
    let error = ErrorBody::new(CODE, format!("the embedded node has ended: {reason}"), action);
    let body = serde_json::to_string(&ErrorForm { error }).expect("an error is JSON");
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    tokio::spawn(refuse(far, body));
    near
}

async fn refuse(mut stream: DuplexStream, body: String) -> io::Result<()> {
    // An HTTP client accepts no response before it has begun its request.
    stream.read_u8().await?;
    let head = format!("HTTP/1.1 410 Gone\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all((head + &body).as_bytes()).await?;
    // Read on until the client closes, so that it does not fail to send the rest of its request.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}
