//! Bounds the streams of clients, and ends them.

use aspen_model::{AuthError, KvError};
use futures::{Stream, StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;

use super::caller::Credentials;
use super::{STREAMS_MAX_COUNT, Shared};

impl Shared {
    /// A place for a stream, to be held until it ends.
    pub(super) fn stream_place(&self) -> Result<OwnedSemaphorePermit, KvError> {
        let place = self.streams.clone().try_acquire_owned();
        place.map_err(|_| KvError::Overloaded { in_work: STREAMS_MAX_COUNT })
    }

    /// Waits until the node stops or the sender's token is revoked, and returns the error for the client.
    pub(super) fn end_of_stream(&self, sender: &Credentials) -> impl Future<Output = KvError> + use<> {
        let (stopping, revoked) = (self.api.stopping.clone(), self.revocation(sender));
        async move {
            match stopping.run_until_cancelled(revoked).await {
                Some(()) => AuthError::NotAdmitted.into(),
                None => KvError::Stopping { reason: "it was told to".to_owned() },
            }
        }
    }
}

/// The items of a stream until `end` returns an error, which is the last item.
pub(super) fn until<T, E>(
    items: impl Stream<Item = Result<T, E>> + Unpin,
    end: impl Future<Output = E>,
) -> impl Stream<Item = Result<T, E>> {
    let mut items = items.take_until(Box::pin(end));
    stream::poll_fn(move |context| {
        items.poll_next_unpin(context).map(|item| item.or_else(|| items.take_result().map(Err)))
    })
}
