//! Keeps a reply's memory reserved until the reply is sent. Waiting for this memory is the last of the four
//! admission stages.
//!
//! The service reserves the memory while it reads the reply's data
//! ([`ReplyMemory`](aspen_service::read::reply_memory::ReplyMemory)). A handler puts the reservation, a
//! [`ReplyShare`], into its response's extensions, and [`sending`](super::sending) holds it until the reply
//! is sent.

use aspen_model::{KvError, ReplyShare};
use aspen_store::runtime;
use axum::Extension;
use axum::body::{Bytes, HttpBody};
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};

use super::open::Priority;
use crate::Shared;
use crate::auth::authenticate::Credentials;
use crate::error::ApiError;

/// Replies up to this length hold no memory reservation, because their HTTP/2 stream takes about as much
/// memory anyway.
const SHORT_REPLY_MAX_BYTES: usize = 4 * 1024;

/// If a reply's keys and values exceed this size, its JSON is encoded on a blocking thread. Encoding a full
/// page of results takes milliseconds.
const LONG_REPLY_BYTES: usize = 64 * 1024;

/// Returns `share`, a reply's memory reservation, if the response must hold it until it is sent. For a short
/// reply, releases the reservation and returns `None`.
pub(crate) fn share_of(reply_bytes: usize, share: ReplyShare) -> Option<ReplyShare> {
    (reply_bytes > SHORT_REPLY_MAX_BYTES).then_some(share)
}

/// Builds a JSON response. A long one holds `share`, its reserved memory, until it is sent.
pub(crate) fn json(json: Vec<u8>, share: ReplyShare) -> Response {
    const TYPE: [(HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];
    (TYPE, share_of(json.len(), share).map(Extension), json).into_response()
}

/// Wraps `bytes` in a `Bytes` that also owns `kept`, such as a memory reservation. `kept` is dropped with the
/// last clone or slice of the result.
pub(crate) fn held(bytes: impl AsRef<[u8]> + Send + 'static, kept: impl Send + 'static) -> Bytes {
    struct Held<B, K>(B, K);
    impl<B: AsRef<[u8]>, K> AsRef<[u8]> for Held<B, K> {
        fn as_ref(&self) -> &[u8] {
            self.0.as_ref()
        }
    }
    Bytes::from_owner(Held(bytes, kept))
}

/// Runs `work`, which encodes a reply as text. If `reply_bytes` exceeds `LONG_REPLY_BYTES`, it runs on a
/// blocking thread.
pub(crate) async fn write_out<T: Send + 'static>(
    reply_bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, KvError> {
    if reply_bytes <= LONG_REPLY_BYTES {
        return Ok(work());
    }
    runtime::blocking(work).await.map_err(|ended| KvError::Stopping { reason: ended.to_string() })
}

/// Charges a long reply to a GET, such as the metrics page, to the node's memory budget, unless its memory is
/// already reserved. If the budget is full, the request is refused although its handler has run. That is safe
/// because a GET changes nothing.
pub(crate) fn charge_report(
    shared: &Shared,
    sender: &Credentials,
    mut response: Response,
) -> Result<Response, ApiError> {
    let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
    if bytes > SHORT_REPLY_MAX_BYTES && response.extensions().get::<ReplyShare>().is_none() {
        let charge = shared.open.charge(&sender.connection, Priority::Reply, bytes)?;
        response.extensions_mut().insert(ReplyShare::new(charge));
    }
    Ok(response)
}
