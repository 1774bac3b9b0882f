//! Limits the large writes that wait for a request slot, if memory is scarce.
//!
//! Each can hold a stream's window, which shrinks less than the queue does. Small writes may fill all of the queue.

use aspen_store::memory::MemorySizes;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use tokio::sync::Semaphore;

/// Longest body that is not counted. The rest of a waiting request takes about as much.
const UNCOUNTED_MAX_BYTES: u64 = 4 * 1024;

/// The places of large writes. They need none unless memory is scarce.
pub(crate) struct LargeWaiters(Option<Semaphore>);

impl LargeWaiters {
    pub(crate) fn new(memory: &MemorySizes) -> Self {
        Self(memory.is_scarce.then(|| Semaphore::new(memory.large_waiting_count)))
    }

    /// Returns only if a waiting write needs a place and gets none. It holds the place until it is dropped.
    pub(super) async fn refuse(&self, request: &mut Request) {
        let mut place = None;
        if let Some(places) = &self.0
            && declared_bytes(request).await.is_none_or(|bytes| bytes > UNCOUNTED_MAX_BYTES)
        {
            place = Some(places.try_acquire());
        }
        if !matches!(place, Some(Err(_))) {
            std::future::pending::<()>().await;
        }
    }
}

/// The length in a request's head, or before its gRPC message. The body loses nothing, even if this is cancelled.
async fn declared_bytes(request: &mut Request) -> Option<u64> {
    let in_head = request.body().size_hint().upper();
    if in_head.is_some() || !super::is_grpc(request.headers()) {
        return in_head;
    }
    let first = request.body_mut().frame().await?;
    let prefix = first.as_ref().ok().and_then(|frame| frame.data_ref()?.first_chunk::<5>().copied());
    let rest = BodyStream::new(std::mem::take(request.body_mut()));
    *request.body_mut() = Body::new(StreamBody::new(stream::iter([first]).chain(rest)));
    prefix.map(|[_is_compressed, length @ ..]| u32::from_be_bytes(length).into())
}
