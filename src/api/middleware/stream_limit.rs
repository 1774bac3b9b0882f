//! Limits what clients keep open for long: streams, and calls that wait for a lock. It also ends streams.

use aspen_model::{AuthError, KvError};
use futures::{Stream, StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, SemaphorePermit};

use crate::auth::authenticate::Credentials;
use crate::error::ApiError;
use crate::{STREAMS_MAX_COUNT, Shared, WAITS_MAX_COUNT};

impl Shared {
    /// A place for a stream, to be held until it ends.
    pub(crate) fn stream_place(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let place = self.streams.clone().try_acquire_owned();
        let what = "open streams (watches, lease renewals and observed elections)";
        place.map_err(|_| ApiError::TooMany { what, max_count: STREAMS_MAX_COUNT })
    }

    /// A permit for a call that waits for a lock or an election.
    pub(crate) fn wait_permit(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        let what = "calls that wait for a lock or an election";
        self.waits.try_acquire().map_err(|_| ApiError::TooMany { what, max_count: WAITS_MAX_COUNT })
    }

    /// Waits until the node stops or the sender's token is revoked, and returns the error for the client.
    pub(crate) fn end_of_stream(&self, sender: &Credentials) -> impl Future<Output = KvError> + use<> {
        let (stopping, revoked) = (self.api.stopping.clone(), self.revocation(sender));
        async move {
            match stopping.run_until_cancelled(revoked).await {
                Some(()) => AuthError::NotAdmitted.into(),
                None => KvError::Stopping { reason: "shutdown was requested".to_owned() },
            }
        }
    }
}

/// The items of a stream until `end` returns an error, which is the last item.
pub(crate) fn until<T, E>(
    items: impl Stream<Item = Result<T, E>> + Unpin,
    end: impl Future<Output = E>,
) -> impl Stream<Item = Result<T, E>> {
    let mut items = items.take_until(Box::pin(end));
    stream::poll_fn(move |context| {
        items.poll_next_unpin(context).map(|item| item.or_else(|| items.take_result().map(Err)))
    })
}
