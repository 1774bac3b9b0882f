//! Ends a stream with an error, for example when the node stops or the sender's token is revoked.

use futures::{Stream, StreamExt, stream};

/// Passes on `items` until the future `end` completes. The error that `end` returns is then the last item of
/// the stream.
pub(crate) fn until<T, E>(
    items: impl Stream<Item = Result<T, E>> + Unpin,
    end: impl Future<Output = E>,
) -> impl Stream<Item = Result<T, E>> {
    let mut items = items.take_until(Box::pin(end));
    stream::poll_fn(move |context| {
        items.poll_next_unpin(context).map(|item| item.or_else(|| items.take_result().map(Err)))
    })
}
