//! Replies that hold memory until their client has taken them.
//!
//! A handler puts the [`ReplyShare`] of such a reply beside its answer, and [`hold`] keeps the share until the last byte
//! was sent. With HTTP/2 a client can keep a connection alive and leave one reply unread, so the pieces of replies that
//! wait are counted for each connection (`Untaken`).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use aspen_model::{KvError, ReplyShare};
use aspen_store::runtime;
use axum::Extension;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use hyper::body::{Frame, SizeHint};

use crate::server::connection::Connection;

/// Replies up to this length hold no memory that is counted: an HTTP/2 stream takes about as much by itself.
const SHORT_REPLY_MAX_BYTES: usize = 4 * 1024;

/// Keys and values of a reply above which its JSON is made on a thread that answers nobody else. For a whole page
/// that takes milliseconds.
const LONG_REPLY_BYTES: usize = 64 * 1024;

/// Piece of a reply that a client takes within the time limit: one frame of HTTP/2.
const PIECE_MAX_BYTES: usize = 16 * 1024;

/// The share to be put beside a reply; none for a short one.
pub(crate) fn share_of(reply_bytes: usize, share: ReplyShare) -> Option<ReplyShare> {
    (reply_bytes > SHORT_REPLY_MAX_BYTES).then_some(share)
}

/// A reply in JSON.
pub(crate) fn json(json: Vec<u8>, share: ReplyShare) -> Response {
    const TYPE: [(HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];
    (TYPE, share_of(json.len(), share).map(Extension), json).into_response()
}

/// Bytes that hold a share until the last of them was sent.
pub(crate) fn held(bytes: Vec<u8>, share: ReplyShare) -> Bytes {
    struct Held(Vec<u8>, #[expect(dead_code, reason = "it is held for its drop")] ReplyShare);
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Held(bytes, share))
}

/// Does the work of writing a reply as text, on a thread of its own if the reply has many bytes.
pub(crate) async fn write_out<T: Send + 'static>(
    reply_bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, KvError> {
    if reply_bytes <= LONG_REPLY_BYTES {
        return Ok(work());
    }
    runtime::blocking(work).await.map_err(|ended| KvError::Stopping { reason: ended.to_string() })
}

/// Keeps the share that stands beside a reply, if there is one, until the reply was sent.
pub(crate) fn hold(mut response: Response, connection: &Arc<Connection>) -> Response {
    match response.extensions_mut().remove::<ReplyShare>() {
        Some(share) => {
            let connection = connection.clone();
            response.map(|body| Body::new(HeldBody { body, rest: Bytes::new(), share, connection }))
        }
        None => response,
    }
}

/// The body of a reply, in pieces that each hold the share.
struct HeldBody {
    body: Body,
    /// What is left of the last frame.
    rest: Bytes,
    share: ReplyShare,
    connection: Arc<Connection>,
}

/// A piece that is dropped once it was sent.
struct Piece {
    bytes: Bytes,
    turn: usize,
    connection: Arc<Connection>,
    _share: ReplyShare,
}

impl HttpBody for HeldBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                ended => return Poll::Ready(ended),
            }
        }
        let length = self.rest.len().min(PIECE_MAX_BYTES);
        let bytes = self.rest.split_to(length);
        let connection = self.connection.clone();
        let piece = Piece { bytes, turn: connection.untaken.begin(), connection, _share: self.share.clone() };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (inner, rest) = (self.body.size_hint(), self.rest.len() as u64);
        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower() + rest);
        if let Some(upper) = inner.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.connection.untaken.end(self.turn);
    }
}
