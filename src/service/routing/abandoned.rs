//! Keeps a write from being sent or retried after its caller has gone, for example because the client
//! disconnected. An attempt that was already sent still gets its reply.
//!
//! The client may since have written a newer value through another member, and a late attempt would overwrite
//! that value.

tokio::task_local! {
    static ABANDONED: ();
}

/// Drives `rest`, the unfinished future of a request whose caller has gone, to its end. An attempt that was
/// already sent to the leader still gets its reply, but the request fails instead of making a new attempt.
pub async fn finish_abandoned(rest: impl Future) {
    ABANDONED.scope((), rest).await;
}

pub(crate) fn is_abandoned() -> bool {
    ABANDONED.try_with(|()| ()).is_ok()
}
